//! Handles requests from other nodes.

use std::sync::Weak;

use bytes::Bytes;
use mainstem_record::Reader;
use mainstem_transport::{Handler, NodeId, Responder};

use super::LeaderReport;
use super::client_only::CapturePage;
use super::codec::{PeerRequest, PeerResponse, ResponseBody, encode_response};
use crate::Streams;
use crate::account::Reserve;
use crate::command::share::{nth, select};
use crate::command::{self, Decoded, Outcome, StreamId, TagKind};
use crate::error::Error;
use crate::kind::StreamKind;
use crate::meta::{MetaChange, MetaCommand};
use crate::proposer::Leader;
use crate::types::StreamInfo;

/// The transport handler for peer requests.
pub(crate) struct PeerService(Weak<Streams>);

impl PeerService {
    pub(crate) fn new(streams: Weak<Streams>) -> Self {
        Self(streams)
    }

    fn on_clients_dropped(&self) {
        if let Some(streams) = self.0.upgrade() {
            streams.consumers().on_clients_dropped();
        }
    }
}

impl Handler for PeerService {
    /// The only one-way message is the empty one of [`announce_dropped_clients`](crate::announce_dropped_clients).
    fn message(&self, _from: NodeId, body: Bytes) {
        if body.is_empty() {
            self.on_clients_dropped();
        }
    }

    fn on_disconnected(&self, _peer: NodeId) {
        self.on_clients_dropped();
    }

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        let Some(streams) = self.0.upgrade() else {
            return send::<u64>(responder, &PeerResponse::NotLeader);
        };
        match PeerRequest::decode(&body) {
            Ok(PeerRequest::Propose {
                group,
                term,
                published,
                commands,
                ends,
            }) => propose(
                &streams,
                from,
                (group, term),
                published,
                (commands, ends),
                responder,
            ),
            Ok(PeerRequest::ProposeMetadata(command)) if !MetaCommand::is_valid(&command) => {
                tracing::warn!(from, "malformed metadata change from peer");
                send::<MetaChange>(responder, &PeerResponse::Refused(Error::NotAvailable));
            }
            Ok(PeerRequest::ProposeMetadata(command)) => {
                let proposed = streams.propose_metadata(command);
                tokio::spawn(async move { send::<MetaChange>(responder, &proposed.await) });
            }
            Ok(PeerRequest::Describe(ids)) => {
                tokio::spawn(async move {
                    let described = streams.describe_local(&ids);
                    send::<Vec<(StreamId, StreamInfo)>>(responder, &PeerResponse::Done(described));
                });
            }
            Ok(PeerRequest::Front(call)) => {
                let pending = streams.cluster().dispatch(call);
                tokio::spawn(async move {
                    match pending.await.flatten() {
                        Some(response) => send::<Bytes>(responder, &PeerResponse::Done(response)),
                        None => send::<Bytes>(responder, &PeerResponse::NotLeader),
                    }
                });
            }
            Ok(PeerRequest::Leader { group }) => {
                let leader = match streams.cluster().leader_of_group(group) {
                    Leader::Local => streams.cluster().node_id(),
                    Leader::Remote(node) => node,
                    Leader::Unknown => 0,
                };
                send::<u64>(responder, &PeerResponse::Done(leader));
            }
            Ok(PeerRequest::PinLeadership { group }) => {
                streams.controller.pin(group);
                send::<u64>(responder, &PeerResponse::Done(u64::from(group)));
            }
            Ok(PeerRequest::ConfirmStreams(ids)) => {
                tokio::spawn(async move {
                    send::<Vec<StreamId>>(responder, &streams.confirm_recorded(&ids).await)
                });
            }
            Ok(PeerRequest::ListCaptures {
                version,
                after,
                limit,
            }) => {
                tokio::spawn(async move {
                    send::<CapturePage>(responder, &streams.captured_subjects(version, after, limit).await);
                });
            }
            Ok(PeerRequest::LedGroups) => send::<Vec<LeaderReport>>(
                responder,
                &PeerResponse::Done(streams.controller.leader_reports()),
            ),
            Ok(PeerRequest::ConfirmBucket) => {
                let is_confirmed = streams.readers.tier().confirm_bucket();
                send::<u64>(responder, &PeerResponse::Done(is_confirmed.into()));
            }
            Ok(PeerRequest::IsMember { group }) => {
                tokio::spawn(async move {
                    send::<u64>(responder, &streams.handle_membership_query(group, from).await)
                });
            }
            Ok(PeerRequest::Join(node)) => {
                tokio::spawn(
                    async move { send::<u64>(responder, &streams.controller.handle_join(node).await) },
                );
            }
            Err(error) => {
                tracing::warn!(from, %error, "malformed request from peer");
                send::<u64>(responder, &PeerResponse::Refused(Error::NotAvailable));
            }
        }
    }
}

