//! Handles requests from other nodes.

use std::sync::Weak;

use bytes::Bytes;
use mainstem_transport::{Answer, Handler, NodeId};

use super::Led;
use super::codec::{Answered, Body, Question, encode_answered};
use super::guest::Captures;
use crate::Streams;
use crate::command::share::{nth, select};
use crate::command::{self, Decoded, Outcome, StreamId};
use crate::error::Error;
use crate::meta::{Changed, MetaCommand};
use crate::proposer::Leader;
use crate::types::StreamInfo;

/// The transport handler for peer requests.
pub(crate) struct Desk(Weak<Streams>);

impl Desk {
    pub(crate) fn new(streams: Weak<Streams>) -> Self {
        Self(streams)
    }
}

impl Handler for Desk {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        let Some(streams) = self.0.upgrade() else {
            return send::<u64>(answer, &Answered::NotLeader);
        };
        match Question::decode(&body) {
            Ok(Question::Propose {
                group,
                term,
                published,
                commands,
                ends,
            }) => propose(&streams, (group, term), published, (commands, ends), answer),
            Ok(Question::Names(command)) if !MetaCommand::is_valid(&command) => {
                tracing::warn!(from, "malformed metadata change from peer");
                send::<Changed>(answer, &Answered::Refused(Error::NotAvailable));
            }
            Ok(Question::Names(command)) => {
                let proposed = streams.propose_names(command);
                tokio::spawn(async move { send::<Changed>(answer, &proposed.await) });
            }
            Ok(Question::Describe(ids)) => {
                tokio::spawn(async move {
                    let described = streams.describe_here(&ids);
                    send::<Vec<(StreamId, StreamInfo)>>(answer, &Answered::Done(described));
                });
            }
            Ok(Question::Front(question)) => {
                let asked = streams.dispatch(question);
                tokio::spawn(async move {
                    match asked.await.flatten() {
                        Some(said) => send::<Bytes>(answer, &Answered::Done(said)),
                        None => send::<Bytes>(answer, &Answered::NotLeader),
                    }
                });
            }
            Ok(Question::Leader { group }) => {
                let leader = match streams.leader_of_group(group) {
                    Leader::Here => streams.node_id(),
                    Leader::There(node) => node,
                    Leader::Nobody => 0,
                };
                send::<u64>(answer, &Answered::Done(leader));
            }
            Ok(Question::Hold { group }) => {
                streams.controller.hold(group);
                send::<u64>(answer, &Answered::Done(u64::from(group)));
            }
            Ok(Question::Named(ids)) => {
                tokio::spawn(async move { send::<Vec<StreamId>>(answer, &streams.named(&ids).await) });
            }
            Ok(Question::Captured { version, after, most }) => {
                tokio::spawn(async move {
                    send::<Captures>(answer, &streams.captured(version, after, most).await);
                });
            }
            Ok(Question::Led) => send::<Vec<Led>>(answer, &Answered::Done(streams.controller.led())),
            Ok(Question::Counts { group }) => {
                tokio::spawn(async move { send::<u64>(answer, &streams.counts(group, from).await) });
            }
            Ok(Question::Join(node)) => {
                tokio::spawn(async move { send::<u64>(answer, &streams.controller.take_in(node).await) });
            }
            Err(error) => {
                tracing::warn!(from, %error, "malformed request from peer");
                send::<u64>(answer, &Answered::Refused(Error::NotAvailable));
            }
        }
    }
}

