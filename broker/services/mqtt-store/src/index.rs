//! A leader's summary of the session stream: deadlines, attachments and needed messages. Sessions are identified by the sequences
//! of their rows.
//!
//! After a successful [`Index::refresh`], every session is present in a version at least as new as that call. A removed row may
//! remain until the next one.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use mainstem_streams::command::StreamId;
use mainstem_streams::machine::MAX_LEAD_NS;
use mainstem_streams::table::{Query, Table};
use mainstem_streams::{Error, GetMessage, StoredMessage};
use wire_mqtt::QoS;

use crate::journal;
use crate::message::{RETAINED_FLAG, SHARED_FLAG};
use crate::needs::{RetentionNeed, RetentionNeeds};
use crate::record::Record;
use crate::store::{MESSAGES, SESSIONS, Store};

/// Number of rows checked for removal at once.
const REMOVAL_BATCH_SIZE: usize = 1_024;
/// An index that cannot be checked for removals is rebuilt after this time per row, which bounds its share of the CPU.
const LIFETIME_PER_ROW: Duration = Duration::from_millis(1);

/// The time from when its client left to the deadline of a session without an expiry.
const UNLIMITED_MS: u64 = u32::MAX as u64 * 1_000;

/// A keyed 128-bit hash of a row's subject.
type SubjectHash = [u64; 2];

#[derive(Default)]
struct Row {
    key: SubjectHash,
    /// As [`Record::attached_process`].
    process: u64,
    /// When an offline session's will or expiry is due.
    due_ms: u64,
    needs: Box<[RetentionNeed]>,
    /// Shared subscriptions, and whether each excludes the `a` of `a/#`.
    groups: Box<[(Box<str>, bool)]>,
}

#[derive(Default)]
pub(crate) struct Index {
    /// The indexed stream, and the time at which loading it began.
    source: Option<(StreamId, Instant)>,
    /// The start of the last refresh, if that succeeded.
    pub(super) current_as_of: Option<tokio::time::Instant>,
    /// For the filter of a shared subscription that was found without members, the last message sequence at that time.
    pub(super) group_starts: HashMap<Box<str>, u64>,
    /// Rows below this sequence have been read.
    pub(super) position: u64,
    /// Incremented whenever `needs` (the messages that sessions still require) may have changed.
    pub(super) version: u64,
    /// Whether the stream has rows that could not be read.
    pub(super) has_gaps: bool,
    pub(super) needs: RetentionNeeds,
    /// All rows by sequence, including those that are not sessions, so that the count can be compared with the stream's. Boxed
    /// because B-tree nodes stay half empty.
    rows: BTreeMap<u64, Box<Row>>,
    by_key: HashMap<SubjectHash, u64>,
    /// The deadline and row of each offline session.
    deadlines: BTreeSet<(u64, u64)>,
    /// The process and row of each attached session.
    attached: BTreeSet<(u64, u64)>,
    members: BTreeSet<(Box<str>, bool, u64)>,
    /// Sequences of each session row's unacknowledged messages that [`Index::pin_deliveries`] has not yet added to `needs`.
    deliveries: BTreeMap<u64, Vec<u64>>,
    journals: journal::Collector,
}

impl Index {
    /// Applies the session rows that were written or removed since the last call. After an error, the index must not be used
    /// until a refresh succeeds.
    pub(super) async fn refresh(&mut self, store: &Store, account: &str) -> Result<(), Error> {
        let started = tokio::time::Instant::now();
        self.current_as_of = None;
        let streams = &store.streams;
        let table = store.table(account, &SESSIONS);
        let stream = streams.find(account, SESSIONS.name)?.id();
        let lifetime = if self.has_gaps {
            LIFETIME_PER_ROW.mul_f64(self.rows.len() as f64)
        } else {
            Duration::MAX
        };
        if self
            .source
            .is_none_or(|(id, loaded)| id != stream || loaded.elapsed() > lifetime)
        {
            *self = Self {
                source: Some((stream, Instant::now())),
                version: self.version + 1,
                ..Self::default()
            };
        }
        self.read_new_rows(table).await?;
        if self.drop_removed(store, account).await? {
            self.journals.forget_removed(|seq| self.rows.contains_key(&seq));
            // Some missing rows were replaced since the read, rather than removed.
            self.read_new_rows(table).await?;
        }
        if streams.find(account, SESSIONS.name)?.id() == stream {
            self.current_as_of = Some(started);
            Ok(())
        } else {
            Err(Error::NotAvailable)
        }
    }