/// Submits forwarded commands before returning, so that those of one node are proposed in arrival order.
fn propose(
    streams: &Streams,
    from: NodeId,
    (group, term): (u32, u64),
    published: bool,
    (commands, ends): (Vec<u8>, Vec<u32>),
    responder: Responder,
) {
    let replica = streams.cluster().leading_replica(group);
    let Some(replica) = replica.filter(|replica| term == 0 || replica.route.term() == term) else {
        return send::<Vec<Outcome>>(responder, &PeerResponse::NotLeader);
    };
    let mut forwarded = ForwardedCommands::new(commands, ends);
    if !forwarded.is_valid() {
        // A newer node may send commands that this one cannot apply.
        return send::<Vec<Outcome>>(responder, &PeerResponse::Refused(Error::NotAvailable));
    }
    if published {
        // Usage limits are checked here, since the forwarding node may not know the streams' usage.
        forwarded.refuse(|stream, bytes| {
            let stream = streams.registry.by_id(stream)?;
            // A replica holds back a queue's publishers at the limit. They cannot wait any more once it has forwarded a message.
            let is_admitted = stream.needs_reserve(bytes, Reserve::Admitted)
                && stream.kind() == StreamKind::Queue
                && replica.group.members().voters.contains(&from);
            if is_admitted {
                None
            } else {
                stream.quota_error(bytes)
            }
        });
    }
    let ForwardedCommands {
        commands,
        ends,
        refused,
    } = forwarded;
    let outcomes = replica
        .proposals
        .submit_forwarded(commands, ends, published, term);
    tokio::spawn(async move {
        let response = match outcomes.await {
            Ok(Ok(outcomes)) => PeerResponse::Done(with_refused(outcomes, refused)),
            Ok(Err(error)) => PeerResponse::Refused(error),
            Err(_) => PeerResponse::Unknown,
        };
        send::<Vec<Outcome>>(responder, &response);
    });
}

/// Forwarded commands, separated from those that are refused before proposing.
struct ForwardedCommands {
    commands: Vec<u8>,
    ends: Vec<u32>,
    /// Original index and error of each refused command, in order.
    refused: Vec<(usize, Error)>,
}

impl ForwardedCommands {
    fn new(commands: Vec<u8>, ends: Vec<u32>) -> Self {
        Self {
            commands,
            ends,
            refused: Vec::new(),
        }
    }

    fn is_valid(&self) -> bool {
        let command = |at| nth(&self.commands, &self.ends, at);
        (0..self.ends.len()).all(|at| match Decoded::decode(command(at).unwrap_or_default()) {
            Ok(Decoded::Share(_, share)) => share.resolve(at, command).is_ok(),
            decoded => decoded.is_ok(),
        })
    }

    /// Refuses the publishes for which `check` returns an error.
    fn refuse(&mut self, check: impl Fn(StreamId, usize) -> Option<Error>) {
        let mut start = 0;
        let mut last: Option<(StreamId, Option<Error>)> = None;
        for (index, end) in self.ends.iter().enumerate() {
            let command = &self.commands[start..*end as usize];
            start = *end as usize;
            let Some(stream) = command::publish_target(command) else {
                continue;
            };
            // Check an atomic batch's total size once, at its `Group` header; its messages then reuse the result.
            if let Some((_, group)) = command::PublishGroup::from_command(command) {
                let bytes = self
                    .ends
                    .get(index + group.count as usize)
                    .map_or(0, |last| last - end);
                last = Some((stream, check(stream, bytes as usize)));
            }
            let known = last.take().filter(|(id, _)| *id == stream);
            let (_, error) = last.insert(known.unwrap_or_else(|| (stream, check(stream, command.len()))));
            if let Some(error) = error {
                self.refused.push((index, error.clone()));
            }
        }
        if !self.refused.is_empty() {
            self.drop_refused();
        }
    }

    fn drop_refused(&mut self) {
        let mut refused = self.refused.iter().map(|(index, _)| *index).peekable();
        let left = (0..self.ends.len()).filter(|index| refused.next_if_eq(index).is_none());
        let header = self.amended_header();
        (self.commands, self.ends) = select(left, |at| match &header {
            Some(header) if at == 0 => Some(&header[..]),
            _ => nth(&self.commands, &self.ends, at),
        });
    }

