//! Incremental storage of a connected session's subscriptions, if they are many.
//!
//! The session's row becomes a *head*: the record without subscriptions, their latest changes, and a link to a chain of
//! immutable *segments* with the earlier changes. Writing that row remains the only commit point. A segment repeats what a
//! committed row holds and is linked only once it is committed too, so a crash or takeover in between loses nothing.
//!
//! Readers get a complete record from [`get`] or [`resolve`]. Only the connection writes heads; any other write ends the
//! journal.

use std::collections::{BTreeMap, HashMap, HashSet};

use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::table::{Query, Table};
use mainstem_streams::{Error, StoredMessage};
use wire_mqtt::QoS;

use crate::record::{Record, read_number, read_text};
use crate::store::{SESSIONS, session_subject};
use crate::subscription::Options;

/// Subject prefix of segments. The journal's ID, the previous segment's sequence and the session's token follow.
const PREFIX: &str = "$MQTT.sess.journal.";
/// The first byte of a row identifies its type. A complete record starts with 1.
const HEAD: u8 = 2;
const SEGMENT: u8 = 3;
/// A journal starts when the subscriptions reach this size.
const JOURNAL_THRESHOLD_BYTES: usize = 4 << 10;
/// The head's changes move to a segment when they reach this size.
const SEGMENT_BYTES: usize = 1 << 10;
/// Approximate size of a change without its filter.
const CHANGE_BYTES: usize = 4;

/// A filter and its options; `None` if it was unsubscribed.
type Change = (Box<str>, Option<Options>);

#[derive(Clone, Copy, Default)]
struct SegmentLink {
    /// The journal's ID: the sequence of the complete record that its first segment repeats.
    id: u64,
    /// The sequence of a segment, or 0 if there is none.
    seq: u64,
}

/// A journal row: either the head (the session's own row) or a segment of older subscription changes.
struct Entry<'a> {
    link: SegmentLink,
    changes: Vec<Change>,
    /// The encoded session record without its subscriptions. Empty in a segment.
    record: &'a [u8],
}

impl<'a> Entry<'a> {
    fn encode(&self, kind: u8) -> Vec<u8> {
        let mut out = vec![kind];
        out.put_varint(self.link.id);
        out.put_varint(self.link.seq);
        out.put_varint(self.changes.len() as u64);
        for (filter, options) in &self.changes {
            out.put_bytes(filter.as_bytes());
            out.put_u8(u8::from(options.is_some()));
            if let Some(options) = options {
                out.put_u8(options.to_bits());
                out.put_varint(u64::from(options.subscription_id));
            }
        }
        out.put_bytes(self.record);
        out
    }

    fn decode(kind: u8, bytes: &'a [u8]) -> Option<Self> {
        Self::read(&mut Reader::new(bytes.strip_prefix(&[kind])?)).ok()
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Truncated> {
        let link = SegmentLink {
            id: reader.varint()?,
            seq: reader.varint()?,
        };
        let mut changes = Vec::new();
        for _ in 0..reader.varint()? {
            let filter = read_text(reader)?;
            let options = match reader.u8()? {
                0 => None,
                _ => Some(Options::from_bits(reader.u8()?, read_number(reader)?)),
            };
            changes.push((filter, options));
        }
        Ok(Self {
            link,
            changes,
            record: reader.bytes()?,
        })
    }
}

/// The writing connection's journal state. Dropping it is safe: the next row is then a complete record.
#[derive(Default)]
pub struct Journal {
    last: SegmentLink,
    /// The size of all segments.
    bytes: usize,
    /// Filters that have changed since the last segment, including a pending one.
    changed: HashSet<Box<str>>,
    /// The segment to write after the row in flight.
    pending: Option<Vec<Change>>,
    is_writing: bool,
}

impl Journal {
    #[inline]
    pub fn mark_changed(&mut self, filter: &str) {
        self.changed.insert(filter.into());
    }

