//! The command in which the leader tells the replicas the last sequence that matches a wildcard filter.

use mainstem_record::{EntryReader, Reader, Record, Writer};

use super::{Decoded, InvalidCommand, LAST_MATCH, StreamId, put_header};
use crate::matching::is_literal;

/// A search result that spares replicas a scan when a publish in the same log entry expects the last sequence of `filter`. Such
/// hints come last in the entry, so the other commands keep their ordinals. A hint alone changes no state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastMatch {
    pub stream: StreamId,
    pub filter: Box<[u8]>,
    /// The stream's last sequence when the match was found.
    pub as_of_seq: u64,
    /// The last sequence that matched the filter as of `as_of_seq`; 0 if there was none.
    pub seq: u64,
}

impl LastMatch {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_header(out, LAST_MATCH, self.stream);
        out.put_bytes(&self.filter);
        out.put_varint(self.as_of_seq);
        out.put_varint(self.seq);
    }

    pub(super) fn decode(stream: StreamId, reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            stream,
            filter: reader.bytes()?.into(),
            as_of_seq: reader.varint()?,
            seq: reader.varint()?,
        })
    }

    /// Decodes a `LastMatch` command; `None` for any other command.
    #[inline]
    pub fn from_command(command: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(command.strip_prefix(&[LAST_MATCH])?);
        let stream = StreamId(reader.varint().ok()?);
        Self::decode(stream, &mut reader).ok()
    }
}

/// Returns the wildcard filter of the command at `ordinal`, if it is a publish that expects that filter's last sequence.
pub fn expected_wildcard<'a>(entry: &EntryReader<'a>, ordinal: usize) -> Option<&'a [u8]> {
    let publish = match Decoded::decode(entry.command(ordinal)?).ok()? {
        Decoded::Publish(_, publish) => publish,
        Decoded::Share(_, share) => share.resolve(ordinal, |at| entry.command(at)).ok()?,
        Decoded::Write(_, write) => write.publish,
        _ => return None,
    };
    let own_subject = match publish.record {
        Record::Native(native) => native.subject,
        Record::Batch(batch) => batch.subject,
        Record::Reference(_) => return None,
    };
    let conditions = publish.conditions;
    let subject = conditions.expected_subject.unwrap_or(own_subject);
    (conditions.expected_last_subject_seq.is_some() && !is_literal(subject)).then_some(subject)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::Command;

    proptest! {
        #[test]
        fn round_trips(stream: u64, filter: Vec<u8>, as_of_seq: u64, seq: u64) {
            let hint = LastMatch { stream: StreamId(stream), filter: filter.into(), as_of_seq, seq };
            let mut bytes = Vec::new();
            hint.encode(&mut bytes);
            prop_assert_eq!(LastMatch::from_command(&bytes), Some(hint.clone()));
            prop_assert_eq!(Command::decode(&bytes), Ok(Command::LastMatch(hint)));
        }
    }
}
