//! Counter streams. Format 5.
//!
//! A message exists only in the log, so the leader writes each total into the entry before it proposes it, together with the
//! [`Basis`] of that total. Apply refuses a total whose basis is not its subject's last message, as after a purge or a duplicate,
//! and the leader computes it again.

mod integer;
mod value;

use std::collections::hash_map::Entry;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use mainstem_record::{EntryBuilder, EntryReader, Native, Record};

use self::value::Value;
pub(crate) use self::value::parse_total;
use crate::command::{Conditions, Decoded, Publish, Share, StreamId, publish_target};
use crate::config::MAX_SEQ;
use crate::error::{CounterRefusal, Error};
use crate::machine::GroupMachine;

/// The error with which apply refuses a counter total that was computed from an outdated previous value. The leader then
/// recomputes it.
pub const STALE_TOTAL_ERROR: Error = Error::NotAvailable;

/// Once totals have added this much to an entry, further increments are left for the next one.
const MAX_GROWTH_BYTES: usize = 16 << 20;

/// The previous message from which a total was computed. Encoded in `expected_last_subject_seq`, which increments cannot
/// otherwise use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// A stored message, or 0 for none.
    Seq(u64),
    /// An earlier command of the same entry.
    Ordinal(u32),
    /// The increment was invalid, so there is no total. Apply must still see the message, to abort its atomic batch or record it
    /// as the last one forwarded from its source.
    Invalid(CounterRefusal),
}

impl Basis {
    fn encode(self) -> u64 {
        match self {
            Self::Seq(seq) => seq,
            Self::Ordinal(ordinal) => MAX_SEQ + 1 + u64::from(ordinal),
            Self::Invalid(refusal) => u64::MAX - refusal as u64,
        }
    }

    pub(crate) fn decode(number: u64) -> Option<Self> {
        use CounterRefusal::{Broken, Invalid, Missing, Payload};
        match number.checked_sub(MAX_SEQ + 1).map(u32::try_from) {
            None => Some(Self::Seq(number)),
            Some(Ok(ordinal)) => Some(Self::Ordinal(ordinal)),
            Some(Err(_)) => [Missing, Payload, Invalid, Broken]
                .into_iter()
                .map(Self::Invalid)
                .find(|basis| basis.encode() == number),
        }
    }
}

fn without_expectations<'a>(conditions: &Conditions<'a>) -> Conditions<'a> {
    Conditions {
        msg_id: conditions.msg_id,
        link: conditions.link,
        ..Conditions::default()
    }
}

/// The counter streams that an entry publishes to.
#[inline]
pub fn counter_streams_in(machine: &GroupMachine, entry: &[u8]) -> HashSet<StreamId> {
    machine.with(|view| match EntryReader::new(entry) {
        Ok(entry) if view.may_have_counters() => (0..entry.count())
            .filter_map(|ordinal| publish_target(entry.command(ordinal)?))
            .filter(|stream| view.is_counter(*stream))
            .collect(),
        _ => HashSet::default(),
    })
}

/// A log entry in which increments are replaced by totals. Its commands keep their ordinals.
pub struct ResolvedEntry {
    pub entry: Bytes,
    /// The totals to report to publishers, by ordinal.
    pub totals: HashMap<usize, Box<str>>,
}

/// Replaces the entry's increments with totals. May block on disk reads.
pub fn resolve(machine: &GroupMachine, data: &[u8]) -> Result<ResolvedEntry, Error> {
    let streams = counter_streams_in(machine, data);
    let entry = EntryReader::new(data).map_err(|_| Error::BadRequest)?;
    let mut resolver = Resolver {
        machine,
        out: EntryBuilder::new(entry.timestamp_ns()).stepped(entry.is_stepped()),
        max_bytes: data.len() + MAX_GROWTH_BYTES,
        values: HashMap::default(),
        ids: HashSet::default(),
        totals: HashMap::default(),
    };
    // Ordinal of the unmodified publish that later `Share` commands for the same message can refer to.
    let mut original = None;
    for ordinal in 0..entry.count() {
        let command = entry.command(ordinal).unwrap_or_default();
        match Decoded::decode(command) {
            Ok(Decoded::Publish(stream, publish)) if streams.contains(&stream) => {
                original = None;
                resolver.push(stream, &publish);
            }
            Ok(Decoded::Share(stream, share)) => {
                let publish = share
                    .resolve(ordinal, |at| entry.command(at))
                    .map_err(|_| Error::BadRequest)?;
                if streams.contains(&stream) {
                    resolver.push(stream, &publish);
                } else if let Some(original) = original {
                    let distance = ordinal - original;
                    resolver
                        .out
                        .push_with(|out| Share { distance, ..share }.encode(stream, out));
                } else {
                    original = Some(ordinal);
                    resolver.out.push_with(|out| publish.encode(stream, out));
                }
            }
            _ => {
                original = Some(ordinal);
                resolver.out.push(command);
            }
        }
    }
    Ok(ResolvedEntry {
        entry: resolver.out.finish(),
        totals: resolver.totals,
    })
}