    /// The subject and payload of the segment that must precede the next row. `row_seq` is that of the committed row.
    pub fn take_segment(&mut self, client_id: &str, row_seq: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        let changes = self.pending.take()?;
        if self.last.seq == 0 {
            self.last.id = row_seq;
        }
        let mut subject = format!("{PREFIX}{}.{}.", self.last.id, self.last.seq).into_bytes();
        subject.extend_from_slice(&session_subject(client_id)[SESSIONS.prefix.len()..]);
        let payload = Entry {
            link: self.last,
            changes,
            record: &[],
        }
        .encode(SEGMENT);
        self.bytes += payload.len();
        self.is_writing = true;
        Some((subject, payload))
    }
}

/// Handles the outcome of the write in flight. Returns false if that write was not a segment.
pub fn on_written(slot: &mut Option<Box<Journal>>, result: &Result<u64, Error>) -> bool {
    let Some(journal) = slot.as_mut().filter(|journal| journal.is_writing) else {
        return false;
    };
    match result {
        Ok(seq) => (journal.last.seq, journal.is_writing) = (*seq, false),
        Err(_) => *slot = None,
    }
    true
}

/// The parts of a connected client that its journal records.
pub struct Subscriber<'a> {
    pub subscriptions: &'a HashMap<Box<str>, Options, foldhash::fast::RandomState>,
    /// The size of `subscriptions`, which bounds that of the journal.
    pub filter_cost: usize,
    pub expiry_s: u32,
}

/// Encodes the next row of a connected session. `record` must not contain the subscriptions yet.
pub fn encode_row(slot: &mut Option<Box<Journal>>, client: &Subscriber<'_>, mut record: Record) -> Vec<u8> {
    let is_stored = |options: &Options| client.expiry_s > 0 || options.qos != QoS::AtMostOnce;
    // Restart the journal once most of it is obsolete. That bounds its size at a constant amortized cost.
    slot.take_if(|journal| journal.bytes > 2 * client.filter_cost);
    let Some(journal) = slot else {
        let stored = client
            .subscriptions
            .iter()
            .filter(|(_, options)| is_stored(options));
        record.subscriptions = stored
            .map(|(filter, options)| (filter.clone(), *options))
            .collect();
        let row = record.encode();
        if estimated_bytes(&record.subscriptions) >= JOURNAL_THRESHOLD_BYTES {
            let changes = record
                .subscriptions
                .into_iter()
                .map(|(filter, options)| (filter, Some(options)));
            *slot = Some(Box::new(Journal {
                pending: Some(changes.collect()),
                ..Journal::default()
            }));
        }
        return row;
    };
    let changes = journal.changed.iter().map(|filter| {
        (
            filter.clone(),
            client.subscriptions.get(filter).copied().filter(is_stored),
        )
    });
    let head = Entry {
        link: journal.last,
        changes: changes.collect(),
        record: &record.encode(),
    };
    let row = head.encode(HEAD);
    if estimated_bytes(&head.changes) >= SEGMENT_BYTES {
        (journal.pending, journal.changed) = (Some(head.changes), HashSet::new());
    }
    row
}

fn estimated_bytes<T>(filters: &[(Box<str>, T)]) -> usize {
    filters
        .iter()
        .map(|(filter, _)| filter.len() + CHANGE_BYTES)
        .sum()
}

/// A session's current row, with a complete record.
pub async fn get(sessions: Table<'_>, subject: &str) -> Result<Option<StoredMessage>, Error> {
    match sessions.get(subject).await? {
        Some(row) => resolve(sessions, row).await,
        None => Ok(None),
    }
}

/// Converts a journal head to a complete session record by applying its segments, and leaves other rows unchanged. If the
/// journal has ended meanwhile, returns the session's current row.
pub(crate) async fn resolve(
    sessions: Table<'_>,
    mut row: StoredMessage,
) -> Result<Option<StoredMessage>, Error> {
    while let Some(head) = Entry::decode(HEAD, &row.payload)
        && let Some(mut record) = Record::decode(head.record)
    {
        let mut changes = BTreeMap::from_iter(head.changes);
        if !Box::pin(read_chain(sessions, head.link, &mut changes)).await? {
            let subject = String::from_utf8_lossy(&row.subject).into_owned();
            let Some(current) = Box::pin(sessions.get(&subject)).await? else {
                return Ok(None);
            };
            if Entry::decode(HEAD, &current.payload).is_none_or(|current| current.link.id != head.link.id) {
                row = current;
                continue;
            }
            tracing::warn!(
                subject,
                "some subscriptions of an MQTT session were deleted from {}",
                SESSIONS.name
            );
        }
        record.subscriptions = active_subscriptions(changes);
        row.payload = record.encode().into();
    }
    Ok(Some(row))
}

