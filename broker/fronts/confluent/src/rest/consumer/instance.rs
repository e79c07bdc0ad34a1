//! A REST consumer instance's state and life cycle.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use front_http_common::Relay;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_rpc::http::Identity;
use mainstem_topics::groups::InstanceTable;
use mainstem_topics::{Scope, Topics};
use send_sync::SendSync;
use tokio::sync::{Mutex, MutexGuard, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};
use wire_kafka::ErrorCode;
use wire_kafka::messages::LeavingMember;

use super::poll::LastPoll;
use super::stored::{self, Definition, Partition, PersistedState, Source};
use crate::rest::error::{Code, Error, Result};
use crate::rest::request::Context;

/// How long a request waits for a rebalance. Native consumers notice one within three seconds.
const REBALANCE_WAIT: Duration = Duration::from_secs(5);

#[derive(SendSync)]
pub(crate) struct Instance {
    pub(crate) definition: Definition,
    pub(super) topics: Arc<Topics>,
    account: Arc<Account>,
    relay: Arc<Relay>,
    table: Arc<InstanceTable>,
    state: Mutex<State>,
    /// Held for the duration of a poll, which serializes polls.
    pub(super) last_poll: Mutex<LastPoll>,
    /// Requests in progress.
    pub(super) requests: watch::Sender<usize>,
    /// True once the instance is deleted or discarded. Also signals changes of the assignment, positions and error.
    pub(super) changes: watch::Sender<bool>,
    /// Wakes the membership task.
    pub(super) source_changed: Notify,
}

pub(crate) struct State {
    pub(crate) stored: PersistedState,
    /// The assigned partitions; `None` during a rebalance.
    pub(crate) assigned: Option<BTreeSet<Partition>>,
    /// The member ID, and the generation or member epoch.
    pub(super) membership: Option<(String, i32)>,
    /// The error that prevents joining the group.
    pub(super) error: Option<Error>,
    /// False for a restored instance, which stays out of its group until a request shows that its client is alive.
    pub(super) is_active: bool,
}

pub(super) fn not_found() -> Error {
    Code::INSTANCE_NOT_FOUND.with_message("Consumer instance not found.")
}

impl Instance {
    pub(super) fn new(
        context: &Context,
        table: Arc<InstanceTable>,
        definition: Definition,
        stored: PersistedState,
    ) -> Self {
        Self {
            definition,
            topics: Arc::clone(&context.proxy.topics),
            account: Arc::clone(context.caller.principal.account()),
            relay: Arc::clone(&context.proxy.relay),
            table,
            state: Mutex::new(State {
                assigned: stored.source.manual_assignment(),
                stored,
                membership: None,
                error: None,
                is_active: false,
            }),
            last_poll: Mutex::default(),
            requests: watch::Sender::default(),
            changes: watch::Sender::default(),
            source_changed: Notify::new(),
        }
    }

    /// Returns the owner's principal with its current permissions.
    pub(super) fn owner(&self) -> Option<Principal> {
        self.relay.principal(&Identity {
            account: self.account.name.clone(),
            user: self.definition.owner.clone(),
        })
    }

    pub(crate) async fn lock(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock().await;
        if !self.table.is_current(&self.topics) {
            return Err(ErrorCode::NOT_COORDINATOR.into());
        }
        if self.is_discarded() {
            Err(not_found())
        } else {
            Ok(state)
        }
    }

