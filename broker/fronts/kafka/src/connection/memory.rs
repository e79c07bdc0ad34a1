//! Charges the decoded form of a request, and then its response, to the node's request budget. The socket charges its raw bytes.

use std::future::poll_fn;
use std::task::{Context, Poll};

use mainstem_core::budget::Charge;
use mainstem_core::limits::Limit;
use parking_lot::{Mutex, MutexGuard};
use wire_kafka::{Api, Reader};

use crate::admin::topics::MAX_DESCRIBED;
use crate::error::CloseReason;

/// Estimated memory of a list item and of its result.
const ITEM_BYTES: usize = 256;
/// Estimated memory of a result that lists a topic's settings.
const SETTINGS_BYTES: usize = 7 << 10;
/// Requests and responses up to this size are admitted even when the budget is exhausted, so that ordinary clients stay
/// connected.
const ALWAYS_ADMITTED_BYTES: usize = 256 << 10;

pub(crate) struct ConnectionMemory(Mutex<State>);

struct State {
    charge: Charge,
    request_bytes: usize,
}

fn no_memory() -> CloseReason {
    Limit::RequestBudget.report(CloseReason::NoMemory);
    CloseReason::NoMemory
}

impl ConnectionMemory {
    pub(super) fn new(charge: Charge) -> Self {
        Self(Mutex::new(State {
            charge,
            request_bytes: 0,
        }))
    }

    /// Charges the request that `reader` has decoded, and returns the amount.
    pub(super) fn admit_request(&self, api: &Api, reader: &Reader<'_>) -> Result<usize, CloseReason> {
        let described = match *api {
            Api::CREATE_TOPICS | Api::DESCRIBE_CONFIGS => reader.items().min(MAX_DESCRIBED),
            _ => 0,
        };
        let bytes = reader.items() * ITEM_BYTES + described * SETTINGS_BYTES;
        self.lock().request_bytes = bytes;
        (self.reserve(0) || bytes <= ALWAYS_ADMITTED_BYTES)
            .then_some(bytes)
            .ok_or_else(no_memory)
    }

    /// Charges a response in place of its request. Up to `reserved` bytes were admitted before it was built.
    pub(super) fn admit_response(&self, bytes: usize, reserved: usize) -> Result<(), CloseReason> {
        let reserved = reserved + std::mem::take(&mut self.lock().request_bytes);
        (self.reserve(bytes) || bytes <= ALWAYS_ADMITTED_BYTES + reserved)
            .then_some(())
            .ok_or_else(no_memory)
    }

    /// Charges `bytes` in addition to the request, and returns whether the budget has capacity left.
    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        let state = &mut *self.lock();
        state.charge.set(state.request_bytes + bytes);
        state.charge.has_room()
    }

    pub(super) fn release(&self) {
        let mut state = self.lock();
        state.request_bytes = 0;
        state.charge.set(0);
    }

    pub(super) async fn expired(&self) -> CloseReason {
        poll_fn(|cx| poll_expired(&mut self.lock().charge, cx)).await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// Ready when memory has been held for too long while the budget is exhausted.
pub(super) fn poll_expired(charge: &mut Charge, cx: &mut Context<'_>) -> Poll<CloseReason> {
    match charge.poll_ready(cx) {
        Poll::Ready(Err(exhausted)) => Poll::Ready(exhausted.into()),
        _ => Poll::Pending,
    }
}
