//! Counts of this node's clients, sessions and messages. Summing them over all nodes gives the cluster's totals.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use mainstem_core::Worker;
use mainstem_mqtt_store::store::{Kept, MESSAGES, RETAINED, Store};
use mainstem_streams::{InfoOptions, Place, StreamSummary};
use wire_mqtt::Version;

use super::traffic::Counted;
use crate::connection::{Local, WithClient};
use crate::front::Front;

/// Totals over the clients connected to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Here {
    /// By version: 3.1, 3.1.1 and 5.0.
    pub(crate) clients: [u64; 3],
    /// Clients with a persistent session.
    pub(crate) kept: u64,
    pub(crate) inflight: u64,
    pub(crate) queued: u64,
    pub(crate) subscriptions: u64,
    pub(crate) shared: u64,
    pub(crate) traffic: Counted,
}

/// Totals over the streams that this node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    /// Offline sessions.
    pub(crate) away: u64,
    /// Sessions that have expired since startup.
    pub(crate) expired: u64,
    /// Messages dropped since startup because an offline session's limit was exceeded.
    pub(crate) overflowed: u64,
    pub(crate) retained: u64,
    pub(crate) messages: u64,
    pub(crate) message_bytes: u64,
}

pub(crate) const VERSIONS: [Version; 3] = [Version::V3_1, Version::V3_1_1, Version::V5];

impl Here {
    pub(crate) fn connected(&self) -> u64 {
        self.clients.iter().sum()
    }

    fn add(&mut self, other: &Self) {
        for (all, more) in self.clients.iter_mut().zip(other.clients) {
            *all += more;
        }
        self.kept += other.kept;
        self.inflight += other.inflight;
        self.queued += other.queued;
        self.subscriptions += other.subscriptions;
        self.shared += other.shared;
        self.traffic.add(&other.traffic);
    }
}

/// Sums the clients of all workers.
pub(crate) async fn here(front: &Front) -> Here {
    let mut all = Here::default();
    for some in front.node.ask_all(of_worker).await {
        all.add(&some);
    }
    all
}

fn of_worker(_worker: &Rc<Worker>) -> Here {
    let Some(local) = Local::current() else {
        return Here::default();
    };
    let mut here = Here {
        traffic: local.own.traffic.counted(),
        ..Here::default()
    };
    for pair in local.pairs() {
        pair.connection.with_client(|client| {
            if let Some(at) = VERSIONS.iter().position(|version| *version == client.version) {
                here.clients[at] += 1;
            }
            here.kept += u64::from(client.expiry_s > 0);
            here.inflight += client.outbox.open.len() as u64;
            here.queued += client.outbox.queued() as u64;
            here.subscriptions += client.subscriptions.len() as u64;
            let shared = client
                .subscriptions
                .keys()
                .filter(|filter| filter.starts_with("$share/"));
            here.shared += shared.count() as u64;
        });
    }
    here
}

/// Counts the clients connected to this node.
pub(crate) async fn connected(front: &Front) -> usize {
    let count = |_: &Rc<Worker>| Local::current().map_or(0, |local| local.own.clients.borrow().len());
    front.node.ask_all(count).await.into_iter().sum()
}

/// The number of offline sessions that this node manages, as of its last scan.
pub(crate) fn away(front: &Front) -> u64 {
    let shelves = front.store().map(|store| store.shelves()).unwrap_or_default();
    shelves
        .iter()
        .map(|shelf| shelf.away.load(Ordering::Relaxed))
        .sum()
}

/// Sums the streams that this node leads, over all accounts.
pub(crate) async fn held(front: &Front) -> Held {
    let mut held = Held {
        away: away(front),
        ..Held::default()
    };
    let Some(store) = front.store() else { return held };
    held.expired = store.expired.load(Ordering::Relaxed);
    held.overflowed = store.overflowed.load(Ordering::Relaxed);
    for account in front.node.accounts.all().iter() {
        if let Some(retained) = of_stream(&store, &account.name, &RETAINED).await {
            held.retained += retained.msgs;
        }
        if let Some(messages) = of_stream(&store, &account.name, &MESSAGES).await {
            held.messages += messages.msgs;
            held.message_bytes += messages.bytes;
        }
    }
    held
}

async fn of_stream(store: &Store, account: &str, stream: &Kept) -> Option<StreamSummary> {
    if store.streams.place(account, stream.name) != Some(Place::Here) {
        return None;
    }
    let options = InfoOptions::default();
    let info = store.streams.stream_info(account, stream.name, &options);
    info.await.ok().map(|info| info.state)
}
