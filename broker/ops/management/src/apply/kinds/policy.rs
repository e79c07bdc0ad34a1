//! Queue policies.

use std::collections::BTreeSet;

use mainstem_declarations::kinds::policy::Policy;
use mainstem_queues as queues;

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::{DataLossGuard, Result, version};

impl Handler for Policy {
    async fn list(Context { service, actor }: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let stored = service.store()?.queues.stored_policies(&actor.account().name);
        // An interrupted write has stored its policy, but has not reached every queue.
        let pending = service.policy_effects(actor, stored.clone()).await?;
        let unfinished =
            BTreeSet::from_iter(pending.into_iter().flat_map(|effect| effect.policies).flatten());
        let listed = stored.iter().map(|policy| {
            let declaration = Self {
                name: policy.name.to_string(),
                pattern: policy.pattern.to_string(),
                apply_to: policy.apply_to.to_string(),
                priority: policy.priority,
                definition: policy.definition.clone(),
            };
            Existing {
                is_unfinished: unfinished.contains(&policy.name),
                ..Existing::new(
                    declaration,
                    version::policy(policy),
                    policy.incarnation.unwrap_or(0),
                )
            }
        });
        Ok(listed.collect())
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        if current == Some(self) {
            return Ok(Assessment::default());
        }
        assess_replacement(context, &self.name, Some(self.request())).await
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        assess_replacement(context, &self.name, None).await
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        service
            .set_policy(actor, self.request(), DataLossGuard::OFF)
            .await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service.delete_policy(actor, &self.name, DataLossGuard::OFF).await
    }
}

async fn assess_replacement(
    Context { service, actor }: Context<'_>,
    name: &str,
    new: Option<queues::Policy>,
) -> Result<Assessment> {
    Ok(Assessment {
        data_loss: service.policy_data_loss(actor, name, new).await?,
        ..Assessment::default()
    })
}
