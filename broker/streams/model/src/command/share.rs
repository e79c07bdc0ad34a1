//! Storing one message in several streams of a group while writing it only once. Format 2.
//!
//! The first stream gets a publish. Each further stream gets a *share*: a command with its own subject and a backward offset to
//! that publish. They must stay in one entry, so code that separates them first [expands each share](unshared) into a full
//! publish.

use std::borrow::Cow;

use mainstem_record::{Native, Reader, Record, Writer};

use super::{CONDITIONAL_SHARE, Conditions, InvalidCommand, PUBLISH, Publish, SHARE, StreamId, put_header};

/// A reference to the message of an earlier publish in the same entry, with a different subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share<'a> {
    /// Number of commands back to the publish.
    pub distance: usize,
    pub subject: &'a [u8],
    /// The share's own encoded [`Conditions`]. Empty before format version 4.
    pub conditions: &'a [u8],
}

#[inline]
pub fn is_share(command: &[u8]) -> bool {
    matches!(command, [SHARE | CONDITIONAL_SHARE, ..])
}

impl<'a> Share<'a> {
    #[inline]
    pub fn encode(&self, stream: StreamId, out: &mut Vec<u8>) {
        if self.conditions.is_empty() {
            put_header(out, SHARE, stream);
        } else {
            put_header(out, CONDITIONAL_SHARE, stream);
            out.put_bytes(self.conditions);
        }
        out.put_varint(self.distance as u64);
        out.extend_from_slice(self.subject);
    }

    pub(super) fn decode(command: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(command);
        let kind = reader.u8()?;
        let stream = StreamId(reader.varint()?);
        let conditions = if kind == SHARE { &[][..] } else { reader.bytes()? };
        let distance = reader.varint()?.try_into().map_err(|_| InvalidCommand::Value)?;
        let subject = reader.rest();
        Ok((
            stream,
            Self {
                distance,
                subject,
                conditions,
            },
        ))
    }

    /// Decodes a share; `None` for any other command.
    #[inline]
    pub fn from_command(command: &'a [u8]) -> Option<(StreamId, Self)> {
        is_share(command).then(|| Self::decode(command).ok())?
    }

    /// Resolves the share at position `ordinal` into a full publish. `command` looks up a command by position.
    pub fn resolve(
        &self,
        ordinal: usize,
        command: impl FnOnce(usize) -> Option<&'a [u8]>,
    ) -> Result<Publish<'a>, InvalidCommand> {
        let first = ordinal.checked_sub(self.distance).and_then(command);
        let body = first.and_then(|first| first.strip_prefix(&[PUBLISH]));
        let (_, first) = Publish::decode(body.ok_or(InvalidCommand::Value)?)?;
        let Record::Native(native) = first.record else {
            return Err(InvalidCommand::Value);
        };
        Ok(Publish {
            conditions: match self.conditions {
                [] => Conditions::default(),
                encoded => Conditions::decode(&mut Reader::new(encoded))?,
            },
            record: Record::Native(Native {
                subject: self.subject,
                ..native
            }),
        })
    }
}

/// Returns command `ordinal` in self-contained form, with a share expanded into a publish. `None` if the command or its publish
/// is missing.
pub fn unshared<'a>(ordinal: usize, command: impl Fn(usize) -> Option<&'a [u8]>) -> Option<Cow<'a, [u8]>> {
    let own = command(ordinal)?;
    let Some((stream, share)) = Share::from_command(own) else {
        return Some(own.into());
    };
    let mut expanded = Vec::new();
    share
        .resolve(ordinal, command)
        .ok()?
        .encode(stream, &mut expanded);
    Some(expanded.into())
}

/// Returns command `ordinal` of the concatenated `commands`, whose end offsets are `ends`.
#[inline]
pub fn nth<'a>(commands: &'a [u8], ends: &[u32], ordinal: usize) -> Option<&'a [u8]> {
    let end = *ends.get(ordinal)?;
    let start = ordinal.checked_sub(1).map_or(0, |previous| ends[previous]);
    commands.get(start as usize..end as usize)
}

/// Concatenates the commands at `ordinals`, and returns them with their end offsets. If shares are separated from their publish,
/// the first becomes a full publish and the rest refer to it.
pub fn select<'a>(
    ordinals: impl IntoIterator<Item = usize>,
    command: impl Fn(usize) -> Option<&'a [u8]>,
) -> (Vec<u8>, Vec<u32>) {
    let mut commands = Vec::new();
    let mut ends = Vec::new();
    // Old and new position of the last message that was written in full.
    let mut written = None;
    for ordinal in ordinals {
        let share = command(ordinal).and_then(Share::from_command);
        let first = ordinal.saturating_sub(share.map_or(0, |(_, share)| share.distance));
        match (share, written) {
            (Some((stream, share)), Some((previous, new_position))) if previous == first => {
                let distance = ends.len() - new_position;
                Share { distance, ..share }.encode(stream, &mut commands);
            }
            _ => {
                written = Some((first, ends.len()));
                commands.extend_from_slice(&unshared(ordinal, &command).unwrap_or_default());
            }
        }
        ends.push(commands.len() as u32);
    }
    (commands, ends)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn selected_commands_resolve_to_the_same_publishes(steps: Vec<(bool, bool, Option<u64>)>) {
            let mut commands = Vec::new();
            let mut ends = Vec::new();
            let mut wanted = Vec::new();
            let mut first = 0;
            for (ordinal, (shares, is_wanted, seq)) in steps.into_iter().enumerate() {
                first = if shares { first } else { ordinal };
                let stream = StreamId(ordinal as u64);
                let subject = &[ordinal as u8];
                let payload = &[first as u8; 9];
                let record = Record::Native(Native { subject, payload, ..Native::default() });
                let mut expanded = Vec::new();
                let at = |seq| crate::command::SourceSeq { seq, stored_ns: !seq };
                let link = seq.map(|seq| crate::command::ForwardingLink { source: stream, previous: at(seq / 2), seq: at(seq) });
                let conditions = Conditions { link, ..Conditions::default() };
                let mut encoded = Vec::new();
                if link.is_some() {
                    conditions.encode(&mut encoded);
                }
                Publish { conditions, record }.encode(stream, &mut expanded);
                match ordinal - first {
                    0 => commands.extend_from_slice(&expanded),
                    distance => Share { distance, subject, conditions: &encoded }.encode(stream, &mut commands),
                }
                ends.push(commands.len() as u32);
                wanted.extend(is_wanted.then_some((ordinal, expanded)));
            }
            let (some, ends) = select(wanted.iter().map(|(ordinal, _)| *ordinal), |at| nth(&commands, &ends, at));
            prop_assert!(some.len() <= commands.len());
            for (ordinal, (_, expanded)) in wanted.iter().enumerate() {
                prop_assert_eq!(unshared(ordinal, |at| nth(&some, &ends, at)), Some(expanded.into()));
            }
        }
    }
}
