//! Plans the deletion or release of the resources that a set created and no longer declares.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_declarations::plan::{ChangeAction, PlannedChange};
use mainstem_declarations::{ResourceKind, Section};

use super::handler::Context;
use super::operations;
use super::ownership::{ResourceId, covers};
use super::plan::{Declared, Planner, message, planned};
use crate::{Kind, Result};

impl Planner<'_> {
    pub(super) async fn plan_deletions(&mut self, declared: &BTreeMap<ResourceId, Declared>) -> Result<()> {
        let records = self.service.records_of_set(&self.request.set);
        // Other accounts can have their own sets of the same name. So pruning covers only the account of the request, those that
        // the declarations use, and those that the set created.
        let mut accounts = BTreeSet::from([Some(self.actor.account().name.clone())]);
        accounts.extend(declared.keys().map(|id| id.account.clone()));
        if self.actor.sees_all_accounts() {
            accounts.insert(None);
            accounts.extend(
                records
                    .keys()
                    .filter(|id| id.account.is_none())
                    .map(|id| Some(id.name.name.clone())),
            );
        } else {
            accounts.remove(&None);
        }
        let mut skipped_accounts = BTreeSet::new();
        let mut obsolete = BTreeSet::new();
        for (id, record) in records {
            if declared.contains_key(&id)
                || self
                    .service
                    .enter_account(self.actor, id.account.as_deref())
                    .is_err()
            {
                continue;
            }
            if !accounts.contains(&id.account) {
                if let Some(account) = &id.account
                    && skipped_accounts.insert(account.clone())
                {
                    let text = format!(
                        "not pruned, because the files have nothing in its account: select {account:?} with --account"
                    );
                    self.plan.warnings.push(message(&id, None, &text));
                }
                continue;
            }
            self.load(&id, id.name.kind).await?;
            let exists = self
                .existing
                .get(&id)
                .is_some_and(|existing| covers(&record, existing));
            if !exists {
                self.plan.changes.push(planned(ChangeAction::Forget, &id));
            } else if self.request.release {
                self.plan.changes.push(planned(ChangeAction::Release, &id));
            } else {
                self.load_dependents(&id).await?;
                obsolete.insert(id);
            }
        }
        self.check_dependents(declared, &obsolete);
        for id in obsolete.iter().rev() {
            if let Err(error) = self.add_deletion(id).await {
                self.reject(id, None, error)?;
            }
        }
        Ok(())
    }

    /// Lists the kinds of resources that can depend on this one.
    async fn load_dependents(&mut self, id: &ResourceId) -> Result<()> {
        match id.name.kind {
            ResourceKind::Account => {
                let inside = ResourceId {
                    name: id.name.clone(),
                    account: Some(id.name.name.clone()),
                };
                for section in Section::all() {
                    if section.kind != ResourceKind::Account {
                        self.load(&inside, section.kind).await?;
                    }
                }
                Ok(())
            }
            ResourceKind::Role => self.load(id, ResourceKind::User).await,
            ResourceKind::User => self.load(id, ResourceKind::Quota).await,
            ResourceKind::Stream | ResourceKind::Bucket => self.load(id, ResourceKind::Consumer).await,
            ResourceKind::Topic => {
                self.load(id, ResourceKind::Group).await?;
                self.load(id, ResourceKind::Consumer).await
            }
            ResourceKind::Exchange => {
                self.load(id, ResourceKind::Policy).await?;
                self.load(id, ResourceKind::Queue).await?;
                self.load(id, ResourceKind::Binding).await
            }
            ResourceKind::Queue => self.load(id, ResourceKind::Binding).await,
            _ => Ok(()),
        }
    }

    /// Rejects each deletion that would also remove or break a resource that stays.
    fn check_dependents(
        &mut self,
        declared: &BTreeMap<ResourceId, Declared>,
        obsolete: &BTreeSet<ResourceId>,
    ) {
        let mut remaining = BTreeMap::new();
        for (id, existing) in &self.existing {
            if !existing.is_read_only && !obsolete.contains(id) {
                remaining.insert(id, &existing.declaration);
            }
        }
        remaining.extend(declared.iter().map(|(id, entry)| (id, &entry.resource)));
        for (id, resource) in remaining {
            let account = id.account.as_ref().map(|name| ResourceId {
                name: ResourceKind::Account.named(name),
                account: None,
            });
            for needed in resource
                .dependencies
                .iter()
                .chain(&resource.fallback_exchanges)
                .map(|name| id.sibling(name))
                .chain(account)
            {
                if obsolete.contains(&needed) {
                    let text = format!("cannot be pruned while {} depends on it", id.name);
                    self.plan
                        .errors
                        .push(message(&needed, declared.get(id).map(|entry| entry.index), &text));
                }
            }
        }
    }

    async fn add_deletion(&mut self, id: &ResourceId) -> Result<()> {
        let operations = operations(id.name.kind)?;
        let actor = self.service.enter_account(self.actor, id.account.as_deref())?;
        let existing = self
            .existing
            .remove(id)
            .ok_or_else(|| Kind::NotFound.with("not found"))?;
        let settings = existing.declaration.settings;
        let assessment = (operations.assess_deletion)(
            &settings,
            Context {
                service: self.service,
                actor: &actor,
            },
        )
        .await?;
        self.plan
            .warnings
            .extend(assessment.warnings.iter().map(|text| message(id, None, text)));
        self.directory_changes.extend(assessment.directory_changes);
        self.plan.changes.push(PlannedChange {
            data_loss: assessment.data_loss,
            settings: operations.section.public(settings),
            ..planned(ChangeAction::Delete, id)
        });
        Ok(())
    }
}
