//! Encoding of requests and responses between nodes. Each begins with a version.

mod request;
mod response;

use mainstem_record::{Reader, Truncated};

pub(crate) use self::request::PeerRequest;
pub(crate) use self::response::{PeerResponse, ResponseBody, decode_response, encode_response};
use crate::command::InvalidCommand;
use crate::config::InvalidConfig;
use crate::meta::InvalidMetadata;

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
    Outcome(#[from] InvalidCommand),
    #[error(transparent)]
    Metadata(#[from] InvalidMetadata),
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

fn check_version(bytes: &mut Reader<'_>) -> Result<(), Malformed> {
    match bytes.u8()? {
        VERSION => Ok(()),
        other => Err(Malformed::Version(other)),
    }
}

fn read_count(bytes: &mut Reader<'_>, max: u64) -> Result<u64, Malformed> {
    let count = bytes.varint()?;
    if count <= max {
        Ok(count)
    } else {
        Err(Malformed::Count)
    }
}

fn read_group(bytes: &mut Reader<'_>) -> Result<u32, Malformed> {
    u32::try_from(bytes.varint()?).map_err(|_| Malformed::Count)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use mainstem_record::Writer;

    use super::*;
    use crate::command::{Outcome, StreamId};
    use crate::error::Error;
    use crate::meta::{MetaChange, NodeRecord};
    use crate::peers::LeaderReport;
    use crate::peers::client_only::{CapturePage, CapturedSubjects};
    use crate::types::StreamInfo;

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![
            any::<u64>().prop_map(|seq| Outcome::Stored { seq }),
            any::<u64>().prop_map(|seq| Outcome::RollingUp { seq }),
            any::<Vec<u8>>().prop_map(|receipt| Outcome::Receipt(receipt.into())),
            any::<u64>().prop_map(|seq| Outcome::Duplicate { seq }),
            any::<u64>().prop_map(|seq| Outcome::Counted {
                seq,
                total: "-1".into()
            }),
            any::<u64>().prop_map(|removed| Outcome::Done { removed }),
            any::<u64>().prop_map(|removed| Outcome::Partial { removed }),
            any::<u64>().prop_map(|last| Outcome::Refused(Error::WrongLastSequence { last })),
            "[a-z ]{0,9}".prop_map(|text| Outcome::Refused(Error::StoreBroken(text.into()))),
        ]
    }

    proptest! {
        #[test]
        fn requests_round_trip(
            group: u32,
            term: u64,
            published: bool,
            commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..9),
            ids in proptest::collection::vec(any::<u64>().prop_map(StreamId), 0..9),
            body: Vec<u8>,
        ) {
            let mut end = 0;
            let ends = commands.iter().map(|command| { end += command.len() as u32; end }).collect();
            for request in [
                PeerRequest::Propose { group, term, published, commands: commands.concat(), ends },
                PeerRequest::ProposeMetadata(body.clone().into()),
                PeerRequest::Describe(ids.clone()),
                PeerRequest::Front(body.into()),
                PeerRequest::Leader { group },
                PeerRequest::PinLeadership { group },
                PeerRequest::IsMember { group },
                PeerRequest::LedGroups,
                PeerRequest::ConfirmBucket,
                PeerRequest::ConfirmStreams(ids),
                PeerRequest::ListCaptures { version: term, after: StreamId(term), limit: 9 },
                PeerRequest::Join(NodeRecord { id: 7, name: "n".into(), ..NodeRecord::default() }),
            ] {
                prop_assert_eq!(PeerRequest::decode(&request.encode()).unwrap(), request);
            }
        }

        #[test]
        fn responses_round_trip(outcomes in proptest::collection::vec(outcome(), 0..9)) {
            for answered in [
                PeerResponse::Done(outcomes),
                PeerResponse::Refused(Error::WrongLastMsgId { last: "x".into() }),
                PeerResponse::NotLeader,
                PeerResponse::Unknown,
            ] {
                let read = decode_response::<Vec<Outcome>>(&encode_response(&answered)).unwrap();
                prop_assert_eq!(read, answered);
            }
        }

        #[test]
        fn leader_reports_round_trip(
            group: u32,
            term: u64,
            is_settled: bool,
            voters in proptest::collection::btree_set(any::<u64>(), 0..6),
            learners in proptest::collection::btree_set(any::<u64>(), 0..6),
        ) {
            let led = vec![LeaderReport { group, term, voters, learners, is_settled }];
            let read = decode_response::<Vec<LeaderReport>>(&encode_response(&PeerResponse::Done(led.clone()))).unwrap();
            prop_assert_eq!(read, PeerResponse::Done(led));
        }

        #[test]
        fn capture_pages_round_trip(
            version: u64,
            streams in proptest::collection::vec((any::<u64>(), ".{0,9}", proptest::collection::vec(".{0,9}", 0..4)), 0..6),
        ) {
            let captured = |(id, account, subjects): (u64, String, Vec<String>)| CapturedSubjects {
                stream: StreamId(id),
                account: account.into(),
                subjects: subjects.into_iter().map(Into::into).collect(),
            };
            let captures = CapturePage { version, streams: streams.into_iter().map(captured).collect() };
            let read = decode_response::<CapturePage>(&encode_response(&PeerResponse::Done(captures.clone()))).unwrap();
            prop_assert_eq!(read, PeerResponse::Done(captures));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = PeerRequest::decode(&bytes.clone().into());
            let _ = decode_response::<Vec<Outcome>>(&bytes);
            let _ = decode_response::<Vec<(StreamId, StreamInfo)>>(&bytes);
            let _ = decode_response::<MetaChange>(&bytes);
            let _ = decode_response::<CapturePage>(&bytes);
        }
    }

    #[test]
    fn unknown_error_decodes_as_not_available() {
        let mut bytes = vec![VERSION, 1];
        bytes.put_bytes(br#""NeverHeardOf""#);
        let read = decode_response::<Vec<Outcome>>(&bytes).unwrap();
        assert_eq!(read, PeerResponse::Refused(Error::NotAvailable));
    }
}
