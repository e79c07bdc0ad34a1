//! Authorization of API requests, whose effect goes beyond the subject that they are published to.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::Principal;

/// All API subjects start with this.
pub(crate) const API_PREFIX: &[u8] = b"$JS.";

/// Decides on `$JS.` requests of restricted principals, on the publisher's worker and for every protocol.
pub trait Guard: Send + Sync + 'static {
    /// Whether the request may proceed; true for subjects that this guard does not know. Must not block.
    fn permits(&self, principal: &Principal, subject: &[u8], payload: &[u8]) -> bool;

    /// Whether the principal may send these headers, which can name further subjects, in any message.
    fn permits_headers(&self, _principal: &Principal, _headers: &[u8]) -> bool {
        true
    }
}

/// A node's guards.
#[derive(Default)]
pub struct Guards(ArcSwap<Vec<Arc<dyn Guard>>>);

impl Guards {
    pub fn add(&self, guard: Arc<dyn Guard>) {
        self.0
            .rcu(|guards| guards.iter().chain([&guard]).cloned().collect::<Vec<_>>());
    }

    pub(crate) fn permit_headers(&self, principal: &Principal, headers: &[u8]) -> bool {
        self.0
            .load()
            .iter()
            .all(|guard| guard.permits_headers(principal, headers))
    }

    pub(crate) fn permit(&self, principal: &Principal, subject: &[u8], reply: &[u8], payload: &[u8]) -> bool {
        principal.may_reply_to(reply)
            && self
                .0
                .load()
                .iter()
                .all(|guard| guard.permits(principal, subject, payload))
    }
}
