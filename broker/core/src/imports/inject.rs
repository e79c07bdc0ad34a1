//! Carries the broker's own messages, and responses from other nodes, into other accounts. It works on any thread.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use super::one_way::{Arrival, Departure, Scratch, reaches};
use super::{DropReason, REPLY_PREFIX};
use crate::account::{Account, AccountId};
use crate::config::ShareKind;
use crate::inject::Injection;
use crate::message::{Batch, Run, RunAddress};
use crate::node::{Node, WorkerMessage};
use crate::tap::{self, Tap};
use crate::worker::Worker;

/// Collects the messages that leave an account, in one batch for each receiving account.
#[derive(Default)]
pub(crate) struct Departures {
    injections: HashMap<AccountId, Injection, foldhash::fast::RandomState>,
    scratch: Scratch,
}

impl Departures {
    /// Queues messages that the broker publishes for the accounts that import or await them. Returns whether
    /// they have a recipient.
    pub(crate) fn add(&mut self, node: &Node, account: &Account, route: &[u8], run: &Run<'_>) -> bool {
        let departure = Departure {
            account,
            route,
            run,
            is_from_broker: true,
        };
        let deliver = |arrival: &Arrival<'_>| push(&mut self.injections, node, arrival);
        if route.starts_with(REPLY_PREFIX.as_bytes()) {
            return account.is_own_reply(route) && departure.respond(deliver);
        }
        let links = account
            .imports
            .with_table(|table| table.links(ShareKind::Stream, route));
        departure.export(&links.unwrap_or_default(), &mut self.scratch, deliver)
    }

    /// Queues service responses from a peer node for delivery to the requesting accounts.
    pub(crate) fn add_responses(
        &mut self,
        node: &Node,
        account: &Account,
        route: &[u8],
        run: &Run<'_>,
        is_from_broker: bool,
    ) {
        let departure = Departure {
            account,
            route,
            run,
            is_from_broker,
        };
        departure.respond(|arrival| push(&mut self.injections, node, arrival));
    }

    /// Sends each account's batch with a clone of `receipt`. Returns whether a destination's queue is over its limit.
    pub(crate) fn send(self, node: &Node, receipt: Option<impl Clone + Send + Sync + 'static>) -> bool {
        let mut is_full = false;
        for mut injection in self.injections.into_values() {
            injection.batch.receipt = receipt.clone().map(|receipt| Box::new(receipt) as _);
            is_full |= node.inject(injection).is_queue_full;
        }
        is_full
    }
}

/// Queues messages for the receiving account's subscribers and taps. Returns whether they have a recipient there.
fn push(
    injections: &mut HashMap<AccountId, Injection, foldhash::fast::RandomState>,
    node: &Node,
    arrival: &Arrival<'_>,
) -> bool {
    let Arrival {
        account, route, run, ..
    } = *arrival;
    let mut has_subscribers = false;
    let mut taps = Vec::new();
    account.interest.visit(route, |interest| {
        has_subscribers |= interest.has_subscribers(route);
        tap::add_once(&mut taps, &interest.taps);
    });
    // Taps (internal subscribers) that only observe get the messages with the injected batch. Other taps are fed separately.
    let is_injected = has_subscribers || taps.iter().any(|tap| tap.is_observer());
    taps.retain(|tap| !arrival.skips_taps && !tap.is_observer() && reaches(&**tap, route));
    let is_tapped = !taps.is_empty();
    if is_tapped {
        feed_on_worker(node, arrival, taps);
    }
    if is_injected {
        let new_injection = || Injection::new(account).without_imports();
        let injection = injections.entry(account.id).or_insert_with(new_injection);
        for entry in run.entries {
            let reply = run.reply(entry);
            let (headers, payload) = run.parts(entry);
            match run.shared.filter(|shared| shared.len() == entry.body.len()) {
                Some(body) => injection.push_shared(route, run.subject, reply, headers.len(), body),
                None => injection.push(route, run.subject, reply, headers, payload),
            }
        }
    }
    is_injected || is_tapped
}

/// Passes messages to taps (internal subscribers) on a worker thread, because the caller may itself be a tap, or hold a stream's
/// locks. An account always uses the same worker, which keeps its messages in order.
fn feed_on_worker(node: &Node, arrival: &Arrival<'_>, taps: Vec<Arc<dyn Tap>>) {
    let Arrival {
        account, run, link, ..
    } = *arrival;
    let worker = account.id.0 as usize % node.worker_count();
    if node.waiting_bytes(worker) > node.limits.worker_queue_bytes {
        account.trace_drops(DropReason::ImporterFull, run);
        return link.report_drop(DropReason::ImporterFull, run.subject, run.entries.len());
    }
    let mut batch = Batch::default();
    // Reserve space for these messages only, not for the whole buffer that they point into.
    batch.reserve(run.entries.len(), run.subject.len() + run.body_bytes() as usize);
    batch.push(RunAddress::unrouted(account.id), run);
    let bytes = batch.size_bytes();
    let account = Arc::clone(account);
    let link = Arc::clone(link);
    let call = Box::new(move |worker: &Rc<Worker>| {
        for run in &batch.runs {
            worker.feed_foreign_taps(taps.iter(), &account, &link, &batch.run(run));
        }
    });
    node.send(worker, WorkerMessage::Call(call), bytes);
}
