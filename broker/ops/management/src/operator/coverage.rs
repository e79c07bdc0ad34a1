//! Lets a client that sends a request to all nodes check whether their responses cover every stream.

use mainstem_core::account::Account;
use mainstem_streams::LeaderLocation;

use crate::Service;
use crate::model::verbs::Coverage;

/// Counts the internal streams named `stream` in one account or in all. Call this before reading the streams, so that a node
/// that becomes leader in between does not claim to have reported their contents.
pub(super) fn coverage(service: &Service, account: Option<&Account>, stream: &str) -> Coverage {
    let Ok(store) = service.store() else {
        return Coverage::default();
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
    Coverage {
        streams: leaders.len(),
        led: leaders
            .iter()
            .filter(|leader| **leader == LeaderLocation::Local)
            .count(),
        missing: unreachable.map(|node| node.name).collect(),
    }
}
