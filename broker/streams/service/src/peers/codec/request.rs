//! Requests between nodes, and their encoding.

use bytes::Bytes;
use mainstem_record::{Reader, Writer};

use super::response::ResponseBody;
use super::{MAX_COMMANDS, MAX_STREAMS, Malformed, VERSION, check_version, read_count, read_group};
use crate::command::StreamId;
use crate::meta::NodeRecord;

const PROPOSE: u8 = 1;
const PROPOSE_METADATA: u8 = 2;
const DESCRIBE: u8 = 3;
const FRONT: u8 = 4;
const LEADER: u8 = 5;
const JOIN: u8 = 6;
const PIN_LEADERSHIP: u8 = 7;
const IS_MEMBER: u8 = 32;
const LED_GROUPS: u8 = 33;
const CONFIRM_STREAMS: u8 = 34;
const LIST_CAPTURES: u8 = 35;
const CONFIRM_BUCKET: u8 = 36;

/// A request from one node's stream service to another's.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerRequest {
    /// Proposes commands to a data group that the receiver leads.
    Propose {
        group: u32,
        /// The receiver's term as known to the sender; 0 if unknown. In any other term nothing is proposed, so that a delayed
        /// request cannot land after its successors.
        term: u64,
        /// Whether these are client publishes, which a full disk refuses.
        published: bool,
        commands: Vec<u8>,
        /// End offset of each command.
        ends: Vec<u32>,
    },
    /// Proposes a command to the metadata group, which the receiver leads.
    ProposeMetadata(Bytes),
    /// Requests the info of these streams, for a listing.
    Describe(Vec<StreamId>),
    /// A call between frontends. The body is opaque to the stream service.
    Front(Bytes),
    /// Queries the leader of a data group from a node that has a replica of it.
    Leader { group: u32 },
    /// Registers the sender as a cluster member.
    Join(NodeRecord),
    /// Pins the group's leadership for a while, after a requested transfer.
    PinLeadership { group: u32 },
    /// Queries whether the sender is a member of a data group that the receiver leads.
    IsMember { group: u32 },
    /// Lists the data groups that the receiver leads, with their members.
    LedGroups,
    /// Queries whether the receiver can use the bucket of tiered storage. Format 7.
    ConfirmBucket,
    /// Queries which of these streams exist in the metadata. A client-only node instead refreshes their captured subjects.
    ConfirmStreams(Vec<StreamId>),
    /// Lists the captured subjects of up to `limit` streams with IDs above `after`. Returns none if the catalog is still at
    /// `version`.
    ListCaptures {
        version: u64,
        after: StreamId,
        limit: u64,
    },
}

impl PeerRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        match self {
            Self::Propose {
                group,
                term,
                published,
                commands,
                ends,
            } => {
                out.reserve(commands.len() + ends.len() * 3 + 32);
                out.put_u8(PROPOSE);
                out.put_varint(u64::from(*group));
                out.put_varint(*term);
                out.put_u8(u8::from(*published));
                out.put_varint(ends.len() as u64);
                let mut start = 0;
                for end in ends {
                    out.put_varint(u64::from(end - start));
                    start = *end;
                }
                out.extend_from_slice(commands);
            }
            Self::ProposeMetadata(command) => {
                out.put_u8(PROPOSE_METADATA);
                out.extend_from_slice(command);
            }
            Self::Describe(ids) => {
                out.put_u8(DESCRIBE);
                out.put_varint(ids.len() as u64);
                ids.iter().for_each(|id| out.put_varint(id.0));
            }
            Self::Front(body) => {
                out.put_u8(FRONT);
                out.extend_from_slice(body);
            }
            Self::Leader { group } => {
                out.put_u8(LEADER);
                out.put_varint(u64::from(*group));
            }
            Self::Join(node) => {
                out.put_u8(JOIN);
                node.encode(&mut out);
            }
            Self::PinLeadership { group } => {
                out.put_u8(PIN_LEADERSHIP);
                out.put_varint(u64::from(*group));
            }
            Self::LedGroups => out.put_u8(LED_GROUPS),
            Self::ConfirmBucket => out.put_u8(CONFIRM_BUCKET),
            Self::ConfirmStreams(ids) => {
                out.put_u8(CONFIRM_STREAMS);
                ids.write(&mut out);
            }
            Self::ListCaptures {
                version,
                after,
                limit,
            } => {
                out.put_u8(LIST_CAPTURES);
                [*version, after.0, *limit]
                    .iter()
                    .for_each(|number| out.put_varint(*number));
            }
            Self::IsMember { group } => {
                out.put_u8(IS_MEMBER);
                out.put_varint(u64::from(*group));
            }
        }
        out.into()
    }

    pub(crate) fn decode(body: &Bytes) -> Result<Self, Malformed> {
        let mut bytes = Reader::new(body);
        check_version(&mut bytes)?;
        match bytes.u8()? {
            PROPOSE => {
                let group = read_group(&mut bytes)?;
                let term = bytes.varint()?;
                let published = bytes.u8()? != 0;
                let mut ends = Vec::new();
                let mut end = 0_u32;
                for _ in 0..read_count(&mut bytes, MAX_COMMANDS)? {
                    let length = u32::try_from(bytes.varint()?).map_err(|_| Malformed::Count)?;
                    end = end.checked_add(length).ok_or(Malformed::Count)?;
                    ends.push(end);
                }
                let commands = bytes.rest().to_vec();
                if commands.len() == end as usize {
                    Ok(Self::Propose {
                        group,
                        term,
                        published,
                        commands,
                        ends,
                    })
                } else {
                    Err(Malformed::Count)
                }
            }
            PROPOSE_METADATA => Ok(Self::ProposeMetadata(body.slice_ref(bytes.rest()))),
            DESCRIBE => {
                let count = read_count(&mut bytes, MAX_STREAMS)?;
                let ids = (0..count).map(|_| bytes.varint().map(StreamId));
                Ok(Self::Describe(ids.collect::<Result<_, _>>()?))
            }
            FRONT => Ok(Self::Front(body.slice_ref(bytes.rest()))),
            LEADER => Ok(Self::Leader {
                group: read_group(&mut bytes)?,
            }),
            JOIN => Ok(Self::Join(NodeRecord::decode(&mut bytes)?)),
            PIN_LEADERSHIP => Ok(Self::PinLeadership {
                group: read_group(&mut bytes)?,
            }),
            LED_GROUPS => Ok(Self::LedGroups),
            CONFIRM_BUCKET => Ok(Self::ConfirmBucket),
            LIST_CAPTURES => Ok(Self::ListCaptures {
                version: bytes.varint()?,
                after: StreamId(bytes.varint()?),
                limit: bytes.varint()?,
            }),
            CONFIRM_STREAMS => Ok(Self::ConfirmStreams(ResponseBody::read(&mut bytes)?)),
            IS_MEMBER => Ok(Self::IsMember {
                group: read_group(&mut bytes)?,
            }),
            other => Err(Malformed::Kind(other)),
        }
    }
}
