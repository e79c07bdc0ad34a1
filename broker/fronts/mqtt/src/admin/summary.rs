//! Counts of this node's clients, sessions and messages. Summing them over all nodes gives the cluster's totals.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use mainstem_core::Worker;
use mainstem_mqtt_store::store::{InternalStream, MESSAGES, RETAINED, Store};
use mainstem_streams::{InfoOptions, LeaderLocation, StreamSummary};
use wire_mqtt::Version;

use super::traffic::TrafficTotals;
use crate::connection::{Local, WithClient};
use crate::front::Front;

/// Totals over the clients connected to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientTotals {
    /// By version: 3.1, 3.1.1 and 5.0.
    pub(crate) clients: [u64; 3],
    /// Clients with a persistent session.
    pub(crate) persistent: u64,
    pub(crate) inflight: u64,
    pub(crate) queued: u64,
    pub(crate) subscriptions: u64,
    pub(crate) shared: u64,
    pub(crate) traffic: TrafficTotals,
}

/// Totals over the streams that this node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredTotals {
    /// Offline sessions.
    pub(crate) offline: u64,
    /// Sessions that have expired since startup.
    pub(crate) expired: u64,
    /// Messages dropped since startup because an offline session's limit was exceeded.
    pub(crate) overflowed: u64,
    /// Undelivered messages of the sessions that have expired since startup.
    pub(crate) lost_by_expiry: u64,
    pub(crate) retained: u64,
    pub(crate) messages: u64,
    pub(crate) message_bytes: u64,
}

pub(crate) const VERSIONS: [Version; 3] = [Version::V3_1, Version::V3_1_1, Version::V5];

impl ClientTotals {
    pub(crate) fn connected_count(&self) -> u64 {
        self.clients.iter().sum()
    }

    fn add(&mut self, other: &Self) {
        for (all, more) in self.clients.iter_mut().zip(other.clients) {
            *all += more;
        }
        self.persistent += other.persistent;
        self.inflight += other.inflight;
        self.queued += other.queued;
        self.subscriptions += other.subscriptions;
        self.shared += other.shared;
        self.traffic.add(&other.traffic);
    }
}

/// Sums the clients of all workers.
pub(crate) async fn client_totals(front: &Front) -> ClientTotals {
    let mut all = ClientTotals::default();
    for worker_totals in front.node.query_workers(totals_on_worker).await {
        all.add(&worker_totals);
    }
    all
}

fn totals_on_worker(_worker: &Rc<Worker>) -> ClientTotals {
    let Some(local) = Local::current() else {
        return ClientTotals::default();
    };
    let mut totals = ClientTotals {
        traffic: local.state.traffic.totals(),
        ..ClientTotals::default()
    };
    for pair in local.pairs() {
        pair.connection.with_client(|client| {
            if let Some(index) = VERSIONS.iter().position(|version| *version == client.version) {
                totals.clients[index] += 1;
            }
            totals.persistent += u64::from(client.expiry_s > 0);
            totals.inflight += client.outbox.in_flight.len() as u64;
            totals.queued += client.outbox.queued() as u64;
            totals.subscriptions += client.subscriptions.len() as u64;
            let shared = client
                .subscriptions
                .keys()
                .filter(|filter| filter.starts_with("$share/"));
            totals.shared += shared.count() as u64;
        });
    }
    totals
}

/// Counts the clients connected to this node.
pub(crate) async fn connected_count(front: &Front) -> usize {
    let count = |_: &Rc<Worker>| Local::current().map_or(0, |local| local.state.clients.borrow().len());
    front.node.query_workers(count).await.into_iter().sum()
}

/// The number of offline sessions that this node manages, as of its last scan.
pub(crate) fn offline_sessions(front: &Front) -> u64 {
    let accounts = front
        .store()
        .map(|store| store.all_account_streams())
        .unwrap_or_default();
    accounts
        .iter()
        .map(|account_streams| account_streams.offline_sessions.load(Ordering::Relaxed))
        .sum()
}

/// Sums the streams that this node leads, over all accounts.
pub(crate) async fn stored_totals(front: &Front) -> StoredTotals {
    let mut totals = StoredTotals {
        offline: offline_sessions(front),
        ..StoredTotals::default()
    };
    let Some(store) = front.store() else { return totals };
    totals.expired = store.expired_sessions.load(Ordering::Relaxed);
    totals.lost_by_expiry = store.messages_of_expired_sessions.load(Ordering::Relaxed);
    totals.overflowed = store.dropped_messages.load(Ordering::Relaxed);
    for account in front.node.accounts.all().iter() {
        if let Some(retained) = stream_state_if_leader(&store, &account.name, &RETAINED).await {
            totals.retained += retained.msgs;
        }
        if let Some(messages) = stream_state_if_leader(&store, &account.name, &MESSAGES).await {
            totals.messages += messages.msgs;
            totals.message_bytes += messages.bytes;
        }
    }
    totals
}

async fn stream_state_if_leader(
    store: &Store,
    account: &str,
    stream: &InternalStream,
) -> Option<StreamSummary> {
    if store
        .streams
        .cluster()
        .leader_location_by_name(account, stream.name)
        != Some(LeaderLocation::Local)
    {
        return None;
    }
    let options = InfoOptions::default();
    let info = store.streams.stream_info(account, stream.name, &options);
    info.await.ok().map(|info| info.state)
}
