//! The stored part of the ledger: a row for each retained topic that the bridge forwards to its peer.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _};
use front_mqtt::{BridgeStore, StoreError};
use futures_util::future::join_all;

use crate::bridge::Bridge;
use crate::wire::digest;

const VERSION: u8 = 1;
const CONCURRENT_REMOVALS: usize = 256;

/// The last value that both brokers had. All zero if the first is still on its way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Row {
    pub(super) digest: u64,
    /// Its sequence among the local retained messages.
    pub(super) seq: u64,
    /// The peer has shown this topic. Otherwise its absence may only mean that access rules hide it.
    pub(super) is_visible: bool,
    /// Not stored: whether the peer was asked to show it, and the row's own sequence.
    pub(super) is_probed: bool,
    pub(super) version: u64,
}

impl Row {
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

/// Identifies where a topic goes, so that a row does not outlive a change of the peer or the mapping.
fn destination(bridge: &Bridge, topic: &str) -> Option<u64> {
    let target = bridge.topics.retained_target(topic)?;
    Some(digest(format!("{} {target}", bridge.config.address).as_bytes()))
}

/// Reads the rows, and removes those that no longer apply.
pub(crate) async fn load(bridge: &Bridge, store: &BridgeStore) -> Result<HashMap<String, Row>, StoreError> {
    let (mut rows, mut obsolete) = (HashMap::new(), Vec::new());
    let mut visit = |version, bytes: &[u8]| match Row::decode(bytes) {
        Some((row, topic, to)) if destination(bridge, topic) == Some(to) => {
            rows.insert(topic.to_owned(), Row { version, ..row });
        }
        _ => obsolete.push(version),
    };
    store.rows(&mut visit).await?;
    remove(store, obsolete).await;
    Ok(rows)
}

/// Returns the topics with their new versions. A full store must not stop the bridge, which then relies on its memory.
pub(super) async fn save(
    bridge: &Bridge,
    store: &BridgeStore,
    rows: Vec<(String, Row)>,
) -> Vec<(String, u64)> {
    let saving = rows.into_iter().map(|(topic, row)| async move {
        let value = row.encode(&topic, destination(bridge, &topic)?);
        let saved = store.put_row(&topic, &value).await;
        if let Err(error) = &saved
            && bridge.status.is_first_save_failure()
        {
            tracing::warn!(
                "bridge {}: cannot store its retained state, so a restart may undo a deletion: {error}",
                bridge.config.name
            );
        }
        Some((topic, saved.ok()?))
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

    proptest::proptest! {
        #[test]
        fn a_row_survives_encoding(digest: u64, seq: u64, is_visible: bool, topic: String, to: u64, cut in 0..26_usize) {
            let row = Row { digest, seq, is_visible, ..Row::default() };
            let bytes = row.encode(&topic, to);
            assert_eq!(Row::decode(&bytes), Some((row, &*topic, to)));
            assert_eq!(Row::decode(&bytes[..cut]), None);
        }
    }
}
