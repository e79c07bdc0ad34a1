//! Tracks whether a queue has a consumer on any node. Only then can a request that is routed to it get a response.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::interest::Value;
use mainstem_core::{ImportContext, Run, Source, Tap, TapId};
use mainstem_streams::StreamRef;

use crate::queues::Queues;

/// Advertises to the cluster that a queue has consumers on this node, as interest in a subject that is never published to. All
/// local consumers of the queue share one instance.
pub struct Presence {
    account: Arc<Account>,
    tap: Option<TapId>,
}

struct NoopTap;

impl Tap for NoopTap {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, _: &Run<'_>) {}

    fn is_shared(&self) -> bool {
        true
    }
}

fn presence_subject(queue: &StreamRef) -> Vec<u8> {
    format!("$MAINSTEM.consumed.{}", queue.id().0).into_bytes()
}

pub(super) fn has_consumer(account: &Account, queue: &StreamRef) -> bool {
    let mut found = false;
    account
        .interest
        .visit(&presence_subject(queue), |interest| found |= !interest.is_empty());
    found
}

impl Queues {
    pub fn presence(&self, queue: &StreamRef) -> Arc<Presence> {
        let mut consumed = self.routes.consumer_presence.lock();
        let known = consumed.entry(queue.id()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let account = Arc::clone(self.routes(queue.account()).account());
            let presence = Arc::new(Presence {
                tap: account.add_tap(&presence_subject(queue), Arc::new(NoopTap)),
                account,
            });
            *known = Arc::downgrade(&presence);
            presence
        })
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        if let Some(tap) = &self.tap {
            self.account.remove_tap(tap);
        }
    }
}
