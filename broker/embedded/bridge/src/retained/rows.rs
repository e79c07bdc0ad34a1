//! A bridge's stored state: one row per retained topic that it forwards to its peer, and one for the filters of its session at
//! the peer.

use std::collections::{BTreeMap, HashMap};

use bytes::{Buf as _, BufMut as _};
use front_mqtt::{BridgeStore, StoreError};
use futures_util::future::join_all;

use crate::bridge::Bridge;
use crate::wire::digest;

const VERSION: u8 = 1;
/// The tag byte and the key of the filter list's row. No topic is empty, so the key cannot collide.
const FILTERS_TAG: u8 = 2;
const FILTERS_KEY: &str = "";
const CONCURRENT_REMOVALS: usize = 256;

/// The filters of the peer's session, with the QoS of [confirmed](crate::subscribe::Confirmed) ones.
pub(crate) type Filters = BTreeMap<String, Option<u8>>;

/// A topic's sync record: the last retained value that both brokers had. All zero while the topic's first value is in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncRecord {
    pub(super) digest: u64,
    /// The value's sequence among the local retained messages.
    pub(super) seq: u64,
    /// The peer has returned a value for this topic. Otherwise its absence may only mean that access rules hide it.
    pub(super) is_visible: bool,
    /// Not stored: whether the topic was probed, whether that probe found nothing, and the row's own sequence in the store.
    pub(super) is_probed: bool,
    pub(super) is_hidden: bool,
    pub(super) version: u64,
}

