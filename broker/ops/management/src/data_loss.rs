//! Says whether a change can delete messages, so that the console, the command line and `mainstem apply` ask first.

use std::collections::BTreeMap;

use mainstem_auth::Actor;
use mainstem_declarations::data_loss::{Origin, REFUSAL, StreamUpdate};
use mainstem_queues::{Policy, PolicyEffect, permissions, preview_policies};
use mainstem_streams::config::Retention;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::catalog::EntryClass;
use crate::{Kind, Result, Service};

/// A request's choice of what happens to a change that can delete messages.
#[derive(Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct DataLossGuard {
    /// Fail with 428, and change nothing, if the change can delete messages. The error names the causes.
    #[serde(default)]
    pub(crate) refuse_data_loss: bool,
}

impl DataLossGuard {
    pub const OFF: Self = Self {
        refuse_data_loss: false,
    };
}

/// Fails if there is a cause of loss.
pub(crate) fn refuse(causes: &[String]) -> Result<()> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(Kind::DataLoss.with(format!("{REFUSAL}{}", causes.join("; "))))
}

impl Service {
    pub(crate) async fn stream_data_loss(
        &self,
        actor: &Actor,
        update: &StreamUpdate<'_>,
    ) -> Result<Vec<String>> {
        let store = self.store()?;
        let mut origins = BTreeMap::new();
        for name in update.changed_origins() {
            let Some(config) = store.streams.config(&actor.account().name, name) else {
                continue;
            };
            let is_work_queue = config.retention == Retention::WorkQueue;
            let is_empty = is_work_queue
                && self
                    .stream(actor, name)
                    .await?
                    .stats
                    .is_some_and(|stats| stats.messages == 0);
            let origin = Origin {
                is_work_queue,
                retains_by_limits: config.retention == Retention::Limits,
                is_empty,
            };
            origins.insert(name, origin);
        }
        Ok(update.data_loss(&origins))
    }

    /// Compares each queue's limits before and after a policy is replaced or deleted. A queue that loses the policy may get a
    /// stricter one.
    pub(crate) async fn policy_data_loss(
        &self,
        actor: &Actor,
        name: &str,
        new: Option<Policy>,
    ) -> Result<Vec<String>> {
        permissions::change_policies(actor.principal())?;
        let mut policies = self.store()?.queues.stored_policies(&actor.account().name);
        policies.retain(|policy| &*policy.name != name);
        policies.extend(new);
        let mut by_reason = BTreeMap::<_, Vec<String>>::new();
        for effect in self.policy_effects(actor, policies).await? {
            for reason in effect.data_loss {
                by_reason.entry(reason).or_default().push(effect.queue.clone());
            }
        }
        let causes = by_reason.iter().map(|(reason, queues)| match queues.len() - 1 {
            0 => format!("{reason} for queue {:?}", queues[0]),
            others => format!("{reason} for queue {:?} and {others} more", queues[0]),
        });
        Ok(causes.collect())
    }

    /// What these policies would change about the account's queues.
    pub(crate) async fn policy_effects(
        &self,
        actor: &Actor,
        policies: Vec<Policy>,
    ) -> Result<Vec<PolicyEffect>> {
        let catalog = self.catalog(&*self.store()?, &actor.account().name).await;
        let queues = catalog
            .entries
            .iter()
            .filter(|entry| entry.class == EntryClass::Queue)
            .map(|entry| &*entry.stream.config)
            .collect();
        Ok(preview_policies(policies, queues).await)
    }
}
