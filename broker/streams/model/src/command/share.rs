//! One message for several streams of a group, written once. Level 2.
//!
//! The first stream gets it by a publish. Each other one gets a *share*: a command that has a subject of its own, and says how many
//! commands before it that publish stands. They stay in one entry. Who has to part them [makes each whole](unshared) first.

use std::borrow::Cow;

use mainstem_record::{Native, Reader, Record, Writer};

use super::{CONDITIONAL_SHARE, Conditions, InvalidCommand, PUBLISH, Publish, SHARE, StreamId, begin};

/// The message of another command, under another subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share<'a> {
    /// Commands from that one to this one.
    pub distance: usize,
    pub subject: &'a [u8],
    /// Its own [`Conditions`], encoded. Empty before format 4.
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
            begin(out, SHARE, stream);
        } else {
            begin(out, CONDITIONAL_SHARE, stream);
            out.put_bytes(self.conditions);
        }
        out.put_varint(self.distance as u64);
        out.extend_from_slice(self.subject);
    }

    pub(super) fn decode(command: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(command);
        let (kind, stream) = (reader.u8()?, StreamId(reader.varint()?));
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

    /// `None`: the command is no share.
    #[inline]
    pub fn of(command: &'a [u8]) -> Option<(StreamId, Self)> {
        is_share(command).then(|| Self::decode(command).ok())?
    }

    /// What it stands for, where it is number `ordinal` of these commands.
    pub fn publish(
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

/// One of some commands, so that it needs none of the others; `None`: there is none, or it names none.
pub fn unshared<'a>(ordinal: usize, command: impl Fn(usize) -> Option<&'a [u8]>) -> Option<Cow<'a, [u8]>> {
    let own = command(ordinal)?;
    let Some((stream, share)) = Share::of(own) else {
        return Some(own.into());
    };
    let mut whole = Vec::new();
    share.publish(ordinal, command).ok()?.encode(stream, &mut whole);
    Some(whole.into())
}

/// One of some commands that stand one after the other.
#[inline]
pub fn nth<'a>(commands: &'a [u8], ends: &[u32], ordinal: usize) -> Option<&'a [u8]> {
    let end = *ends.get(ordinal)?;
    let start = ordinal.checked_sub(1).map_or(0, |before| ends[before]);
    commands.get(start as usize..end as usize)
}

/// Some of these commands, and where each ends. Shares whose publish is left out or moves away from them get the next best one:
/// the first of them is made whole.
pub fn select<'a>(
    ordinals: impl IntoIterator<Item = usize>,
    command: impl Fn(usize) -> Option<&'a [u8]>,
) -> (Vec<u8>, Vec<u32>) {
    let (mut commands, mut ends) = (Vec::new(), Vec::new());
    // Where the message that was written last stood, and stands now.
    let mut written = None;
    for ordinal in ordinals {
        let share = command(ordinal).and_then(Share::of);
        let first = ordinal.saturating_sub(share.map_or(0, |(_, share)| share.distance));
        match (share, written) {
            (Some((stream, share)), Some((before, now))) if before == first => {
                let distance = ends.len() - now;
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
        fn any_selection_says_what_its_commands_said(steps: Vec<(bool, bool, Option<u64>)>) {
            let (mut commands, mut ends, mut wanted, mut first) = (Vec::new(), Vec::new(), Vec::new(), 0);
            for (ordinal, (shares, is_wanted, seq)) in steps.into_iter().enumerate() {
                first = if shares { first } else { ordinal };
                let (stream, subject, payload) = (StreamId(ordinal as u64), &[ordinal as u8], &[first as u8; 9]);
                let record = Record::Native(Native { subject, payload, ..Native::default() });
                let mut whole = Vec::new();
                let at = |seq| crate::command::SourceSeq { seq, stored_ns: !seq };
                let link = seq.map(|seq| crate::command::Link { source: stream, previous: at(seq / 2), seq: at(seq) });
                let (conditions, mut encoded) = (Conditions { link, ..Conditions::default() }, Vec::new());
                if link.is_some() {
                    conditions.encode(&mut encoded);
                }
                Publish { conditions, record }.encode(stream, &mut whole);
                match ordinal - first {
                    0 => commands.extend_from_slice(&whole),
                    distance => Share { distance, subject, conditions: &encoded }.encode(stream, &mut commands),
                }
                ends.push(commands.len() as u32);
                wanted.extend(is_wanted.then_some((ordinal, whole)));
            }
            let (some, ends) = select(wanted.iter().map(|(ordinal, _)| *ordinal), |at| nth(&commands, &ends, at));
            prop_assert!(some.len() <= commands.len());
            for (ordinal, (_, whole)) in wanted.iter().enumerate() {
                prop_assert_eq!(unshared(ordinal, |at| nth(&some, &ends, at)), Some(whole.into()));
            }
        }
    }
}
