//! Describes the broker's resources as declarations.

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_declarations::plan::{DeclaredResource, ResourceExport};
use mainstem_declarations::{ResourceKind, Section};

use super::handler::Context;
use super::operations;
use crate::{Kind, Result, Service};

impl Service {
    /// Exports the actor's current account, or all accounts that it has access to.
    pub async fn export_resources(&self, actor: &Actor, all_accounts: bool) -> Result<ResourceExport> {
        actor.require(Role::Viewer)?;
        self.load_committed().await?;
        let mut export = ResourceExport::default();
        let mut accounts = vec![actor.account().clone()];
        if all_accounts {
            accounts = actor.accounts(&self.node.accounts);
            accounts.sort_by(|one, other| one.name.cmp(&other.name));
            if actor.sees_all_accounts() {
                self.export_kind(actor, None, ResourceKind::Account, &mut export)
                    .await?;
            }
        }
        // An account that the export does not declare can have omissions too.
        if actor.role() == Role::Administrator {
            for existing in
                (operations(ResourceKind::Account)?.list)(Context { service: self, actor }).await?
            {
                let name = existing.declaration.name;
                let is_declared = all_accounts && actor.sees_all_accounts() && !existing.is_read_only;
                if !is_declared && (all_accounts || name.name == actor.account().name) {
                    let omissions = existing.omissions.iter();
                    export
                        .warnings
                        .extend(omissions.map(|omission| format!("{name} is incomplete: {omission}")));
                }
            }
        }
        for account in accounts {
            for section in Section::all() {
                if section.kind != ResourceKind::Account {
                    self.export_kind(actor, Some(&account.name), section.kind, &mut export)
                        .await?;
                }
            }
        }
        Ok(export)
    }

    async fn export_kind(
        &self,
        actor: &Actor,
        account: Option<&str>,
        kind: ResourceKind,
        export: &mut ResourceExport,
    ) -> Result<()> {
        let operations = operations(kind)?;
        let actor = &self.enter_account(actor, account)?;
        let place = account
            .map(|name| format!(" in account {name:?}"))
            .unwrap_or_default();
        let mut found = match (operations.list)(Context { service: self, actor }).await {
            Err(error) if error.kind == Kind::Forbidden => {
                export
                    .warnings
                    .push(format!("left out the {}{place}: {error}", operations.section.key));
                return Ok(());
            }
            found => found?,
        };
        found.retain(|existing| !existing.is_read_only);
        found.sort_by(|one, other| one.declaration.name.cmp(&other.declaration.name));
        for existing in found {
            for omission in existing.omissions {
                export.warnings.push(format!(
                    "{}{place} is incomplete: {omission}",
                    existing.declaration.name
                ));
            }
            let mut settings = existing.declaration.settings;
            // A single node had no choice, so its export leaves the choice to the broker that applies it.
            if matches!(kind, ResourceKind::Stream | ResourceKind::Bucket)
                && self.store()?.streams.default_replicas() == 1
            {
                settings["replicas"].take();
            }
            let settings = operations.section.public(settings);
            export.resources.push(DeclaredResource {
                account: account.map(str::to_owned),
                kind,
                settings,
            });
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }
}