    /// Locks the state once a rebalance has ended, failed or taken too long.
    pub(crate) async fn lock_after_rebalance(&self) -> Result<MutexGuard<'_, State>> {
        let deadline = Instant::now() + REBALANCE_WAIT;
        let mut changes = self.changes.subscribe();
        loop {
            let state = self.lock().await?;
            if state.assigned.is_some() || state.error.is_some() || Instant::now() >= deadline {
                return Ok(state);
            }
            drop(state);
            let _ = timeout_at(deadline, changes.changed()).await;
        }
    }

    pub(super) async fn resume(&self) -> Result<()> {
        if !std::mem::replace(&mut self.lock().await?.is_active, true) {
            self.source_changed.notify_one();
            drop(self.lock_after_rebalance().await?);
        }
        Ok(())
    }

    pub(super) async fn save(&self, stored: &PersistedState) -> Result<()> {
        let Definition { group, name, .. } = &self.definition;
        let row = stored::encode(&self.definition, stored)?;
        Ok(self.table.put(&self.topics, group, name, &row).await?)
    }

    pub(super) fn notify_changed(&self) {
        self.changes.send_modify(|_| ());
    }

    /// Sets the subscription or manual assignment. Returns once the partitions are assigned and have positions, so that the
    /// first poll finds records.
    pub(crate) async fn set_source(&self, scope: Scope<'_>, source: Source) -> Result<()> {
        let mut state = self.lock_after_rebalance().await?;
        let before = &state.stored.source;
        if *before != Source::None
            && source != Source::None
            && before.is_subscription() != source.is_subscription()
        {
            return Err(Code::ILLEGAL_STATE
                .with_message("a subscription and a manual assignment are mutually exclusive"));
        }
        if *before != source {
            self.auto_commit(scope, &mut state).await;
            let stored = PersistedState {
                source,
                ..state.stored.clone()
            };
            self.save(&stored).await?;
            self.assign(&mut state, stored.source.manual_assignment());
            state.stored.source = stored.source;
            if !state.stored.source.is_subscription() && state.membership.take().is_some() {
                self.leave().await;
            }
            self.source_changed.notify_one();
        }
        drop(state);
        let mut state = self.lock_after_rebalance().await?;
        state.error.clone().map_or(Ok(()), Err)?;
        self.init_positions(scope, &mut state).await
    }

    pub(super) fn assign(&self, state: &mut State, assigned: Option<BTreeSet<Partition>>) {
        state.stored.positions.retain(|partition, position| {
            position.is_verified &= assigned.is_some();
            assigned
                .as_ref()
                .is_none_or(|assigned| assigned.contains(partition))
        });
        (state.assigned, state.error) = (assigned, None);
        self.notify_changed();
    }

    /// Leaves the group. Uses a service principal, so that it works even if the owner was deleted.
    pub(super) async fn leave(&self) {
        if self.table.is_current(&self.topics) {
            let principal = Principal::service("rest", Arc::clone(&self.account), None);
            let member = LeavingMember {
                instance: Some(self.definition.member.clone()),
                ..LeavingMember::default()
            };
            // If leaving fails, the group removes the member when its session times out.
            let _ = self
                .topics
                .scope(&principal)
                .leave(&self.definition.group, vec![member])
                .await;
        }
    }

    pub(crate) async fn close(&self, scope: Scope<'_>) -> Result<()> {
        let mut state = self.lock_after_rebalance().await?;
        state.confirm_last_poll();
        self.auto_commit(scope, &mut state).await;
        drop(state);
        self.delete().await
    }

    pub(super) async fn delete(&self) -> Result<()> {
        let _state = self.lock().await?;
        self.table
            .remove(&self.topics, &self.definition.group, &self.definition.name)
            .await?;
        self.leave().await;
        self.discard();
        Ok(())
    }

    pub(super) fn discard(&self) {
        self.changes.send_replace(true);
        self.source_changed.notify_one();
    }

    pub(super) fn is_discarded(&self) -> bool {
        *self.changes.borrow()
    }

    /// Deletes the instance after `idle` without a request. Its last poll is not committed, because the client may not have
    /// processed it.
    pub(super) async fn expire(&self, idle: Duration) {
        let mut requests = self.requests.subscribe();
        while timeout(idle, requests.changed()).await.is_ok() || *requests.borrow() > 0 {}
        if self.delete().await.is_ok() {
            tracing::info!(group = ?self.definition.group, instance = ?self.definition.name, "deleted an idle REST consumer instance");
        }
    }
}
