//! The consumer instances of the accounts that this node coordinates.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use mainstem_topics::groups::InstanceTable;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::instance::{Instance, not_found};
use super::membership;
use super::stored::{self, Definition, PersistedState, Protocol};
use crate::rest::error::{Code, Error, Result};
use crate::rest::request::Context;

const MAX_INSTANCES: usize = 1000;

#[derive(Default)]
pub(crate) struct Directory(Mutex<HashMap<String, Arc<AccountInstances>>>);

/// An account's instances, valid for one term as coordinator. Dropping it aborts their tasks.
struct AccountInstances {
    table: Arc<InstanceTable>,
    loaded: OnceCell<()>,
    instances: Mutex<HashMap<(String, String), Arc<Instance>>>,
    tasks: Mutex<JoinSet<()>>,
}

/// Keeps an instance from expiring during a request.
pub(crate) struct InstanceGuard(Arc<Instance>);

impl InstanceGuard {
    fn new(instance: Arc<Instance>) -> Self {
        instance.requests.send_modify(|count| *count += 1);
        Self(instance)
    }
}

impl Deref for InstanceGuard {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.0
    }
}

impl Drop for InstanceGuard {
    fn drop(&mut self) {
        self.requests.send_modify(|count| *count -= 1);
    }
}

/// Returns the instance named in the request's path, after checking its owner.
pub(crate) async fn find(context: &Context) -> Result<InstanceGuard> {
    context.scope().check_group(&context.path.group)?;
    let instance = AccountInstances::open(context)
        .await?
        .get(&context.path.group, &context.path.consumer)
        .ok_or_else(not_found)?;
    if instance.definition.user().as_deref() != context.caller.principal.user() {
        return Err(Code::FORBIDDEN.with_message("the consumer instance belongs to another user"));
    }
    let instance = InstanceGuard::new(instance);
    instance.resume().await?;
    Ok(instance)
}

pub(crate) async fn create(context: &Context, definition: Definition, protocol: Protocol) -> Result<()> {
    context.scope().check_group(&definition.group)?;
    let account = AccountInstances::open(context).await?;
    // Clients written for Confluent's proxy expect a restart to have deleted their instances.
    if let Some(old) = account
        .get(&definition.group, &definition.name)
        .filter(|old| old.definition.user() == definition.user())
        && old.lock().await.is_ok_and(|state| !state.is_active)
    {
        old.delete().await?;
    }
    let instance = InstanceGuard::new(account.add(
        context,
        definition,
        PersistedState {
            protocol,
            ..PersistedState::default()
        },
    )?);
    let mut state = instance.lock().await?;
    state.is_active = true;
    instance
        .save(&state.stored)
        .await
        .inspect_err(|_| instance.discard())
}

impl AccountInstances {
    async fn open(context: &Context) -> Result<Arc<Self>> {
        let topics = &context.proxy.topics;
        let name = &context.caller.principal.account().name;
        let account = {
            let mut accounts = context.proxy.instances.0.lock();
            if let Some(account) = accounts
                .get(name)
                .filter(|account| account.table.is_current(topics))
            {
                Arc::clone(account)
            } else {
                let table = Arc::new(InstanceTable::open(topics, name)?);
                let account = Arc::new(Self {
                    table,
                    loaded: OnceCell::new(),
                    instances: Mutex::default(),
                    tasks: Mutex::default(),
                });
                accounts.insert(name.clone(), Arc::clone(&account));
                account
            }
        };
        account.loaded.get_or_try_init(|| account.load(context)).await?;
        Ok(account)
    }

    async fn load(self: &Arc<Self>, context: &Context) -> Result<()> {
        for row in self.table.load(&context.proxy.topics).await? {
            if let Err(error) = stored::decode(&row)
                .map_err(Error::from)
                .and_then(|(definition, stored)| self.add(context, definition, stored))
            {
                tracing::warn!("cannot restore a REST consumer instance: {}", error.message);
            }
        }
        Ok(())
    }

    fn get(&self, group: &str, name: &str) -> Option<Arc<Instance>> {
        self.instances
            .lock()
            .get(&(group.to_owned(), name.to_owned()))
            .filter(|instance| !instance.is_discarded())
            .cloned()
    }

    fn add(
        self: &Arc<Self>,
        context: &Context,
        definition: Definition,
        stored: PersistedState,
    ) -> Result<Arc<Instance>> {
        let key = (definition.group.clone(), definition.name.clone());
        let mut instances = self.instances.lock();
        if instances
            .get(&key)
            .is_some_and(|instance| !instance.is_discarded())
        {
            return Err(Code::INSTANCE_EXISTS
                .with_message("the group already has a consumer instance with this name"));
        } else if instances.len() >= MAX_INSTANCES {
            return Err(Code::TOO_MANY_REQUESTS.with_message(format!(
                "the account has reached its limit of {MAX_INSTANCES} consumer instances"
            )));
        }
        let instance = Arc::new(Instance::new(
            context,
            Arc::clone(&self.table),
            definition,
            stored,
        ));
        instances.insert(key, Arc::clone(&instance));
        let account = Arc::downgrade(self);
        let running = Arc::clone(&instance);
        let idle = Duration::from_millis(context.caller.config().instance_timeout_ms);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            tokio::select! {
                () = membership::maintain(&running) => {}
                () = running.expire(idle) => {}
            }
            running.discard();
            // Undoes a join that was in flight when the instance was deleted.
            running.leave().await;
            if let Some(account) = account.upgrade() {
                account
                    .instances
                    .lock()
                    .retain(|_, instance| !instance.is_discarded());
            }
        });
        Ok(instance)
    }
}