    /// Returns the proposal's header, if it has one, with the refusals for its receipt.
    fn amended_header(&self) -> Option<Vec<u8>> {
        let Ok(Decoded::Tag(mut tag)) = Decoded::decode(nth(&self.commands, &self.ends, 0)?) else {
            return None;
        };
        if let TagKind::Header { count, refusals, .. } = &mut tag.kind {
            *count = (self.ends.len() - 1 - self.refused.len()) as u32;
            // A receipt's indexes do not count the header.
            let refused: Vec<_> = self
                .refused
                .iter()
                .map(|(index, error)| (index - 1, error))
                .collect();
            *refusals = serde_json::to_vec(&refused).unwrap_or_default().into();
        }
        Some(tag.encode())
    }
}

/// Returns the outcomes of all commands of a proposal, including those that the leader refused before proposing.
pub(crate) fn read_receipt(receipt: &[u8]) -> Option<Vec<Outcome>> {
    let mut reader = Reader::new(receipt);
    let refused = match reader.bytes().ok()? {
        [] => Vec::new(),
        refusals => serde_json::from_slice(refusals).ok()?,
    };
    Some(with_refused(ResponseBody::read(&mut reader).ok()?, refused))
}

/// Merges the refusals into the outcomes, at their original indexes.
fn with_refused(outcomes: Vec<Outcome>, refused: Vec<(usize, Error)>) -> Vec<Outcome> {
    let mut all = outcomes;
    for (index, error) in refused {
        all.insert(index.min(all.len()), Outcome::Refused(error));
    }
    all
}

pub(super) fn send<T: ResponseBody>(responder: Responder, response: &PeerResponse<T>) {
    responder.send(encode_response(response));
}

#[cfg(test)]
mod tests {
    use mainstem_record::{Native, Origin, Record, Writer};

    use super::*;
    use crate::command::{Conditions, ProposalId, ProposalTag, Publish};

    #[test]
    fn a_receipt_includes_the_refusals_of_the_leader() {
        let header = ProposalTag {
            id: ProposalId {
                node: 1,
                incarnation: 1,
                number: 1,
            },
            completed: 0,
            kind: TagKind::Header {
                count: 2,
                predecessor: 0,
                refusals: Box::default(),
            },
        };
        let mut commands = header.encode();
        let mut ends = vec![commands.len() as u32];
        for stream in [1, 2] {
            let publish = Publish {
                conditions: Conditions::default(),
                record: Record::Native(Native::default()),
            };
            publish.encode(StreamId(stream), &mut commands);
            ends.push(commands.len() as u32);
        }
        let mut forwarded = ForwardedCommands::new(commands, ends);
        forwarded.refuse(|stream, _| (stream == StreamId(1)).then_some(Error::AccountResourcesExceeded));
        let Ok(Decoded::Tag(tag)) = Decoded::decode(&forwarded.commands) else {
            panic!("no header")
        };
        let TagKind::Header {
            count: 1, refusals, ..
        } = &tag.kind
        else {
            panic!("{tag:?}")
        };
        let mut receipt = Vec::new();
        receipt.put_bytes(refusals);
        vec![Outcome::Stored { seq: 1 }].write(&mut receipt);
        assert_eq!(
            read_receipt(&receipt).unwrap(),
            [
                Outcome::Refused(Error::AccountResourcesExceeded),
                Outcome::Stored { seq: 1 }
            ]
        );
    }

    #[test]
    fn refusals_keep_their_original_indexes() {
        let mut commands = Vec::new();
        let mut ends = Vec::new();
        for number in 0..6_u64 {
            let payload = number.to_string();
            let publish = Publish {
                conditions: Conditions::default(),
                record: Record::Native(Native {
                    subject: b"a",
                    headers: b"",
                    payload: payload.as_bytes(),
                    origin: Origin::NATS,
                    properties: b"",
                }),
            };
            publish.encode(StreamId(number / 2), &mut commands);
            ends.push(commands.len() as u32);
        }
        let mut forwarded = ForwardedCommands::new(commands, ends);
        forwarded.refuse(|stream, _| (stream == StreamId(1)).then_some(Error::AccountResourcesExceeded));
        assert_eq!(forwarded.ends.len(), 4);
        let stored = |seq| Outcome::Stored { seq };
        let all = with_refused((1..=4).map(stored).collect(), forwarded.refused);
        let refused = Outcome::Refused(Error::AccountResourcesExceeded);
        assert_eq!(
            all,
            [
                stored(1),
                stored(2),
                refused.clone(),
                refused,
                stored(3),
                stored(4)
            ]
        );
    }
}
