//! Responses to peer requests, and their encoding.

use std::collections::BTreeSet;

use bytes::Bytes;
use mainstem_record::{Reader, Writer};
use mainstem_streams_state::outcomes::{self, get_error, put_error};

use super::{MAX_COMMANDS, MAX_STREAMS, Malformed, VERSION, check_version, read_count, read_group};
use crate::command::{Outcome, StreamId};
use crate::config::{MAX_SUBJECTS, StreamConfig};
use crate::error::Error;
use crate::meta::MetaChange;
use crate::peers::LeaderReport;
use crate::peers::client_only::{CapturePage, CapturedSubjects};
use crate::types::{StreamInfo, StreamSummary};

/// Maximum groups per response. `MAX_NODES` limits the members of each.
const MAX_GROUPS: u64 = 1 << 16;
const MAX_NODES: u64 = 1024;

/// The outcome of a request to another node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerResponse<T> {
    Done(T),
    /// The request was refused and had no effect.
    Refused(Error),
    /// The request had no effect, because the node does not lead the group or could not be reached.
    NotLeader,
    /// The request may or may not take effect.
    Unknown,
}

/// A type that can be the body of a successful response.
pub(crate) trait ResponseBody: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed>;
}

pub(crate) fn encode_response<T: ResponseBody>(response: &PeerResponse<T>) -> Bytes {
    let mut out = vec![VERSION];
    match response {
        PeerResponse::Done(body) => {
            out.put_u8(0);
            body.write(&mut out);
        }
        PeerResponse::Refused(error) => {
            out.put_u8(1);
            put_error(&mut out, error);
        }
        PeerResponse::NotLeader => out.put_u8(2),
        PeerResponse::Unknown => out.put_u8(3),
    }
    out.into()
}

pub(crate) fn decode_response<T: ResponseBody>(bytes: &[u8]) -> Result<PeerResponse<T>, Malformed> {
    let mut bytes = Reader::new(bytes);
    check_version(&mut bytes)?;
    Ok(match bytes.u8()? {
        0 => PeerResponse::Done(T::read(&mut bytes)?),
        1 => PeerResponse::Refused(get_error(&mut bytes)?),
        2 => PeerResponse::NotLeader,
        3 => PeerResponse::Unknown,
        other => return Err(Malformed::Kind(other)),
    })
}

impl ResponseBody for Vec<Outcome> {
    fn write(&self, out: &mut Vec<u8>) {
        outcomes::encode(self, out);
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(outcomes::decode(bytes)?)
    }
}

/// A node ID (0 for none), or another single number.
impl ResponseBody for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_varint(*self);
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(bytes.varint()?)
    }
}

impl ResponseBody for Vec<StreamId> {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_varint(self.len() as u64);
        self.iter().for_each(|id| out.put_varint(id.0));
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = read_count(bytes, MAX_COMMANDS)?;
        let ids = (0..count).map(|_| bytes.varint().map(StreamId));
        Ok(ids.collect::<Result<_, _>>()?)
    }
}

impl ResponseBody for Vec<LeaderReport> {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_varint(self.len() as u64);
        for report in self {
            out.put_varint(u64::from(report.group));
            out.put_u8(u8::from(report.is_settled));
            for nodes in [&report.voters, &report.learners] {
                out.put_varint(nodes.len() as u64);
                nodes.iter().for_each(|node| out.put_varint(*node));
            }
        }
        // The terms of all reports come last.
        self.iter().for_each(|report| out.put_varint(report.term));
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        fn nodes(bytes: &mut Reader<'_>) -> Result<BTreeSet<u64>, Malformed> {
            let count = read_count(bytes, MAX_NODES)?;
            Ok((0..count).map(|_| bytes.varint()).collect::<Result<_, _>>()?)
        }
        let one = |bytes: &mut Reader<'_>| {
            Ok(LeaderReport {
                group: read_group(bytes)?,
                term: 0,
                is_settled: bytes.u8()? != 0,
                voters: nodes(bytes)?,
                learners: nodes(bytes)?,
            })
        };
        let count = read_count(bytes, MAX_GROUPS)?;
        let mut all: Self = (0..count).map(|_| one(bytes)).collect::<Result<_, Malformed>>()?;
        for report in &mut all {
            report.term = bytes.varint()?;
        }
        Ok(all)
    }
}

impl ResponseBody for CapturePage {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_varint(self.version);
        out.put_varint(self.streams.len() as u64);
        for captured in &self.streams {
            out.put_varint(captured.stream.0);
            out.put_bytes(captured.account.as_bytes());
            out.put_varint(captured.subjects.len() as u64);
            let subjects = captured.subjects.iter();
            subjects.for_each(|subject| out.put_bytes(subject.as_bytes()));
        }
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        fn text(bytes: &mut Reader<'_>) -> Result<Box<str>, Malformed> {
            Ok(std::str::from_utf8(bytes.bytes()?)
                .map_err(|_| Malformed::Text)?
                .into())
        }
        let one = |bytes: &mut Reader<'_>| {
            Ok(CapturedSubjects {
                stream: StreamId(bytes.varint()?),
                account: text(bytes)?,
                subjects: {
                    let count = read_count(bytes, MAX_SUBJECTS as u64)?;
                    (0..count).map(|_| text(bytes)).collect::<Result<_, _>>()?
                },
            })
        };
        let version = bytes.varint()?;
        let count = read_count(bytes, MAX_STREAMS)?;
        let streams = (0..count).map(|_| one(bytes)).collect::<Result<_, Malformed>>()?;
        Ok(Self { version, streams })
    }
}

impl ResponseBody for MetaChange {
    fn write(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self::decode(bytes)?)
    }
}

impl ResponseBody for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Bytes::copy_from_slice(bytes.rest()))
    }
}

impl ResponseBody for Vec<(StreamId, StreamInfo)> {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_varint(self.len() as u64);
        for (id, info) in self {
            out.put_varint(id.0);
            info.config.encode(out);
            let state = &info.state;
            let numbers = [
                info.created_ns,
                state.msgs,
                state.bytes,
                state.first_seq,
                state.first_ts_ns,
                state.last_seq,
                state.last_ts_ns,
                state.num_subjects,
                state.num_deleted,
                state.consumers as u64,
            ];
            numbers.iter().for_each(|number| out.put_varint(*number));
        }
        // The tiered sizes of all streams come last.
        for (_, info) in self {
            out.put_varint(info.state.remote_bytes);
            out.put_varint(info.state.backlog_bytes);
        }
    }

    fn read(bytes: &mut Reader<'_>) -> Result<Self, Malformed> {
        let one = |bytes: &mut Reader<'_>| {
            let id = StreamId(bytes.varint()?);
            let config = StreamConfig::decode(bytes)?;
            let mut number = || bytes.varint();
            let created_ns = number()?;
            let state = StreamSummary {
                msgs: number()?,
                bytes: number()?,
                first_seq: number()?,
                first_ts_ns: number()?,
                last_seq: number()?,
                last_ts_ns: number()?,
                num_subjects: number()?,
                num_deleted: number()?,
                consumers: number()? as usize,
                ..StreamSummary::default()
            };
            let info = StreamInfo {
                config,
                created_ns,
                state,
                subjects: None,
                deleted: None,
                cluster: None,
            };
            Ok((id, info))
        };
        let count = read_count(bytes, MAX_STREAMS)?;
        let mut all: Self = (0..count).map(|_| one(bytes)).collect::<Result<_, Malformed>>()?;
        for (_, info) in &mut all {
            info.state.remote_bytes = bytes.varint()?;
            info.state.backlog_bytes = bytes.varint()?;
        }
        Ok(all)
    }
}
