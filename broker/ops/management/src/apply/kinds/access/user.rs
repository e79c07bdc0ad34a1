//! Users.
//!
//! A user has an entry in each of its accounts. The entry in its default account creates and deletes the user, and the others
//! are `access_only`. Each entry has its own version, so that one run can change several of them.

use mainstem_auth::Authenticator;
use mainstem_declarations::kinds::access::User;
use mainstem_identity::acl::Resource;
use mainstem_identity::model::{self, NewHashes, hash_password};
use mainstem_identity::{Change, Error as DirectoryError, Rows, rabbitmq};

use super::{dry_run, read, read_only};
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::identity::{access_removal, has_user};
use crate::version::{self, ABSENT};
use crate::{Kind, Result};

impl Handler for User {
    const IMMUTABLE: &[&str] = &["access_only"];

    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        read(context, |configured, rows| {
            let managed = rows
                .users
                .keys()
                .filter(|name| configured.configured_user(name).is_none());
            let names = configured.all().map(|user| &user.name).chain(managed);
            Vec::from_iter(names.filter_map(|name| describe(context, configured, rows, name)))
        })
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        read(context, |configured, rows| {
            describe(context, configured, rows, &self.name)
        })
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        let mut assessment = Assessment::default();
        // A configured user is listed without its settings, and must not count as matching.
        let is_configured = context
            .service
            .access
            .users()
            .configured_user(&self.name)
            .is_some();
        if current == Some(self) && !is_configured {
            return Ok(assessment);
        }
        if self.password_env.is_some() || self.password_file.is_some() {
            return Err(Kind::Invalid.with("only the command line reads password_env and password_file"));
        }
        let stored = authorized_row(context, &self.name)?;
        check(context, self)?;
        assessment.warnings = acl_warnings(context, self, current)?;
        if stored.is_some() {
            assessment.directory_changes = read(context, |_, rows| changes(context, rows, self, None))??;
        }
        let has_password = self.password.is_some() || self.password_hash.is_some();
        match stored {
            Some(mut user) => {
                let before = user.hashes.clone();
                if let Some(hashes) = new_hashes(context, self, before.clone()).await? {
                    hashes.apply(&mut user);
                }
                if user.hashes != before {
                    assessment.changed_secrets.push("password");
                }
            }
            None if has_password => assessment.changed_secrets.push("password"),
            None if self.access_only => {}
            None => assessment
                .warnings
                .push("it has no password, so it cannot log in".to_owned()),
        }
        Ok(assessment)
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        let name = &self.name;
        let mut assessment = dry_run(context, |_| Change::User(name.clone(), None))?;
        assessment.directory_changes = read(context, |configured, rows| match rows.users.get(name) {
            Some(user) if self.access_only => access_removal(user, name, &context.actor.account().name),
            _ => rows.remove_user(name, configured),
        })?;
        Ok(assessment)
    }

    async fn write(&self, context: Context<'_>, _: Option<&Self>) -> Result<()> {
        let Context { service, actor } = context;
        let name = &self.name;
        let stored = authorized_row(context, name)?.unwrap_or_default();
        let hashes = new_hashes(context, self, stored.hashes).await?;
        let plan = |rows: &Rows| {
            check_version(context, rows, name)?;
            if self.access_only && !rows.users.contains_key(name) {
                return Err(DirectoryError::NotFound(format!(
                    "user {name:?} not found: declare it without access_only in its default account"
                )));
            }
            changes(context, rows, self, hashes.as_ref())
        };
        service.directory.change(actor, "user.put", name, plan).await?;
        Ok(())
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        let Context { service, actor } = context;
        let name = &self.name;
        let actor = service.directory.read(|rows| {
            check_version(context, rows, name)?;
            if !self.access_only
                && let Some(user) = rows.users.get(name)
                && let Some(other) = user.accounts().find(|account| *account != user.account)
            {
                return Err(Kind::Conflict.with(format!(
                    "user {name:?} still has access to account {other:?}: remove that first"
                )));
            }
            Ok(actor.expecting(version::user(rows, name)))
        })?;
        if self.access_only {
            service.remove_user_access(&actor, name).await.map(drop)
        } else {
            service.remove_user(&actor, name, false).await.map(drop)
        }
    }
}

fn describe(
    context: Context<'_>,
    configured: &Authenticator,
    rows: &Rows,
    name: &str,
) -> Option<Existing<User>> {
    let account = &context.actor.account().name;
    if !has_user(configured, rows, account, name) {
        return None;
    }
    let mut entry = User {
        name: name.to_owned(),
        ..User::default()
    };
    if configured.configured_user(name).is_some() {
        return Some(read_only(entry));
    }
    let user = rows.users.get(name)?;
    let access = user.access.get(account).cloned().unwrap_or_default();
    entry.roles = access.roles;
    entry.full_access = access.full_access;
    entry.permissions = access.permissions.map(|own| *own);
    entry.rabbitmq_permissions = access.rabbitmq.permission;
    entry.rabbitmq_topic_permissions = access.rabbitmq.topics;
    entry.kafka_acls = rows
        .acls
        .get(&(account.clone(), name.to_owned()))
        .cloned()
        .unwrap_or_default();
    entry.access_only = user.account != *account;
    let mut password = None;
    if !entry.access_only {
        password = Some(version::password(&user.hashes));
        entry
            .allowed_connection_types
            .clone_from(&user.allowed_connection_types);
        if user.effective_role() == rabbitmq::role_of(&user.tags) {
            entry.rabbitmq_tags.clone_from(&user.tags);
        } else {
            entry.admin_role = user.effective_role();
        }
    }
    let version = version::of_json(&(&entry, password));
    Some(Existing::new(entry, version, 0))
}

