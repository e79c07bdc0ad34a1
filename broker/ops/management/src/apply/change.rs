//! Makes one change of a plan.
//!
//! The resource is read and compared again. A difference that the plan did not show is someone else's edit, and refuses the
//! change. The write expects the version that was just read, which catches an edit in between.

use mainstem_auth::{Actor, Denied};
use mainstem_core::auth::Role;
use mainstem_declarations::ResourceKind;
use mainstem_declarations::plan::{ChangeAction, ChangeRequest, ChangeResponse};
use mainstem_identity::{CreationState, Ownership};
use serde_json::Value;

use super::handler::{Assessment, Context, Existing, Operations, Untyped};
use super::ownership::{self, ResourceId, covers};
use super::routes::SUSPENDED_KEY;
use super::{check_set_name, operations, own_password, take_over};
use crate::{Error, Kind, Result, Service, version};

struct Change<'a> {
    context: Context<'a>,
    request: &'a ChangeRequest,
    operations: &'static Operations,
    id: ResourceId,
    /// The ownership record, read before the resource.
    record: Option<Ownership>,
}

impl Service {
    /// Makes a planned change. It succeeds without effect if the change has been made already.
    pub async fn apply_change(&self, actor: &Actor, request: &ChangeRequest) -> Result<ChangeResponse> {
        let planned = &request.change;
        actor.require(Role::Administrator)?;
        check_set_name(&request.set)?;
        self.load_committed().await?;
        let actor = self.enter_account(actor, planned.account.as_deref())?;
        let account = match planned.kind {
            ResourceKind::Account if actor.sees_all_accounts() => None,
            ResourceKind::Account => {
                return Err(Denied("accounts are managed from the system account".to_owned()).into());
            }
            _ => Some(actor.account().name.clone()),
        };
        let id = ResourceId {
            name: planned.kind.named(&planned.name),
            account,
        };
        let change = Change {
            context: Context {
                service: self,
                actor: &actor,
            },
            request,
            operations: operations(planned.kind)?,
            record: self.ownership(&id),
            id,
        };
        let mut response = ChangeResponse::default();
        match planned.action {
            ChangeAction::Create | ChangeAction::Update => {
                response.warnings = change.create_or_update().await?
            }
            ChangeAction::Delete => change.delete().await?,
            ChangeAction::Forget => {
                change.finish_deletion().await?;
                let target = change.id.name.to_string();
                actor
                    .change(Role::Administrator, "apply.forget", &target, change.forget())
                    .await?;
            }
            ChangeAction::Release => {
                let target = change.id.name.to_string();
                actor
                    .change(Role::Administrator, "apply.release", &target, change.forget())
                    .await?;
            }
        }
        Ok(response)
    }
}

