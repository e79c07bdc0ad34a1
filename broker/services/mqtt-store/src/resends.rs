//! Recognizing the resend of a refused QoS 1 publish, so that only the destinations that lack it store it.
//!
//! A refusal ends the connection, and the client resends everything that was not acknowledged. The session record carries those
//! publishes to the next connection, on any node. That connection removes them from the record before its CONNACK, so an entry never
//! outlives the acknowledgement that frees its packet ID. A lost entry costs a duplicate, never a message.

use std::collections::{BTreeMap, HashMap};

use aws_lc_rs::digest::{Context, SHA256};
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_routing::Committed;
use mainstem_streams::command::StreamId;

use crate::record::read_number;

/// How long after the disconnect a resend is recognized. A temporary session's record is kept for that long.
pub const RESEND_WINDOW_S: u32 = 300;
/// Maximum number of publishes remembered per client.
const MAX_ENTRIES: usize = 4_096;
/// Maximum size in the session record. Entries beyond it are dropped.
const MAX_ENCODED_BYTES: usize = 48 << 10;
/// Header left out of the fingerprint, because a bridge counts the expiry interval down between attempts.
const EXPIRY_HEADER: &[u8] = b"MQTT-Expiry: ";

/// Identifies a publish's content. `sessions` is included because a restore gives all streams new IDs.
pub fn fingerprint(sessions: StreamId, subject: &[u8], headers: &[u8], payload: &[u8]) -> u64 {
    let mut context = Context::new(&SHA256);
    context.update(&sessions.0.to_le_bytes());
    let lines = headers
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.starts_with(EXPIRY_HEADER) && !mainstem_core::telemetry::is_added_line(line));
    for part in lines.chain([subject, payload]) {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    let digest = context.finish();
    digest
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// An unacknowledged publish, which live subscribers have received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub fingerprint: u64,
    pub committed: Committed,
}

/// The publishes that a client is expected to resend, by packet ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resends(BTreeMap<u16, Attempt>);

impl Resends {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, packet_id: u16, attempt: Attempt) {
        if self.0.len() < MAX_ENTRIES {
            self.0.insert(packet_id, attempt);
        }
    }

    /// Removes and returns the entry for a packet ID. Called for every publish, since any reuse of the ID invalidates the entry.
    #[inline]
    pub fn take(&mut self, packet_id: u16) -> Option<Attempt> {
        self.0.remove(&packet_id)
    }

    /// Writes each set of destinations once, followed by its publishes.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut groups: HashMap<&Committed, Vec<(u16, u64)>> = HashMap::new();
        for (packet_id, attempt) in &self.0 {
            let group = groups.entry(&attempt.committed).or_default();
            group.push((*packet_id, attempt.fingerprint));
        }
        let mut encoded = Vec::new();
        for (committed, publishes) in groups {
            let start = encoded.len();
            match committed {
                Committed::All => encoded.put_varint(0),
                Committed::Streams(streams) => {
                    encoded.put_varint(streams.len() as u64 + 1);
                    streams.iter().for_each(|stream| encoded.put_varint(stream.0));
                }
            }
            encoded.put_varint(publishes.len() as u64);
            for (packet_id, fingerprint) in publishes {
                encoded.put_varint(packet_id.into());
                encoded.put_u64(fingerprint);
            }
            if encoded.len() > MAX_ENCODED_BYTES {
                encoded.truncate(start);
            }
        }
        out.put_bytes(&encoded);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        let mut reader = Reader::new(reader.bytes()?);
        let mut resends = Self::default();
        while !reader.is_empty() {
            let committed = match reader.varint()? {
                0 => Committed::All,
                count => {
                    let streams = (1..count).map(|_| reader.varint().map(StreamId));
                    Committed::Streams(streams.collect::<Result<_, _>>()?)
                }
            };
            for _ in 0..reader.varint()? {
                let packet_id = read_number(&mut reader)?;
                let attempt = Attempt {
                    fingerprint: reader.u64()?,
                    committed: committed.clone(),
                };
                resends.insert(packet_id, attempt);
            }
        }
        Ok(resends)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn build(entries: impl IntoIterator<Item = (u16, u64, Option<Vec<u64>>)>) -> Resends {
        let mut resends = Resends::default();
        for (packet_id, fingerprint, streams) in entries {
            let committed = streams.map_or(Committed::All, |streams| {
                Committed::Streams(streams.into_iter().map(StreamId).collect())
            });
            resends.insert(
                packet_id,
                Attempt {
                    fingerprint,
                    committed,
                },
            );
        }
        resends
    }

    fn round_trip(resends: &Resends) -> Resends {
        let mut encoded = Vec::new();
        resends.encode(&mut encoded);
        assert!(encoded.len() <= MAX_ENCODED_BYTES + 3);
        Resends::read(&mut Reader::new(&encoded)).unwrap()
    }

    proptest! {
        #[test]
        fn entries_round_trip(entries in prop::collection::vec(any::<(u16, u64, Option<Vec<u64>>)>(), 0..8)) {
            let resends = build(entries);
            prop_assert_eq!(round_trip(&resends), resends);
        }
    }

    #[test]
    fn a_full_window_fits_and_an_oversized_entry_is_forgotten() {
        let window = || (0..MAX_ENTRIES as u16).map(|index| (u16::MAX - index, 7, Some(vec![1, 2])));
        assert_eq!(round_trip(&build(window())), build(window()));
        let oversized = build([(1, 7, None), (2, 7, Some((0..50_000).collect()))]);
        assert_eq!(round_trip(&oversized), build([(1, 7, None)]));
    }

    #[test]
    fn the_fingerprint_covers_everything_but_the_expiry() {
        let fingerprint_of = |sessions, subject: &str, header: &str, payload: &str| {
            let headers = format!("NATS/1.0\r\n{header}\r\n\r\n");
            fingerprint(
                StreamId(sessions),
                subject.as_bytes(),
                headers.as_bytes(),
                payload.as_bytes(),
            )
        };
        let first = fingerprint_of(1, "a", "MQTT-Expiry: 9", "bc");
        assert_eq!(fingerprint_of(1, "a", "MQTT-Expiry: 8", "bc"), first);
        assert_ne!(fingerprint_of(2, "a", "MQTT-Expiry: 9", "bc"), first);
        assert_ne!(fingerprint_of(1, "ab", "MQTT-Expiry: 9", "c"), first);
        assert_ne!(fingerprint_of(1, "a", "unit: C", "bc"), first);
    }
}
