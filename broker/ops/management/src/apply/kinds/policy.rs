//! Queue policies.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_declarations::kinds::policy::Policy;
use mainstem_queues::{self as queues, PolicyEffect, permissions, preview_policies};

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::catalog::EntryClass;
use crate::{Result, version};

impl Handler for Policy {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let stored = stored(context)?;
        // An interrupted write has stored its policy, but has not reached every queue.
        let pending = effects(context, stored.clone()).await?;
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
                ..Existing::new(declaration, version::policy(policy), 0)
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
        service.set_policy(actor, self.request()).await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service.delete_policy(actor, &self.name).await
    }
}

/// Compares each queue's limits before and after. A queue that loses this policy may get a stricter one.
async fn assess_replacement(
    context: Context<'_>,
    name: &str,
    new: Option<queues::Policy>,
) -> Result<Assessment> {
    permissions::change_policies(context.actor.principal())?;
    let mut policies = stored(context)?;
    policies.retain(|policy| &*policy.name != name);
    policies.extend(new);
    let mut by_reason = BTreeMap::<_, Vec<String>>::new();
    for effect in effects(context, policies).await? {
        for reason in effect.data_loss {
            by_reason.entry(reason).or_default().push(effect.queue.clone());
        }
    }
    let data_loss = by_reason.iter().map(|(reason, queues)| match queues.len() - 1 {
        0 => format!("{reason} for queue {:?}", queues[0]),
        others => format!("{reason} for queue {:?} and {others} more", queues[0]),
    });
    Ok(Assessment {
        data_loss: data_loss.collect(),
        ..Assessment::default()
    })
}

fn stored(Context { service, actor }: Context<'_>) -> Result<Vec<queues::Policy>> {
    Ok(service.store()?.queues.stored_policies(&actor.account().name))
}

async fn effects(
    Context { service, actor }: Context<'_>,
    policies: Vec<queues::Policy>,
) -> Result<Vec<PolicyEffect>> {
    let catalog = service.catalog(&*service.store()?, &actor.account().name).await;
    let queues = catalog
        .entries
        .iter()
        .filter(|entry| entry.class == EntryClass::Queue)
        .map(|entry| &*entry.stream.config)
        .collect();
    Ok(preview_policies(policies, queues).await)
}
