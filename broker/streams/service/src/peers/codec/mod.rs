//! Encoding of requests and responses between nodes. Each begins with a version.

mod answer;
mod question;

use mainstem_record::{Reader, Truncated};

pub(crate) use self::answer::{Answered, Body, decode_answered, encode_answered};
pub(crate) use self::question::Question;
use crate::config::InvalidConfig;
use crate::meta::Invalid;

const VERSION: u8 = 1;

/// Maximum streams per request or response.
const MAX_STREAMS: u64 = 4096;

/// Maximum commands per proposal. Generous, since each takes at least a byte and entries are small.
const MAX_COMMANDS: u64 = 1 << 20;

/// Error from decoding a request or response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("unknown version {0}")]
    Version(u8),
    #[error("unknown message type {0}")]
    Kind(u8),
    #[error("element count out of range")]
    Count,
    #[error("string is not valid UTF-8")]
    Text,
    #[error(transparent)]
    Names(#[from] Invalid),
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

fn version(bytes: &mut Reader<'_>) -> Result<(), Malformed> {
    match bytes.u8()? {
        VERSION => Ok(()),
        other => Err(Malformed::Version(other)),
    }
}

fn count(bytes: &mut Reader<'_>, most: u64) -> Result<u64, Malformed> {
    let count = bytes.varint()?;
    match count <= most {
        true => Ok(count),
        false => Err(Malformed::Count),
    }
}

fn group(bytes: &mut Reader<'_>) -> Result<u32, Malformed> {
    u32::try_from(bytes.varint()?).map_err(|_| Malformed::Count)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use mainstem_record::Writer;

    use super::*;
    use crate::command::{Outcome, StreamId};
    use crate::error::Error;
    use crate::meta::{Changed, NodeRecord};
    use crate::peers::Led;
    use crate::peers::guest::{Captured, Captures};
    use crate::types::StreamInfo;

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![
            any::<u64>().prop_map(|seq| Outcome::Stored { seq }),
            any::<u64>().prop_map(|seq| Outcome::Duplicate { seq }),
            any::<u64>().prop_map(|seq| Outcome::Counted {
                seq,
                total: "-1".into()
            }),
            any::<u64>().prop_map(|removed| Outcome::Done { removed }),
            any::<u64>().prop_map(|removed| Outcome::Partly { removed }),
            any::<u64>().prop_map(|last| Outcome::Refused(Error::WrongLastSequence { last })),
            "[a-z ]{0,9}".prop_map(|text| Outcome::Refused(Error::StoreBroken(text.into()))),
        ]
    }

    proptest! {
        #[test]
        fn questions_are_read_as_they_were_written(
            group: u32,
            term: u64,
            published: bool,
            commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..9),
            ids in proptest::collection::vec(any::<u64>().prop_map(StreamId), 0..9),
            body: Vec<u8>,
        ) {
            let mut end = 0;
            let ends = commands.iter().map(|command| { end += command.len() as u32; end }).collect();
            for question in [
                Question::Propose { group, term, published, commands: commands.concat(), ends },
                Question::Names(body.clone().into()),
                Question::Describe(ids.clone()),
                Question::Front(body.into()),
                Question::Leader { group },
                Question::Hold { group },
                Question::Counts { group },
                Question::Led,
                Question::Named(ids),
                Question::Captured { version: term, after: StreamId(term), most: 9 },
                Question::Join(NodeRecord { id: 7, name: "n".into(), ..NodeRecord::default() }),
            ] {
                prop_assert_eq!(Question::decode(&question.encode()).unwrap(), question);
            }
        }

        #[test]
        fn answers_are_read_as_they_were_written(outcomes in proptest::collection::vec(outcome(), 0..9)) {
            for answered in [
                Answered::Done(outcomes),
                Answered::Refused(Error::WrongLastMsgId { last: "x".into() }),
                Answered::NotLeader,
                Answered::Unknown,
            ] {
                let read = decode_answered::<Vec<Outcome>>(&encode_answered(&answered)).unwrap();
                prop_assert_eq!(read, answered);
            }
        }

        #[test]
        fn groups_are_read_as_they_were_written(
            group: u32,
            term: u64,
            is_settled: bool,
            voters in proptest::collection::btree_set(any::<u64>(), 0..6),
            learners in proptest::collection::btree_set(any::<u64>(), 0..6),
        ) {
            let led = vec![Led { group, term, voters, learners, is_settled }];
            let read = decode_answered::<Vec<Led>>(&encode_answered(&Answered::Done(led.clone()))).unwrap();
            prop_assert_eq!(read, Answered::Done(led));
        }

        #[test]
        fn captures_are_read_as_they_were_written(
            version: u64,
            streams in proptest::collection::vec((any::<u64>(), ".{0,9}", proptest::collection::vec(".{0,9}", 0..4)), 0..6),
        ) {
            let captured = |(id, account, subjects): (u64, String, Vec<String>)| Captured {
                stream: StreamId(id),
                account: account.into(),
                subjects: subjects.into_iter().map(Into::into).collect(),
            };
            let captures = Captures { version, streams: streams.into_iter().map(captured).collect() };
            let read = decode_answered::<Captures>(&encode_answered(&Answered::Done(captures.clone()))).unwrap();
            prop_assert_eq!(read, Answered::Done(captures));
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = Question::decode(&bytes.clone().into());
            let _ = decode_answered::<Vec<Outcome>>(&bytes);
            let _ = decode_answered::<Vec<(StreamId, StreamInfo)>>(&bytes);
            let _ = decode_answered::<Changed>(&bytes);
            let _ = decode_answered::<Captures>(&bytes);
        }
    }

    #[test]
    fn an_error_of_a_newer_version_is_an_error() {
        let mut bytes = vec![VERSION, 1];
        bytes.put_bytes(br#""NeverHeardOf""#);
        let read = decode_answered::<Vec<Outcome>>(&bytes).unwrap();
        assert_eq!(read, Answered::Refused(Error::NotAvailable));
    }
}