impl SyncRecord {
    fn encode(&self, topic: &str, destination: u64) -> Vec<u8> {
        let mut out = vec![VERSION, u8::from(self.is_visible)];
        for number in [self.digest, self.seq, destination] {
            out.put_u64(number);
        }
        out.extend_from_slice(topic.as_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<(Self, &str, u64)> {
        let mut rest = bytes.strip_prefix(&[VERSION])?;
        let row = Self {
            is_visible: rest.try_get_u8().ok()? != 0,
            digest: rest.try_get_u64().ok()?,
            seq: rest.try_get_u64().ok()?,
            ..Self::default()
        };
        let destination = rest.try_get_u64().ok()?;
        Some((row, std::str::from_utf8(rest).ok()?, destination))
    }
}

/// Returns a digest of the topic's peer address and remote topic, so that a row becomes obsolete when either changes.
fn destination_digest(bridge: &Bridge, topic: &str) -> Option<u64> {
    let target = bridge.topics.retained_target(topic)?;
    Some(digest(format!("{} {target}", bridge.config.address).as_bytes()))
}

/// Returns the filter list's header, which identifies the session, so that the list becomes obsolete when the peer or the client
/// ID changes.
fn filters_header(bridge: &Bridge) -> Vec<u8> {
    let mut header = vec![FILTERS_TAG];
    header.put_u64(digest(
        format!("{} {}", bridge.config.address, bridge.peer_client_id).as_bytes(),
    ));
    header
}

fn decode_filters(bridge: &Bridge, bytes: &[u8]) -> Option<Filters> {
    let list = std::str::from_utf8(bytes.strip_prefix(&*filters_header(bridge))?).ok()?;
    bridge.config.keeps_session().then(|| decode_list(list))
}

/// Encodes the filters as NUL-terminated strings. Format version 5 has no field for the QoS but ignores duplicates, so a
/// confirmed filter is followed by QoS + 1 extra copies.
fn encode_list(filters: &Filters) -> String {
    filters
        .iter()
        .map(|(filter, qos)| format!("{filter}\0").repeat(qos.map_or(1, |qos| usize::from(qos) + 2)))
        .collect()
}

fn decode_list(list: &str) -> Filters {
    let mut filters = Filters::new();
    for filter in list.split_terminator('\0') {
        filters
            .entry(filter.to_owned())
            .and_modify(|qos| *qos = Some(qos.map_or(0, |qos| qos.saturating_add(1))))
            .or_default();
    }
    filters
}

/// Stores the filters of the session at the peer. Returns whether that succeeded.
pub(crate) async fn save_filters(bridge: &Bridge, store: &BridgeStore, filters: &Filters) -> bool {
    let mut value = filters_header(bridge);
    value.extend_from_slice(encode_list(filters).as_bytes());
    put(bridge, store, FILTERS_KEY, &value)
        .await
        .is_some_and(|version| version > 0)
}

/// Reads the topics' rows and the filter list, and removes what no longer applies.
pub(crate) async fn load(
    bridge: &Bridge,
    store: &BridgeStore,
) -> Result<(HashMap<String, SyncRecord>, Filters), StoreError> {
    let mut rows = HashMap::new();
    let mut filters = Filters::new();
    let mut obsolete = Vec::new();
    let mut visit = |version, bytes: &[u8]| match SyncRecord::decode(bytes) {
        Some((row, topic, to)) if destination_digest(bridge, topic) == Some(to) => {
            rows.insert(topic.to_owned(), SyncRecord { version, ..row });
        }
        _ => match decode_filters(bridge, bytes) {
            Some(list) => filters = list,
            None => obsolete.push(version),
        },
    };
    store.visit_rows(&mut visit).await?;
    remove(store, obsolete).await;
    Ok((rows, filters))
}

/// Stores a row, and returns its version. A failure is only logged: a full store must not stop the bridge, which then relies on
/// its in-memory state.
async fn put(bridge: &Bridge, store: &BridgeStore, key: &str, value: &[u8]) -> Option<u64> {
    let saved = store.put_row(key, value).await;
    if let Err(error) = &saved
        && bridge.status.record_save_failure()
    {
        tracing::warn!(
            "bridge {}: cannot store its state, so a restart may repeat retained messages or undo a deletion: {error}",
            bridge.config.name
        );
    }
    saved.ok()
}

/// Stores rows, and returns their topics with their new versions.
pub(super) async fn save(
    bridge: &Bridge,
    store: &BridgeStore,
    rows: Vec<(String, SyncRecord)>,
) -> Vec<(String, u64)> {
    let saving = rows.into_iter().map(|(topic, row)| async move {
        let value = row.encode(&topic, destination_digest(bridge, &topic)?);
        let version = put(bridge, store, &topic, &value).await?;
        Some((topic, version))
    });
    join_all(saving).await.into_iter().flatten().collect()
}

pub(crate) async fn remove(store: &BridgeStore, versions: Vec<u64>) {
    for chunk in versions.chunks(CONCURRENT_REMOVALS) {
        let removing: Vec<_> = chunk.iter().map(|version| store.remove_row(*version)).collect();
        join_all(removing).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_without_repetitions_confirms_nothing() {
        assert_eq!(
            decode_list("a\0b/#\0"),
            [("a".into(), None), ("b/#".into(), None)].into()
        );
    }

    proptest::proptest! {
        #[test]
        fn a_list_keeps_its_qos_and_its_set_of_filters(
            filters in proptest::collection::btree_map("[a-c/#]{1,4}", proptest::option::of(0..3_u8), 0..8),
        ) {
            let list = encode_list(&filters);
            let set: std::collections::BTreeSet<_> = list.split_terminator('\0').collect();
            assert!(set.into_iter().eq(filters.keys()));
            assert_eq!(decode_list(&list), filters);
        }

        #[test]
        fn a_row_survives_encoding(digest: u64, seq: u64, is_visible: bool, topic: String, to: u64, cut in 0..26_usize) {
            let row = SyncRecord { digest, seq, is_visible, ..SyncRecord::default() };
            let bytes = row.encode(&topic, to);
            assert_eq!(SyncRecord::decode(&bytes), Some((row, &*topic, to)));
            assert_eq!(SyncRecord::decode(&bytes[..cut]), None);
        }
    }
}