/// Submits forwarded commands before returning, so that those of one node are proposed in arrival order.
fn propose(
    streams: &Streams,
    (group, term): (u32, u64),
    published: bool,
    (commands, ends): (Vec<u8>, Vec<u32>),
    answer: Answer,
) {
    let lane = streams.leading_lane(group);
    let Some(lane) = lane.filter(|lane| term == 0 || lane.way.term() == term) else {
        return send::<Vec<Outcome>>(answer, &Answered::NotLeader);
    };
    let mut taken = Taken::whole(commands, ends);
    if !taken.is_valid() {
        // A newer node may send commands that this one cannot apply.
        return send::<Vec<Outcome>>(answer, &Answered::Refused(Error::NotAvailable));
    }
    if published {
        // Usage limits are checked here, since the forwarding node does not know the streams' usage.
        taken.refuse(|stream, bytes| streams.is_over(stream, bytes));
    }
    let Taken {
        commands,
        ends,
        refused,
    } = taken;
    let outcomes = lane.door.submit_forwarded(commands, ends, published, term);
    tokio::spawn(async move {
        let answered = match outcomes.await {
            Ok(Ok(outcomes)) => Answered::Done(with_refused(outcomes, refused)),
            Ok(Err(error)) => Answered::Refused(error),
            Err(_) => Answered::Unknown,
        };
        send::<Vec<Outcome>>(answer, &answered);
    });
}

/// Forwarded commands, separated from those that are refused before proposing.
struct Taken {
    commands: Vec<u8>,
    ends: Vec<u32>,
    /// Original index and error of each refused command, in order.
    refused: Vec<(usize, Error)>,
}

impl Taken {
    fn whole(commands: Vec<u8>, ends: Vec<u32>) -> Self {
        Self {
            commands,
            ends,
            refused: Vec::new(),
        }
    }

    fn is_valid(&self) -> bool {
        let command = |at| nth(&self.commands, &self.ends, at);
        (0..self.ends.len()).all(|at| match Decoded::decode(command(at).unwrap_or_default()) {
            Ok(Decoded::Share(_, share)) => share.publish(at, command).is_ok(),
            decoded => decoded.is_ok(),
        })
    }

    /// Refuses the publishes for which `check` returns an error.
    fn refuse(&mut self, why: impl Fn(StreamId, usize) -> Option<Error>) {
        let mut start = 0;
        let mut last: Option<(StreamId, Option<Error>)> = None;
        for (place, end) in self.ends.iter().enumerate() {
            let command = &self.commands[start..*end as usize];
            start = *end as usize;
            let Some(stream) = command::published_to(command) else {
                continue;
            };
            // Check a group's total size once; its members then reuse the result.
            if let Some((_, group)) = command::Group::of(command) {
                let bytes = self
                    .ends
                    .get(place + group.count as usize)
                    .map_or(0, |last| last - end);
                last = Some((stream, why(stream, bytes as usize)));
            }
            let known = last.take().filter(|(of, _)| *of == stream);
            let (_, error) = last.insert(known.unwrap_or_else(|| (stream, why(stream, command.len()))));
            if let Some(error) = error {
                self.refused.push((place, error.clone()));
            }
        }
        if !self.refused.is_empty() {
            self.drop_refused();
        }
    }

    fn drop_refused(&mut self) {
        let mut refused = self.refused.iter().map(|(place, _)| *place).peekable();
        let left = (0..self.ends.len()).filter(|place| refused.next_if_eq(place).is_none());
        (self.commands, self.ends) = select(left, |at| nth(&self.commands, &self.ends, at));
    }
}

/// Merges the refusals into the outcomes, at their original indexes.
fn with_refused(outcomes: Vec<Outcome>, refused: Vec<(usize, Error)>) -> Vec<Outcome> {
    let mut all = outcomes;
    for (place, error) in refused {
        all.insert(place.min(all.len()), Outcome::Refused(error));
    }
    all
}

pub(super) fn send<T: Body>(answer: Answer, answered: &Answered<T>) {
    answer.send(encode_answered(answered));
}

#[cfg(test)]
mod tests {
    use mainstem_record::{Native, Origin, Record};

    use super::*;
    use crate::command::{Conditions, Publish};

    #[test]
    fn refused_publishes_keep_their_places() {
        let (mut commands, mut ends) = (Vec::new(), Vec::new());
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
        let mut taken = Taken::whole(commands, ends);
        taken.refuse(|stream, _| (stream == StreamId(1)).then_some(Error::AccountResourcesExceeded));
        assert_eq!(taken.ends.len(), 4);
        let stored = |seq| Outcome::Stored { seq };
        let all = with_refused((1..=4).map(stored).collect(), taken.refused);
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
