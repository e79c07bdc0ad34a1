//! Committed offsets, stored as the last message per subject in an account's offsets stream. The subject is
//! `GROUP.TOPIC.PARTITION`, and the payload `[version u8][offset varint][leader epoch signed][stream varint][metadata]`,
//! followed by a 1 if the partition had reached that epoch. From format 7, a transaction's offset instead ends in that flag as
//! 0 or 1, and `[sent sequence varint]`.

use std::collections::BTreeMap;

use mainstem_core::address;
use mainstem_core::reserved;
use mainstem_core::subject;
use mainstem_record::{Origin, Reader, Truncated, Writer};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::table::{Schema, WriteCondition};
use mainstem_streams::{CAPTURES_KEY, Error, StreamRef, Streams, WriteChain};
use wire_kafka::ErrorCode;

use super::GroupEntry;
use crate::error::coordinator_code;
use crate::service::Topics;

pub(crate) const STREAM: &str = reserved::KAFKA_OFFSETS;
const VERSION: u8 = 1;
pub(crate) const TABLE: Schema = Schema {
    stream: STREAM,
    origin: Origin::KAFKA,
    remote: None,
};

/// A topic name and partition number.
pub(crate) type Partition = (String, i32);

/// A committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommittedOffset {
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    /// Whether the partition had already reached `leader_epoch` when the offset was committed.
    pub(crate) is_known_epoch: bool,
    pub(crate) metadata: String,
    /// The ID of the partition's stream, which detects a topic recreated under the same name.
    pub(crate) stream: u64,
    /// For a transaction's offset, the offsets stream's next sequence when the producer sent it. This orders it among the
    /// partition's commits, because its row is written only when the transaction ends.
    pub(crate) sent_seq: Option<u64>,
}

/// One group's committed offsets by partition, each with the sequence of its row.
#[derive(Default)]
pub(crate) struct Offsets(pub(crate) BTreeMap<Partition, (u64, CommittedOffset)>);

impl CommittedOffset {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.put_varint(self.offset as u64);
        out.put_signed(self.leader_epoch.into());
        out.put_varint(self.stream);
        out.put_bytes(self.metadata.as_bytes());
        if let Some(seq) = self.sent_seq {
            out.push(self.is_known_epoch.into());
            out.put_varint(seq);
        } else if self.is_known_epoch {
            out.push(1);
        }
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(payload);
        if reader.u8()? != VERSION {
            return Err(Truncated);
        }
        Ok(Self {
            offset: reader.varint()? as i64,
            leader_epoch: reader.signed()? as i32,
            stream: reader.varint()?,
            metadata: String::from_utf8_lossy(reader.bytes()?).into_owned(),
            is_known_epoch: !reader.is_empty() && reader.u8()? != 0,
            sent_seq: if reader.is_empty() {
                None
            } else {
                Some(reader.varint()?)
            },
        })
    }
}

pub(crate) fn name_token(name: &str) -> String {
    let mut token = Vec::new();
    address::name_to_token(name.as_bytes(), &mut token);
    String::from_utf8_lossy(&token).into_owned()
}

pub(crate) fn decode_name(token: &[u8]) -> Option<String> {
    let mut name = Vec::new();
    address::token_to_name(token, &mut name).then(|| String::from_utf8_lossy(&name).into_owned())
}

pub(super) fn group_of(subject: &[u8]) -> String {
    subject::tokens(subject)
        .next()
        .and_then(decode_name)
        .unwrap_or_default()
}

/// Parses the topic and partition from an offset row's subject.
pub(super) fn partition_of(subject: &[u8]) -> Option<(String, i32)> {
    let mut tokens = subject::tokens(subject).skip(1);
    let topic = decode_name(tokens.next()?)?;
    let number = std::str::from_utf8(tokens.next()?).ok()?.parse().ok()?;
    Some((topic, number))
}

/// Finds or creates an account's offsets stream.
pub(crate) async fn get_or_create_stream(streams: &Streams, account: &str) -> Result<StreamRef, Error> {
    let config = StreamConfig {
        name: STREAM.into(),
        max_msgs_per_subject: 1,
        metadata: [(CAPTURES_KEY.into(), "nothing".into())].into(),
        ..StreamConfig::default()
    };
    streams.get_or_create(account, &config).await
}

/// Visits the committed offsets of one group, or of all, with their sequences. If a partition is visited twice, the later value
/// applies.
pub(crate) async fn for_each(
    streams: &Streams,
    account: &str,
    group: Option<&str>,
    mut visit: impl FnMut(String, Partition, u64, CommittedOffset),
) -> Result<(), Error> {
    // Scan without a filter for all groups: with `*.*.*`, every page would visit all subjects.
    let filter = group.map(|group| format!("{}.*.*", name_token(group)));
    let mut rows = TABLE.table(streams, account).scan(filter.as_deref());
    while let Some(message) = rows.next().await? {
        if message.subject.split(|&byte| byte == b'.').count() != 3 {
            continue;
        }
        let group = group_of(&message.subject);
        match (
            partition_of(&message.subject),
            CommittedOffset::decode(&message.payload),
        ) {
            (Some(key), Ok(committed)) => visit(group, key, message.seq, committed),
            _ => tracing::warn!("cannot decode a committed offset of group {group:?}"),
        }
    }
    Ok(())
}