impl Change<'_> {
    /// Writes the resource, and returns warnings.
    async fn create_or_update(&self) -> Result<Vec<String>> {
        let planned = &self.request.change;
        let mut declared = (self.operations.validate)(&planned.settings)?;
        self.check_name(&declared)?;
        if own_password::is_deferred(planned, self.context.actor) {
            declared.settings = self.operations.section.without_secrets(declared.settings);
        }
        let mut current = self.read().await?;
        if let Some(current) = &mut current {
            // The plan has scanned the routes. Writing one that was resumed since only adds an owner.
            current.is_suspended = planned
                .diff
                .iter()
                .any(|difference| difference.key == SUSPENDED_KEY);
        }
        let comparison = self
            .operations
            .compare(Some(self.context), declared.settings, current.as_ref())
            .await?;
        let is_as_planned = comparison
            .diff
            .iter()
            .all(|difference| planned.diff.contains(difference));
        match (planned.action, current) {
            (_, Some(current)) if comparison.diff.is_empty() => self.take_over(&current).await?,
            (ChangeAction::Create, None) => {
                self.check_data_loss(&comparison.assessment)?;
                self.create(&comparison.settings).await?;
            }
            (ChangeAction::Update, Some(current)) if is_as_planned => {
                self.check_data_loss(&comparison.assessment)?;
                self.take_over(&current).await?;
                // A pending record would no longer recognize the resource after this update.
                if let Some(record) = self.own_record()
                    && matches!(record.state, CreationState::Pending { .. })
                    && covers(record, &current)
                {
                    self.context
                        .service
                        .complete_ownership(&self.id, &record.set, current.incarnation)
                        .await?;
                }
                self.write(&comparison.settings, Some(&current)).await?;
            }
            _ => return Err(modified()),
        }
        Ok(comparison.assessment.warnings)
    }

    /// If the resource belongs to another set, moves it to this one. Fails unless the plan showed that.
    async fn take_over(&self, current: &Existing<Untyped>) -> Result<()> {
        let Context { service, actor } = self.context;
        let set = &self.request.set;
        let other = self
            .record
            .as_ref()
            .filter(|record| record.set != *set && covers(record, current));
        let Some(other) = other else { return Ok(()) };
        if !self
            .request
            .change
            .diff
            .contains(&take_over::difference(&other.set, set))
        {
            return Err(take_over::refusal(&other.set));
        }
        let work = async {
            take_over::authorize(actor)?;
            let record = Ownership {
                set: set.clone(),
                state: CreationState::Created {
                    incarnation: current.incarnation,
                },
            };
            if !service
                .replace_ownership(&self.id, Some(other), Some(record))
                .await?
            {
                return Err(modified());
            }
            Ok(())
        };
        let target = self.id.name.to_string();
        actor
            .change(Role::Administrator, "apply.take_over", &target, work)
            .await
    }

    async fn create(&self, settings: &Value) -> Result<()> {
        let service = self.context.service;
        let pending = ownership::pending(&self.request.set, &self.operations.section, settings.clone());
        if !service
            .replace_ownership(&self.id, self.record.as_ref(), Some(pending.clone()))
            .await?
        {
            return Err(modified());
        }
        if let Err(error) = self.write(settings, None).await {
            // After an outage, the resource may exist, so its record stays.
            if !matches!(error.kind, Kind::Unavailable | Kind::Timeout) {
                service
                    .replace_ownership(&self.id, Some(&pending), self.record.clone())
                    .await?;
            }
            return Err(error);
        }
        service.load_committed().await?;
        if let Some(created) = self.read().await? {
            service
                .complete_ownership(&self.id, &self.request.set, created.incarnation)
                .await?;
        }
        Ok(())
    }

    async fn write(&self, settings: &Value, current: Option<&Existing<Untyped>>) -> Result<()> {
        let actor = &self
            .context
            .actor
            .expecting(current.map_or(version::ABSENT, |current| current.version));
        let context = Context {
            actor,
            ..self.context
        };
        let before = current.map(|current| &current.declaration.settings);
        if current.is_some_and(|current| current.is_suspended) {
            (self.operations.resume)(settings, context, before).await
        } else {
            (self.operations.write)(settings, context, before).await
        }
    }

    async fn delete(&self) -> Result<()> {
        if let Some(current) = self.read().await? {
            self.check_name(&current.declaration)?;
            let settings = &current.declaration.settings;
            let is_owned = self.own_record().is_some_and(|record| covers(record, &current));
            if !is_owned || self.operations.section.public(settings.clone()) != self.request.change.settings {
                return Err(modified());
            }
            self.check_data_loss(&(self.operations.assess_deletion)(settings, self.context).await?)?;
            let actor = &self.context.actor.expecting(current.version);
            (self.operations.delete)(
                settings,
                Context {
                    actor,
                    ..self.context
                },
            )
            .await?;
        } else {
            self.finish_deletion().await?;
        }
        self.forget().await
    }

    /// Removes what an interrupted deletion can leave behind: a policy's settings on queues, or a topic's other partitions.
    async fn finish_deletion(&self) -> Result<()> {
        if self.own_record().is_none()
            || !matches!(self.id.name.kind, ResourceKind::Policy | ResourceKind::Topic)
        {
            return Ok(());
        }
        let actor = &self.context.actor.expecting(version::ABSENT);
        let settings = serde_json::json!({"name": self.id.name.name});
        match (self.operations.delete)(
            &settings,
            Context {
                actor,
                ..self.context
            },
        )
        .await
        {
            // Nothing was left, or the name belongs to another resource now.
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Modified) => Ok(()),
            outcome => outcome,
        }
    }

    async fn forget(&self) -> Result<()> {
        if let Some(record) = self.own_record() {
            self.context
                .service
                .replace_ownership(&self.id, Some(record), None)
                .await?;
        }
        Ok(())
    }

    async fn read(&self) -> Result<Option<Existing<Untyped>>> {
        (self.operations.get)(&self.request.change.settings, self.context).await
    }

    fn own_record(&self) -> Option<&Ownership> {
        self.record
            .as_ref()
            .filter(|record| record.set == self.request.set)
    }

    fn check_name(&self, resource: &Untyped) -> Result<()> {
        if resource.name != self.id.name {
            return Err(Kind::Invalid.with(format!("the settings are those of {}", resource.name)));
        }
        Ok(())
    }

    fn check_data_loss(&self, assessment: &Assessment) -> Result<()> {
        if assessment.data_loss.is_empty() || self.request.allow_data_loss {
            return Ok(());
        }
        Err(Kind::Conflict.with(format!(
            "needs --allow-data-loss: {}",
            assessment.data_loss.join("; ")
        )))
    }
}

fn modified() -> Error {
    Kind::Modified.with("someone else changed it after the plan was made: review a new plan")
}