    /// Makes the next refresh read all rows again.
    pub(super) fn reload(&mut self) {
        self.source = None;
    }

    async fn read_new_rows(&mut self, table: Table<'_>) -> Result<(), Error> {
        let mut is_fresh = true;
        loop {
            let page = table
                .read(&Query {
                    from: self.position,
                    is_fresh,
                    ..Query::default()
                })
                .await?;
            if page.last_seq + 1 < self.position {
                self.source = None;
                return Err(Error::NotAvailable);
            }
            for row in page.messages {
                self.journals.add(&row);
                let seq = row.seq;
                let key = [0_u8, 1].map(|half| self.by_key.hasher().hash_one((half, &row.subject)));
                let resolved = journal::resolve(table, row).await?;
                self.insert(seq, key, resolved.as_ref().and_then(decode_session));
            }
            (self.position, is_fresh) = (page.next, false);
            if !page.has_more {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    /// Drops the rows that were removed from the stream, which leave no trace there. While the stream has fewer rows than the
    /// index, checks the due ones and then the newest. Returns whether it dropped any.
    async fn drop_removed(&mut self, store: &Store, account: &str) -> Result<bool, Error> {
        let before = self.rows.len();
        let mut below = self.position;
        let mut seqs: Vec<u64> = self
            .due_sessions(store.streams.clock().wall_ms())
            .take(REMOVAL_BATCH_SIZE)
            .collect();
        loop {
            let (removed, count) = store.removed_sessions(account, &seqs, self.position).await?;
            removed.into_iter().for_each(|seq| self.remove(seq));
            self.has_gaps |= count > self.rows.len() as u64;
            if count >= self.rows.len() as u64 {
                break;
            }
            seqs = self
                .rows
                .range(..below)
                .rev()
                .take(REMOVAL_BATCH_SIZE)
                .map(|(seq, _)| *seq)
                .collect();
            let Some(&oldest) = seqs.last() else { break };
            below = oldest;
            tokio::task::yield_now().await;
        }
        Ok(self.rows.len() < before)
    }

    fn insert(&mut self, seq: u64, key: SubjectHash, record: Option<Record>) {
        if let Some(&replaced) = self.by_key.get(&key) {
            self.remove(replaced);
        }
        self.by_key.insert(key, seq);
        let row = self.rows.entry(seq).or_default();
        row.key = key;
        let Some(record) = record else { return };
        (row.process, row.due_ms) = (record.attached_process, due_ms(&record));
        match row.process {
            0 => self.deadlines.insert((row.due_ms, seq)),
            process => self.attached.insert((process, seq)),
        };
        row.needs = RetentionNeed::for_session(&record).as_slice().into();
        self.needs.insert(seq, &row.needs);
        let shared = record.subscriptions.into_iter().filter(|(filter, options)| {
            options.qos != QoS::AtMostOnce
                && options
                    .subjects(filter)
                    .is_some_and(|subjects| subjects.group.is_some())
        });
        row.groups = shared
            .map(|(filter, options)| (filter, options.excludes_parent))
            .collect();
        self.members.extend(
            row.groups
                .iter()
                .map(|(filter, excludes_parent)| (filter.clone(), *excludes_parent, seq)),
        );
        let unacked = record
            .in_flight
            .iter()
            .filter(|unacked| !unacked.is_released && unacked.seq & RETAINED_FLAG == 0);
        let unacked: Vec<u64> = unacked.map(|unacked| unacked.seq & !SHARED_FLAG).collect();
        if !unacked.is_empty() {
            self.deliveries.insert(seq, unacked);
        }
        self.version += 1;
    }

    fn remove(&mut self, seq: u64) {
        let Some(row) = self.rows.remove(&seq) else { return };
        self.by_key.remove(&row.key);
        let was_session =
            self.deadlines.remove(&(row.due_ms, seq)) || self.attached.remove(&(row.process, seq));
        self.version += u64::from(was_session);
        self.needs.remove(seq, &row.needs);
        self.deliveries.remove(&seq);
        for (filter, excludes_parent) in row.groups {
            self.members.remove(&(filter, excludes_parent, seq));
        }
    }

    /// Adds the sessions' unacknowledged messages below `end` to `needs`, so that they are kept even if their subscription has
    /// ended.
    pub(super) async fn pin_deliveries(
        &mut self,
        store: &Store,
        account: &str,
        end: u64,
    ) -> Result<(), Error> {
        for (owner, unacked) in &mut self.deliveries {
            let mut floors = HashMap::new();
            unacked.sort_unstable();
            let count = unacked.partition_point(|seq| *seq < end);
            for &seq in &unacked[..count] {
                match store
                    .streams
                    .reads()
                    .get_message_local(account, MESSAGES.name, &GetMessage::Seq(seq))
                    .await
                {
                    Ok(message) => {
                        floors.entry(message.subject.to_vec()).or_insert(seq);
                    }
                    Err(Error::NoMessageFound) => {}
                    Err(error) => return Err(error),
                }
                tokio::task::coop::consume_budget().await;
            }
            unacked.drain(..count);
            let needs: Vec<_> = floors
                .iter()
                .map(|(subject, seq)| {
                    RetentionNeed::new(subject.get(MESSAGES.prefix.len()..).unwrap_or_default(), *seq)
                })
                .collect();
            if let Some(row) = self.rows.get_mut(owner) {
                self.needs.insert(*owner, &needs);
                row.needs = [&row.needs[..], &needs[..]].concat().into();
            }
        }
        self.deliveries.retain(|_, unacked| !unacked.is_empty());
        Ok(())
    }

    pub(super) async fn purge_journals(&mut self, table: Table<'_>) -> Result<(), Error> {
        self.journals
            .purge(table, |seq| self.rows.contains_key(&seq))
            .await
    }

    pub(super) fn offline_count(&self) -> usize {
        self.deadlines.len()
    }

    /// Whether the row is an offline session that can have a backlog. A due one is excluded: rewriting its row while its will is
    /// being published would publish the will again.
    pub(super) fn has_limitable_backlog(&self, seq: u64, now_ms: u64) -> bool {
        self.rows
            .get(&seq)
            .is_some_and(|row| row.process == 0 && !row.needs.is_empty() && row.due_ms > now_ms)
    }

    pub(super) fn rows_from(&self, seq: u64) -> impl Iterator<Item = u64> {
        self.rows.range(seq..).map(|(seq, _)| *seq)
    }

    pub(super) fn due_sessions(&self, now_ms: u64) -> impl Iterator<Item = u64> {
        self.deadlines.range(..=(now_ms, u64::MAX)).map(|(_, seq)| *seq)
    }

    /// The offline sessions without an expiry whose clients left at or before the time `until_ms`.
    pub(super) fn unlimited_sessions(&self, until_ms: u64) -> impl Iterator<Item = u64> {
        let deadlines = (UNLIMITED_MS, 0)..=(UNLIMITED_MS.saturating_add(until_ms), u64::MAX);
        self.deadlines.range(deadlines).map(|(_, seq)| *seq)
    }

    /// The earliest time at which the client of a session without an expiry left.
    pub(super) fn oldest_unlimited_ms(&self) -> Option<u64> {
        let (due_ms, _) = self.deadlines.range((UNLIMITED_MS, 0)..).next()?;
        Some(due_ms - UNLIMITED_MS)
    }

    /// When the next will or expiry is due.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn has_sessions_attached_elsewhere(&self, process: u64) -> bool {
        let ends = self.attached.first().into_iter().chain(self.attached.last());
        ends.map(|(other, _)| *other).any(|other| other != process)
    }

    /// The sessions attached to processes that are not in `living`.
    pub(super) fn orphans(&self, living: &HashSet<u64>) -> Vec<u64> {
        let mut orphans = Vec::new();
        let mut from = (0, 0);
        while let Some(&(process, seq)) = self.attached.range(from..).next() {
            from = (process, u64::MAX);
            if !living.contains(&process) {
                orphans.extend(self.attached.range((process, seq)..from).map(|(_, seq)| *seq));
            }
        }
        orphans
    }

    /// Returns whether all members of a shared subscription exclude the parent topic (the `a` of `a/#`), or `None` if it has no
    /// members.
    pub(crate) fn members_exclude_parent(&self, filter: &str) -> Option<bool> {
        let (found, excludes_parent, _) = self
            .members
            .range((Box::<str>::from(filter), false, 0_u64)..)
            .next()?;
        (&**found == filter).then_some(*excludes_parent)
    }
}

/// Decodes a session's row. A session cannot have gone offline after its row was written, so a later time is from a clock that
/// was ahead. The row's timestamp is corrected in that case.
fn decode_session(row: &StoredMessage) -> Option<Record> {
    let mut record = Record::decode(&row.payload)?;
    if record.detached_ms > row.timestamp_ns.saturating_add(MAX_LEAD_NS) / 1_000_000 {
        record.detached_ms = row.timestamp_ns / 1_000_000;
    }
    Some(record)
}

fn due_ms(record: &Record) -> u64 {
    let after_s = record
        .will
        .as_ref()
        .map_or(record.expiry_s, |will| will.delay_s.min(record.expiry_s));
    match after_s {
        // Due immediately, even if the writer's clock is ahead.
        0 => 0,
        _ => record.detached_ms.saturating_add(u64::from(after_s) * 1_000),
    }
}

impl Store {
    /// The session whose row has this sequence, unless that was replaced or removed.
    pub(super) async fn session_at(
        &self,
        account: &str,
        seq: u64,
    ) -> Result<Option<(StoredMessage, Record)>, Error> {
        let table = self.table(account, &SESSIONS);
        let row = match self
            .streams
            .reads()
            .get_message_local(account, SESSIONS.name, &GetMessage::Seq(seq))
            .await
        {
            Ok(row) => Some(row),
            Err(Error::NoMessageFound) => None,
            // This node may have no replica.
            Err(_) => table
                .read(&Query {
                    from: seq,
                    limit: 1,
                    ..Query::default()
                })
                .await?
                .messages
                .pop(),
        };
        let Some(row) = row else { return Ok(None) };
        let row = journal::resolve(table, row).await?.filter(|row| row.seq == seq);
        Ok(row.and_then(|row| decode_session(&row).map(|record| (row, record))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subscription::Options;

    #[test]
    fn a_row_is_indexed_until_it_is_replaced_or_removed() {
        let options = Options {
            qos: QoS::AtLeastOnce,
            ..Options::default()
        };
        let session = |attached, cursor| Record {
            attached_process: attached,
            cursor,
            expiry_s: 2,
            subscriptions: vec![("a".into(), options), ("$share/g/b".into(), options)],
            ..Record::default()
        };
        let mut index = Index::default();
        index.insert(1, [1, 1], Some(session(7, 10)));
        assert!(index.orphans(&[7].into()).is_empty());
        assert_eq!(index.orphans(&[8].into()), [1]);
        index.insert(2, [1, 1], Some(session(0, 20)));
        assert!(index.orphans(&[8].into()).is_empty());
        assert_eq!(
            (index.due_sessions(1_999).next(), index.due_sessions(2_000).next()),
            (None, Some(2))
        );
        assert_eq!((index.offline_count(), index.needs.floor(b"a")), (1, 20));
        assert_eq!(
            (
                index.members_exclude_parent("$share/f/b"),
                index.members_exclude_parent("$share/g/b")
            ),
            (None, Some(false))
        );
        index.remove(2);
        assert_eq!((index.offline_count(), index.needs.lowest_floor()), (0, u64::MAX));
        assert!(index.members.is_empty() && index.by_key.is_empty());
    }

    #[test]
    fn heartbeats_do_not_change_the_version() {
        let mut index = Index::default();
        (1..4).for_each(|seq| index.insert(seq, [1, 1], None));
        assert_eq!((index.version, index.rows.len()), (0, 1));
    }
}