/// Deletes a group's offset for one partition, or all of the group's rows.
pub(crate) async fn delete(
    streams: &Streams,
    account: &str,
    group: &str,
    key: Option<(&str, i32)>,
) -> Result<u64, Error> {
    let filter = match key {
        Some((topic, partition)) => format!("{}.{}.{partition}", name_token(group), name_token(topic)),
        None => format!("{}.>", name_token(group)),
    };
    TABLE.table(streams, account).purge(&filter).await
}

impl GroupEntry {
    /// Returns `cached`, or else loads all of the group's offsets.
    pub(crate) async fn load_offsets(
        &self,
        store: &Topics,
        cached: Option<Offsets>,
    ) -> Result<Offsets, ErrorCode> {
        if let Some(cached) = cached {
            return Ok(cached);
        }
        let mut offsets = Offsets::default();
        store
            .streams
            .publishing()
            .await_prior_publishes(self.stream.account(), STREAM)
            .await;
        let read = for_each(
            &store.streams,
            self.stream.account(),
            Some(&self.name),
            |_, key, seq, committed| {
                offsets.0.insert(key, (seq, committed));
            },
        );
        read.await.map_err(|error| coordinator_code(&error))?;
        Ok(offsets)
    }

    /// The [`CommittedOffset::sent_seq`] of offsets that a transaction sends now. The caller holds the
    /// offsets lock until the transaction is stored, so that every later commit gets a higher sequence.
    pub(crate) fn next_sent_seq(&self, streams: &Streams) -> Result<u64, ErrorCode> {
        let bounds = streams.reads().bounds(self.stream.account(), STREAM);
        Ok(bounds.map_err(|error| coordinator_code(&error))?.last_seq + 1)
    }

    /// Stores offsets, except where a partition has one that was sent later. Offsets without a `sent_seq` count as sent when the
    /// offsets stream was at `decided_seq`, which is `u64::MAX` outside a transaction.
    pub(crate) async fn commit(
        &self,
        store: &Topics,
        commits: BTreeMap<Partition, CommittedOffset>,
        decided_seq: u64,
    ) -> Result<(), ErrorCode> {
        let mut guard = self.offsets.lock().await;
        // The cache stays empty after an error, so the next caller reloads it.
        let mut offsets = self.load_offsets(store, guard.take()).await?;
        let mut chain = WriteChain::for_leadership(self.leadership);
        // At a storage limit, existing groups must keep consuming, and a transaction that is decided must end.
        if !offsets.0.is_empty() || decided_seq != u64::MAX {
            chain = chain.ignoring_limits();
        }
        let mut in_flight = Vec::new();
        for (key, committed) in commits {
            let current = offsets.0.get(&key);
            let before = current.map_or(0, |(seq, _)| *seq);
            let current_sent_seq = current.and_then(|(_, offset)| offset.sent_seq).unwrap_or(before);
            if current_sent_seq < committed.sent_seq.unwrap_or(decided_seq) {
                let subject = format!("{}.{}.{}", name_token(&self.name), name_token(&key.0), key.1);
                let stored = store.streams.publishing().store_next(
                    &chain,
                    &self.stream,
                    &TABLE.row(&subject, &committed.encode(), WriteCondition::Row(before)),
                );
                in_flight.push((key, committed, stored));
            }
        }
        for (key, committed, stored) in in_flight {
            let seq = match stored.await {
                Ok(stored) => stored.seq,
                Err(error) => {
                    let limit = self.stream.limit_behind(&error, committed.metadata.len());
                    return Err(limit.map_or(coordinator_code(&error), |_| ErrorCode::POLICY_VIOLATION));
                }
            };
            self.record_commit(store, offsets.0.get(&key).map(|(_, old)| old), &committed);
            offsets.0.insert(key, (seq, committed));
        }
        *guard = Some(offsets);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_offsets_round_trip() {
        let committed = CommittedOffset {
            offset: 1 << 40,
            leader_epoch: -1,
            metadata: "a b".into(),
            is_known_epoch: true,
            stream: 7,
            sent_seq: None,
        };
        for is_known_epoch in [false, true] {
            let in_transaction = CommittedOffset {
                is_known_epoch,
                sent_seq: Some(300),
                ..committed.clone()
            };
            assert_eq!(
                CommittedOffset::decode(&in_transaction.encode()),
                Ok(in_transaction)
            );
        }
        let payload = committed.encode();
        assert_eq!(CommittedOffset::decode(&payload), Ok(committed));
        let without_flag = CommittedOffset::decode(&payload[..payload.len() - 1]);
        assert!(without_flag.is_ok_and(|older| !older.is_known_epoch));
        assert!(CommittedOffset::decode(&payload[..payload.len() - 2]).is_err());
        assert!(CommittedOffset::decode(&[9]).is_err());
        let subject = format!("{}.{}.3", name_token("my group.>"), name_token("a.b"));
        assert_eq!(subject, "my%20group%2E>.a%2Eb.3");
        assert_eq!(partition_of(subject.as_bytes()), Some(("a.b".to_owned(), 3)));
    }
}
