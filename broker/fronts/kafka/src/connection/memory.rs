//! Charges the decoded form of a request to the node's request budget, and then its response to the output budget. The socket charges
//! the raw bytes of a request.

use std::future::poll_fn;
use std::sync::Arc;

use front_common::responses::ReadPermit;
use mainstem_core::budget::Charge;
use mainstem_core::limits::Limit;
use mainstem_core::{Node, OutputBudget, OutputReservation, Standing};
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
    output_budget: Arc<OutputBudget>,
    /// Covers the records that a fetch is reading.
    permit: Option<ReadPermit>,
    response: OutputReservation,
    /// Trusted once the response to an earlier fetch has been written.
    standing: Standing,
}

fn no_memory(limit: Limit) -> CloseReason {
    limit.report(CloseReason::NoMemory);
    CloseReason::NoMemory
}

impl ConnectionMemory {
    pub(super) fn new(node: &Node) -> Self {
        Self(Mutex::new(State {
            charge: node.budget.charge(),
            request_bytes: 0,
            output_budget: Arc::clone(node.output_budget()),
            permit: None,
            response: node.output_budget().reserve(0),
            standing: Standing::New,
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
            .ok_or_else(|| no_memory(Limit::RequestBudget))
    }

    /// Reserves output memory for a read of up to `max_bytes` of records. Returns the size that the budget allows, if any.
    pub(crate) fn begin_read(&self, max_bytes: usize) -> Option<usize> {
        let state = &mut *self.lock();
        state.permit = None;
        state.permit = ReadPermit::acquire(&state.output_budget, max_bytes, state.standing);
        Some(state.permit.as_ref()?.max_bytes)
    }

    /// Releases the memory of a read whose records are not sent.
    pub(crate) fn cancel_read(&self) {
        self.lock().permit = None;
    }

    /// Counts a response in place of its request. The records of a fetch were admitted before they were read.
    pub(super) fn admit_response(&self, bytes: usize) -> Result<(), CloseReason> {
        let state = &mut *self.lock();
        let is_permitted = state.permit.take().is_some();
        let is_small = bytes <= ALWAYS_ADMITTED_BYTES + std::mem::take(&mut state.request_bytes);
        state.charge.set(0);
        if !is_permitted && !is_small && state.output_budget.is_exhausted() {
            return Err(no_memory(Limit::OutputBudget));
        }
        // The connection reads its next request only after it has written this response.
        if is_permitted {
            state.standing = Standing::Trusted;
        }
        state.response.set(bytes);
        Ok(())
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
        state.permit = None;
        state.response.set(0);
    }

    pub(super) async fn expired(&self) -> CloseReason {
        poll_fn(|cx| self.lock().charge.poll_expired(cx)).await.into()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}
