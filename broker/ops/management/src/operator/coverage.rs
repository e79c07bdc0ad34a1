//! Lets a client that sends a request to all nodes check whether their responses cover every stream.

use mainstem_core::account::Account;
use mainstem_streams::LeaderLocation;
use serde::Serialize;

use crate::Service;

/// One node's count of the streams that a request covers. Only a stream's leader reports its contents, so the answers are
/// complete if the nodes' `led` add up to `streams`.
#[derive(Default, Serialize)]
pub(super) struct Coverage {
    streams: usize,
    led: usize,
    /// The cluster nodes that the responding node cannot reach.
    missing: Vec<String>,
}

impl Coverage {
    /// Counts the internal streams named `stream` in one account or in all. Call this before reading the streams, so that a node
    /// that becomes leader in between does not claim to have reported their contents.
    pub(super) fn new(service: &Service, account: Option<&Account>, stream: &str) -> Self {
        let Ok(store) = service.store() else {
            return Self::default();
        };
        let streams = &store.streams;
        let accounts = account.map_or_else(
            || streams.accounts(),
            |account| vec![account.name.as_str().into()],
        );
        let leaders = Vec::from_iter(
            accounts
                .iter()
                .filter_map(|account| streams.cluster().leader_location_by_name(account, stream)),
        );
        let unreachable = streams
            .cluster()
            .known_nodes()
            .into_iter()
            .filter(|node| !node.is_connected);
        Self {
            streams: leaders.len(),
            led: leaders
                .iter()
                .filter(|leader| **leader == LeaderLocation::Local)
                .count(),
            missing: unreachable.map(|node| node.name).collect(),
        }
    }
}