/// Follows the chain of segments from `link`, and adds their subscription changes for filters that `changes` lacks. Returns
/// false if a segment is missing.
async fn read_chain(
    sessions: Table<'_>,
    mut link: SegmentLink,
    changes: &mut BTreeMap<Box<str>, Option<Options>>,
) -> Result<bool, Error> {
    let mut is_fresh = false;
    while link.seq != 0 {
        let page = sessions
            .read(&Query {
                from: link.seq,
                limit: 1,
                is_fresh,
                ..Query::default()
            })
            .await?;
        let row = page.messages.first().filter(|row| row.seq == link.seq);
        match row.and_then(|row| Entry::decode(SEGMENT, &row.payload)) {
            Some(segment) if segment.link.id == link.id && segment.link.seq < link.seq => {
                for (filter, options) in segment.changes {
                    changes.entry(filter).or_insert(options);
                }
                (link, is_fresh) = (segment.link, false);
            }
            _ if is_fresh => return Ok(false),
            // The head may have come from a replica that is further ahead, so retry with a fresh read.
            _ => is_fresh = true,
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(true)
}

fn active_subscriptions(changes: impl IntoIterator<Item = Change>) -> Vec<(Box<str>, Options)> {
    changes
        .into_iter()
        .filter_map(|(filter, options)| Some((filter, options?)))
        .collect()
}

/// The subscriptions that a row itself holds, for readers that follow all rows.
pub(crate) fn subscriptions_in(payload: &[u8]) -> Vec<(Box<str>, Options)> {
    match Entry::decode(HEAD, payload).or_else(|| Entry::decode(SEGMENT, payload)) {
        Some(entry) => active_subscriptions(entry.changes),
        None => Record::decode(payload).unwrap_or_default().subscriptions,
    }
}

/// The subject of the session to which a row belongs.
pub(crate) fn session_of(row: &StoredMessage) -> String {
    let subject = String::from_utf8_lossy(&row.subject);
    match subject
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.rsplit_once('.'))
    {
        Some((_, token)) => format!("{}{token}", SESSIONS.prefix),
        None => subject.into_owned(),
    }
}

/// Garbage collector that finds the journals no session uses any more. It must be given all session rows in order.
#[derive(Default)]
pub(crate) struct Collector {
    journals: HashMap<u64, TrackedJournal>,
}

struct TrackedJournal {
    session: String,
    /// The session's last row that is known to use the journal.
    row_seq: u64,
    segment_seq: u64,
}

impl Collector {
    pub(crate) fn add(&mut self, row: &StoredMessage) {
        if let Some(segment) = Entry::decode(SEGMENT, &row.payload) {
            self.journals
                .entry(segment.link.id)
                .or_insert_with(|| TrackedJournal {
                    session: session_of(row),
                    row_seq: segment.link.id,
                    segment_seq: 0,
                })
                .segment_seq = row.seq;
        } else if let Some(head) = Entry::decode(HEAD, &row.payload)
            && let Some(journal) = self.journals.get_mut(&head.link.id)
        {
            journal.row_seq = row.seq;
        }
    }

    /// Forgets the journals that were removed, possibly by another node.
    pub(crate) fn forget_removed(&mut self, has_row: impl Fn(u64) -> bool) {
        self.journals.retain(|_, journal| has_row(journal.segment_seq));
    }

    /// Deletes the segments of ended journals. A journal is linked by every row from its start to its end, so one that the
    /// current row does not use is never used again.
    pub(crate) async fn purge(
        &mut self,
        sessions: Table<'_>,
        has_row: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let unlinked: Vec<_> = self
            .journals
            .iter()
            .filter(|(_, journal)| !has_row(journal.row_seq))
            .map(|(id, journal)| (*id, journal.session.clone()))
            .collect();
        for (id, session) in unlinked {
            let uses_it = |row: StoredMessage| {
                row.seq == id || Entry::decode(HEAD, &row.payload).is_some_and(|head| head.link.id == id)
            };
            if !sessions.get(&session).await?.is_some_and(uses_it) {
                sessions.purge(&format!("{PREFIX}{id}.>")).await?;
                self.journals.remove(&id);
            }
        }
        Ok(())
    }
}
