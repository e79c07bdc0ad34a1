//! Roles.

use mainstem_declarations::kinds::access::Role;
use mainstem_identity::{Change, model};

use super::{dry_run, read, read_only};
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::model::RoleSettings;
use crate::{Result, WriteMode, version};

impl Handler for Role {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        select(context, |_| true)
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(select(context, |name| name == self.name)?.pop())
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        // A configured role is listed without its settings, and must not count as matching.
        if current == Some(self) && !context.service.role(context.actor, &self.name)?.read_only {
            return Ok(Assessment::default());
        }
        Ok(Assessment {
            directory_changes: vec![change(context, self)],
            ..dry_run(context, |_| change(context, self))?
        })
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        // Check only the permissions: the same run may take the role from its users first.
        dry_run(context, |_| change(context, self))
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        let settings = RoleSettings {
            admin_role: self.admin_role,
            full_access: self.full_access,
            permissions: Some(self.permissions.clone()),
            quota: Some(self.quota.into()),
        };
        service
            .put_role(actor, &self.name, &settings, WriteMode::CreateOrReplace)
            .await?;
        Ok(())
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service.remove_role(actor, &self.name).await.map(drop)
    }
}

fn select(context: Context<'_>, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Existing<Role>>> {
    read(context, |configured, rows| {
        let mut found = Vec::new();
        for role in configured.configured_roles().filter(|role| is_wanted(&role.name)) {
            found.push(read_only(Role {
                name: role.name.clone(),
                ..Role::default()
            }));
        }
        for ((account, name), role) in &rows.roles {
            if *account == context.actor.account().name
                && is_wanted(name)
                && configured.configured_roles().all(|role| role.name != *name)
            {
                let declaration = Role {
                    name: name.clone(),
                    admin_role: role.admin_role,
                    full_access: role.full_access,
                    permissions: role.permissions.clone(),
                    quota: role.quota.into(),
                };
                found.push(Existing::new(declaration, version::role(rows, account, name), 0));
            }
        }
        found
    })
}

fn change(context: Context<'_>, role: &Role) -> Change {
    let row = model::Role {
        admin_role: role.admin_role,
        full_access: role.full_access,
        permissions: role.permissions.clone(),
        quota: role.quota.into(),
    };
    Change::Role(
        (context.actor.account().name.clone(), role.name.clone()),
        Some(row),
    )
}