fn check_version(context: Context<'_>, rows: &Rows, name: &str) -> Result<(), version::Modified> {
    let current = describe(context, &context.service.access.users(), rows, name);
    version::check(
        context.actor,
        "user",
        name,
        current.map_or(ABSENT, |user| user.version),
    )
}

/// Returns a user's row, and fails unless the actor may replace it. Passwords are compared only with such a row, so that a
/// plan confirms no guess to a caller who could not set the password.
fn authorized_row(context: Context<'_>, name: &str) -> Result<Option<model::User>> {
    let row = std::cell::Cell::new(None);
    dry_run(context, |rows| {
        row.set(rows.users.get(name).cloned());
        Change::User(name.to_owned(), rows.users.get(name).cloned())
    })?;
    Ok(row.take())
}

async fn new_hashes(context: Context<'_>, entry: &User, current: Vec<String>) -> Result<Option<NewHashes>> {
    Ok(match &entry.password {
        Some(password) => Some(hash_password(&context.service.access, password.clone(), current).await?),
        None => entry
            .password_hash
            .clone()
            .map(|hash| NewHashes::Closing(vec![hash])),
    })
}

/// Fails if the directory would refuse the entry, apart from missing roles, which the same run may create.
fn check(context: Context<'_>, entry: &User) -> Result<()> {
    let Context { service, actor } = context;
    let mut entry = entry.clone();
    entry.roles.retain(|role| service.role(actor, role).is_ok());
    Ok(service
        .directory
        .dry_run(actor, &|rows| changes(context, rows, &entry, None))?)
}

fn changes(
    context: Context<'_>,
    rows: &Rows,
    entry: &User,
    hashes: Option<&NewHashes>,
) -> Result<Vec<Change>, DirectoryError> {
    let account = &context.actor.account().name;
    let name = &entry.name;
    let mut user = rows.users.get(name).cloned().unwrap_or_else(|| model::User {
        account: account.clone(),
        ..model::User::default()
    });
    if !entry.access_only {
        if user.account != *account {
            return Err(DirectoryError::Conflict(format!(
                "user {name:?} has another default account, which cannot change: set access_only, or delete the user first"
            )));
        }
        if let Some(hashes) = hashes {
            hashes.apply(&mut user);
        }
        user.allowed_connection_types
            .clone_from(&entry.allowed_connection_types);
        let role = entry.admin_role.or(rabbitmq::role_of(&entry.rabbitmq_tags));
        // Setting the same tags again would widen the rights of a user that format 6 stored.
        if user.tags != entry.rabbitmq_tags || user.effective_role() != role {
            user.admin_role = None;
            user.set_tags(&entry.rabbitmq_tags);
            user.admin_role = entry.admin_role.or(user.admin_role);
        }
    }
    let access = model::Access {
        roles: entry.roles.clone(),
        full_access: entry.full_access,
        permissions: entry.permissions.clone().map(Box::new),
        rabbitmq: entry.rabbitmq_grants(),
    };
    user.access.insert(account.clone(), access);
    let mut changes = vec![Change::User(name.clone(), Some(user))];
    // Write the ACLs only if they changed: an administrator with restricted permissions may edit users, but not ACLs.
    let key = (account.clone(), name.clone());
    if rows.acls.get(&key).into_iter().flatten().ne(&entry.kafka_acls) {
        changes.push(Change::Acls(key, Some(entry.kafka_acls.clone())));
    }
    Ok(changes)
}

/// Warns of new ACLs that have no effect, and of removed ones that the diff cannot show.
fn acl_warnings(context: Context<'_>, entry: &User, current: Option<&User>) -> Result<Vec<String>> {
    let Context { service, actor } = context;
    let store = service.store()?;
    let key = (actor.account().name.clone(), entry.name.clone());
    let stored = service
        .directory
        .read(|rows| rows.acls.get(&key).cloned())
        .unwrap_or_default();
    let mut warnings = Vec::new();
    for acl in entry.kafka_acls.difference(&stored) {
        if let Err(error) = acl.check_among(&entry.kafka_acls) {
            warnings.push(error.to_string());
        }
        if acl.resource == Resource::Topic
            && !acl.is_prefix
            && let Some(topic) = store.topics.scope(actor.principal()).topic(&acl.name)
            && !topic.has_own_subject()
        {
            warnings.push(format!(
                "cannot {acl}: it is a stream, so it needs permissions on its subjects"
            ));
        }
    }
    if current.is_none() {
        for acl in stored.difference(&entry.kafka_acls) {
            warnings.push(format!("an earlier ACL for this name is removed: {acl}"));
        }
    }
    Ok(warnings)
}