/// The basis and value of a subject's last message. The value is `None` if that message is not a valid counter.
type LastValue = (Basis, Option<Value>);

struct Resolver<'a> {
    machine: &'a GroupMachine,
    out: EntryBuilder,
    max_bytes: usize,
    values: HashMap<(StreamId, &'a [u8]), LastValue>,
    ids: HashSet<(StreamId, &'a [u8])>,
    totals: HashMap<usize, Box<str>>,
}

impl<'a> Resolver<'a> {
    fn push(&mut self, stream: StreamId, publish: &Publish<'a>) {
        let ordinal = self.out.count();
        let is_full = self.out.entry_bytes() > self.max_bytes;
        let mut write = |basis: Option<Basis>, native: Native<'_>| {
            let conditions = Conditions {
                expected_last_subject_seq: basis.map(Basis::encode),
                ..without_expectations(&publish.conditions)
            };
            let record = Record::Native(native);
            self.out
                .push_with(|out| Publish { conditions, record }.encode(stream, out));
        };
        let Record::Native(native) = publish.record else {
            return write(Some(Basis::Invalid(CounterRefusal::Missing)), Native::default());
        };
        let empty = Native {
            subject: native.subject,
            ..Native::default()
        };
        let last = match self.values.entry((stream, native.subject)) {
            _ if is_full => None,
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(unknown) => {
                load_last_value(self.machine, stream, native.subject).map(|last| unknown.insert(last))
            }
        };
        let Some(last) = last else {
            return write(None, empty);
        };
        let value = last.1.clone().ok_or(CounterRefusal::Broken);
        let (value, headers) =
            match value.and_then(|value| value.apply_increment(&native, &publish.conditions)) {
                Ok(next) => next,
                Err(refusal) => return write(Some(Basis::Invalid(refusal)), empty),
            };
        let basis = last.0;
        let total = value.total.to_string();
        let id = publish.conditions.msg_id;
        let payload = format!(r#"{{"val":"{total}"}}"#);
        if id.is_empty() || self.ids.insert((stream, id)) {
            *last = (Basis::Ordinal(ordinal as u32), Some(value));
        }
        if publish.conditions.link.is_none() {
            self.totals.insert(ordinal, total.into());
        }
        write(
            Some(basis),
            Native {
                headers: &headers,
                payload: payload.as_bytes(),
                ..native
            },
        );
    }
}

/// Loads a subject's last message. `None` if it cannot be read now.
fn load_last_value(machine: &GroupMachine, stream: StreamId, subject: &[u8]) -> Option<LastValue> {
    let Some(position) = machine
        .lookup(|view| view.last_of_subject(stream, subject))
        .ok()?
    else {
        return Some((Basis::Seq(0), Some(Value::default())));
    };
    let message = machine
        .load(&position)
        .inspect_err(|error| tracing::warn!(%error, "cannot read a counter"))
        .ok()?;
    Some((
        Basis::Seq(position.seq),
        Value::read(&message.headers, &message.payload),
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Basis, CounterRefusal, MAX_SEQ};

    proptest! {
        #[test]
        fn a_basis_round_trips(seq in 0..=MAX_SEQ, ordinal: u32) {
            let invalid = [CounterRefusal::Missing, CounterRefusal::Broken].map(Basis::Invalid);
            for basis in [Basis::Seq(seq), Basis::Ordinal(ordinal)].into_iter().chain(invalid) {
                prop_assert_eq!(Basis::decode(basis.encode()), Some(basis));
            }
        }
    }
}
