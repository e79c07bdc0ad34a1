//! Lists, creates and deletes queue policies, which apply settings to the queues whose names match a pattern.

use std::sync::Arc;

use foldhash::HashMap;
use mainstem_auth::Actor;
use mainstem_core::auth::{Right, Role};
use mainstem_queues::{Policy, PolicyError, applied_policy};

use crate::catalog::EntryClass;
use crate::model::{ListQuery, Page, PolicySettings, QueuePolicy, U64};
use crate::queues::require_name;
use crate::{DataLossGuard, Error, Kind, Result, Service, WriteMode, data_loss, identity, version};

impl Service {
    /// The policies in RabbitMQ's definitions format.
    pub fn policies(&self, actor: &Actor) -> Result<Vec<Policy>> {
        Ok(self.store()?.queues.policies(&actor.account().name))
    }

    pub async fn queue_policies(&self, actor: &Actor, query: &ListQuery) -> Result<Page<QueuePolicy>> {
        let all = self.describe_policies(actor).await?;
        let names = all.keys().map(String::as_str);
        identity::page(query, names, |name| name, |name| all.get(name).cloned())
    }

    pub async fn queue_policy(&self, actor: &Actor, name: &str) -> Result<QueuePolicy> {
        let found = self.describe_policies(actor).await?.remove(name);
        found.ok_or_else(|| Error::not_found("policy", name))
    }

    pub async fn set_policy(&self, actor: &Actor, policy: Policy, guard: DataLossGuard) -> Result<()> {
        self.write_policy(actor, policy, WriteMode::CreateOrReplace, guard)
            .await
    }

    pub async fn put_policy(
        &self,
        actor: &Actor,
        name: &str,
        settings: PolicySettings,
        mode: WriteMode,
        guard: DataLossGuard,
    ) -> Result<()> {
        let mut policy = Policy::default();
        policy.name = name.into();
        policy.pattern = settings.pattern.into();
        policy.apply_to = settings.apply_to.into();
        policy.priority = settings.priority;
        policy.definition = settings.definition;
        self.write_policy(actor, policy, mode, guard).await
    }

    pub async fn delete_policy(&self, actor: &Actor, name: &str, guard: DataLossGuard) -> Result<()> {
        let work = async {
            let queues = Arc::clone(&self.store()?.queues);
            let principal = actor.principal().clone();
            let owned = require_name(name)?.to_owned();
            let condition = self.check_policy_version(actor, name).await?;
            if guard.refuse_data_loss {
                self.refuse_policy_loss(actor, name, None).await?;
            }
            let existed =
                run_detached(async move { queues.remove_policy(&principal, &owned, condition).await })
                    .await
                    .map_err(|error| version::explain(actor, "policy", name, error))?;
            if !existed {
                return Err(Error::not_found("policy", name));
            }
            Ok(())
        };
        actor.change(Right::Policies, "policy.delete", name, work).await
    }

    /// Sets the type of the queues that are created without one in the actor's account.
    pub async fn set_default_queue_type(&self, actor: &Actor, queue_type: &str) -> Result<()> {
        let work = async {
            let queues = Arc::clone(&self.store()?.queues);
            let principal = actor.principal().clone();
            let queue_type = queue_type.to_owned();
            run_detached(async move { queues.set_default_queue_type(&principal, &queue_type).await }).await
        };
        actor
            .change(Role::Administrator, "vhost.update", &actor.account().name, work)
            .await
    }

    async fn write_policy(
        &self,
        actor: &Actor,
        policy: Policy,
        mode: WriteMode,
        guard: DataLossGuard,
    ) -> Result<()> {
        let name = policy.name.clone();
        let work = async {
            let store = self.store()?;
            let condition = self.check_policy_version(actor, &name).await?;
            if mode == WriteMode::Create {
                store.streams.cluster().refresh().await?;
                let exists = self.policies(actor)?.iter().any(|other| other.name == name);
                mode.check(exists, "policy", &name)?;
            }
            // The write refuses an invalid policy.
            if guard.refuse_data_loss && policy.check().is_ok() {
                self.refuse_policy_loss(actor, &name, Some(policy.clone()))
                    .await?;
            }
            let queues = Arc::clone(&store.queues);
            let principal = actor.principal().clone();
            run_detached(async move { queues.set_policy(&principal, &policy, condition).await })
                .await
                .map_err(|error| version::explain(actor, "policy", &name, error))
        };
        actor.change(Right::Policies, "policy.set", &name, work).await
    }

    async fn refuse_policy_loss(&self, actor: &Actor, name: &str, new: Option<Policy>) -> Result<()> {
        // Another node may have just created a queue.
        self.store()?.streams.cluster().refresh().await?;
        data_loss::refuse(&self.policy_data_loss(actor, name, new).await?)
    }

    /// Checks the actor's expected version, and returns the one for the leader to check again.
    async fn check_policy_version(&self, actor: &Actor, name: &str) -> Result<Option<u64>> {
        let store = self.store()?;
        if actor.expected_version().is_some() {
            store.streams.cluster().refresh().await?;
            let found = self
                .policies(actor)?
                .into_iter()
                .find(|policy| &*policy.name == name);
            version::check(
                actor,
                "policy",
                name,
                found.as_ref().map_or(version::ABSENT, version::policy),
            )?;
        }
        Ok(actor.expected_version())
    }

    /// Returns the account's queue policies by name, each with the number of queues that it applies to.
    async fn describe_policies(&self, actor: &Actor) -> Result<HashMap<String, QueuePolicy>> {
        let store = self.store()?;
        store.refresh().await;
        let policies = self.policies(actor)?.into_iter();
        let mut all: HashMap<_, _> = policies
            .map(|policy| (policy.name.to_string(), describe(policy)))
            .collect();
        let catalog = self.catalog(&store, &actor.account().name).await;
        for entry in catalog
            .entries
            .iter()
            .filter(|entry| entry.class == EntryClass::Queue)
        {
            if let Some(policy) =
                applied_policy(&entry.stream.config.metadata).and_then(|name| all.get_mut(&*name))
            {
                policy.queues += 1;
            }
        }
        Ok(all)
    }
}

fn describe(policy: Policy) -> QueuePolicy {
    QueuePolicy {
        version: U64(version::policy(&policy)),
        name: policy.name.into(),
        pattern: policy.pattern.into(),
        apply_to: policy.apply_to.into(),
        priority: policy.priority,
        definition: policy.definition,
        queues: 0,
    }
}

/// Runs a policy change in its own task, so that it reaches all its queues even if the request times out.
async fn run_detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, PolicyError>> + Send + 'static,
) -> Result<T> {
    tokio::spawn(work)
        .await
        .map_err(|panic| Kind::Unavailable.with(panic))?
        .map_err(|error| match error {
            PolicyError::Streams(error) => error.into(),
            PolicyError::Denied(denied) => denied.into(),
            error => Kind::Invalid.with(error.explain()),
        })
}
