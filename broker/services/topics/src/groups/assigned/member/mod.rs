//! A KIP-848 member, and its reconciliation towards its target assignment.

mod stored;

use std::time::{Duration, Instant};

use regex::{Regex, RegexBuilder};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    Assignment, DescribedConsumer, NamedAssignment, NamedPartitions, TopicPartitions,
};

use super::assignor::Assignor;
use super::{
    Beat, Caller, HeartbeatContext, JOIN_EPOCH, PartitionCounts, Partitions, Refused, STATIC_LEAVE_EPOCH,
    TopicId, refuse,
};
use crate::groups::member_list::Unresolved;
use crate::groups::members::Assignments;

/// Limits on the compiled size of a subscription pattern, and on the number of named topics.
pub(crate) const MAX_PATTERN_BYTES: usize = 1 << 20;
const MAX_TOPICS: usize = 10_000;
/// Memory charged for a subscription pattern that compiles within this size, as most do. Others are charged
/// [`MAX_PATTERN_BYTES`].
const SMALL_PATTERN_BYTES: usize = 16 << 10;
/// Minimum interval between matching a pattern against all topics.
const PATTERN_REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// A member's subscribed topic names and pattern.
#[derive(Clone, Default)]
pub(crate) struct Subscription {
    pub(crate) names: Vec<String>,
    /// The pattern as sent, and compiled to match whole names.
    pub(crate) pattern: Option<(String, Regex)>,
    pattern_bytes: usize,
}

pub(super) struct Member {
    pub(super) instance: Option<String>,
    rack: Option<String>,
    client: Caller,
    pub(super) assignor: Option<Assignor>,
    subscription: Subscription,
    /// The topics that the subscription resolved to, and when.
    pub(super) topics: PartitionCounts,
    resolved_at: Instant,
    pub(super) epoch: i32,
    /// The epoch in its last heartbeat. It may have missed the responses since then.
    reported_epoch: i32,
    /// The earliest epoch with which the member may commit: it has lost no partition since then.
    pub(super) min_commit_epoch: i32,
    pub(super) target: Partitions,
    assigned: Partitions,
    /// Partitions that it must revoke, and the deadline.
    revoked: Option<(Partitions, Instant)>,
    rebalance_timeout: Duration,
    session_deadline: Instant,
}

impl Subscription {
    /// Returns the subscription after a heartbeat, or `None` if the heartbeat does not set one.
    fn updated_by(&self, request: &Beat) -> Result<Option<Self>, Refused> {
        if request.topics.is_none() && request.pattern.is_none() {
            return Ok(None);
        }
        let names = request.topics.as_ref().unwrap_or(&self.names).clone();
        if names.len() > MAX_TOPICS {
            return refuse(ErrorCode::INVALID_REQUEST, "too many topics");
        }
        let compile = |text: &str| RegexBuilder::new(text).size_limit(MAX_PATTERN_BYTES).build();
        let pattern = match request.pattern.as_deref() {
            None => self.pattern.clone(),
            Some("") => None,
            Some(text) => match compile(text).and_then(|_| compile(&format!("^(?:{text})$"))) {
                Ok(anchored) => Some((text.to_owned(), anchored)),
                // The regex error would repeat the whole pattern, which may be long.
                Err(_) => {
                    return refuse(
                        ErrorCode::INVALID_REGULAR_EXPRESSION,
                        "subscription regex is invalid or too large",
                    );
                }
            },
        };
        let pattern_bytes = pattern.as_ref().map_or(0, |(text, _)| {
            let is_small = RegexBuilder::new(text)
                .size_limit(SMALL_PATTERN_BYTES)
                .build()
                .is_ok();
            text.len()
                + if is_small {
                    SMALL_PATTERN_BYTES
                } else {
                    MAX_PATTERN_BYTES
                }
        });
        Ok(Some(Self {
            names,
            pattern,
            pattern_bytes,
        }))
    }
}

fn reported_partitions(request: &Beat) -> Option<Partitions> {
    let topics = request.owned.as_ref()?.iter();
    Some(
        topics
            .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.id, *partition)))
            .collect(),
    )
}

fn group_by_topic(partitions: &Partitions) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for &(id, partition) in partitions {
        match topics.last_mut().filter(|last| last.id == id) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(TopicPartitions {
                id,
                partitions: vec![partition],
            }),
        }
    }
    topics
}

impl Member {
    pub(super) fn new(request: &Beat, context: &HeartbeatContext<'_>) -> Self {
        Self {
            instance: request.instance.clone(),
            rack: request.rack.clone(),
            client: context.caller.clone(),
            assignor: None,
            subscription: Subscription::default(),
            topics: PartitionCounts::new(),
            resolved_at: context.now,
            epoch: JOIN_EPOCH,
            reported_epoch: JOIN_EPOCH,
            min_commit_epoch: JOIN_EPOCH,
            target: Partitions::new(),
            assigned: Partitions::new(),
            revoked: None,
            rebalance_timeout: Duration::ZERO,
            session_deadline: context.now,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let texts = self
            .subscription
            .names
            .iter()
            .chain(&self.instance)
            .chain(&self.rack)
            .chain([&self.client.client_id]);
        let entries = self.topics.len() + self.target.len() + 2 * self.assigned.len();
        text_bytes(texts) + self.subscription.pattern_bytes + entries * size_of::<(TopicId, i32)>()
    }

    /// Replaces this member's previous incarnation, and releases that one's partitions. Returns whether the topics or assignor
    /// differ.
    pub(super) fn take_over(&mut self, before: Self, held: &mut Partitions) -> bool {
        before.release_all(held);
        self.target = before.target;
        (&self.topics, self.assignor) != (&before.topics, before.assignor)
    }

    /// Applies a heartbeat. Returns whether the member's topics or assignor changed.
    pub(super) fn apply_heartbeat(
        &mut self,
        request: &Beat,
        context: &HeartbeatContext<'_>,
    ) -> Result<bool, Refused> {
        if !(self.reported_epoch..=self.epoch).contains(&request.epoch) {
            return refuse(
                ErrorCode::FENCED_MEMBER_EPOCH,
                "member is fenced: it must abandon all partitions and rejoin",
            );
        }
        let assignor = match request.assignor.as_deref().map(Assignor::from_name) {
            Some(None) => {
                return refuse(
                    ErrorCode::UNSUPPORTED_ASSIGNOR,
                    "unsupported assignor; supported: uniform, range",
                );
            }
            requested => requested.flatten().or(self.assignor),
        };
        let changed = self.subscription.updated_by(request)?;
        let mut has_changed = assignor != self.assignor;
        if changed.is_some()
            || self.subscription.pattern.is_none()
            || context.now >= self.resolved_at + PATTERN_REFRESH_INTERVAL
        {
            let topics = (context.resolve)(changed.as_ref().unwrap_or(&self.subscription));
            let topics = topics.map_err(|error| (error, String::new()))?;
            has_changed |= topics != self.topics;
            (self.topics, self.resolved_at) = (topics, context.now);
        }
        if let Some(changed) = changed {
            self.subscription = changed;
        }
        if let Ok(timeout_ms) = request.rebalance_timeout_ms.try_into() {
            self.rebalance_timeout = Duration::from_millis(timeout_ms);
        }
        (self.assignor, self.reported_epoch, self.session_deadline) =
            (assignor, request.epoch, context.now + context.session);
        Ok(has_changed)
    }

    /// Advances the member towards its target. Returns its assignment, unless the member is known to have it already.
    pub(super) fn reconcile(
        &mut self,
        request: &Beat,
        epoch: i32,
        held: &mut Partitions,
        now: Instant,
    ) -> Option<Box<Assignment>> {
        let owned = reported_partitions(request);
        let previous_len = self.assigned.len();
        let is_released = |(revoked, _): &mut (Partitions, _)| {
            owned.as_ref().is_some_and(|owned| owned.is_disjoint(revoked))
        };
        let released = self.revoked.take_if(is_released);
        released.iter().for_each(|(revoked, _)| release(held, revoked));
        let surplus = &self.assigned - &self.target;
        if self.revoked.is_none() && (surplus.is_empty() || released.is_some()) {
            if released.is_some() || self.epoch == JOIN_EPOCH {
                self.min_commit_epoch = epoch;
            }
            // A member with more to revoke stays one epoch behind, since it will only have lost those partitions in the next.
            self.epoch = epoch - i32::from(!surplus.is_empty());
            self.min_commit_epoch = self.min_commit_epoch.min(self.epoch);
        }
        if self.revoked.is_none() && surplus.is_empty() {
            self.assigned
                .extend(self.target.iter().filter(|partition| held.insert(**partition)));
        } else if self.revoked.is_none() {
            self.assigned = &self.assigned - &surplus;
            self.revoked = Some((surplus, now + self.rebalance_timeout));
        }
        // After an error, a member resends all fields.
        let is_unsure = request.epoch != self.epoch || (owned.is_some() && request.rebalance_timeout_ms >= 0);
        let must_send = is_unsure
            || self.assigned.len() != previous_len
            || owned.is_some_and(|owned| owned != self.assigned);
        must_send.then(|| {
            Box::new(Assignment {
                topics: group_by_topic(&self.assigned),
            })
        })
    }

    /// Releases a restarting static member's partitions, but keeps its target.
    pub(super) fn leave_temporarily(&mut self, held: &mut Partitions) {
        self.release_all(held);
        (self.epoch, self.assigned, self.revoked) = (STATIC_LEAVE_EPOCH, Partitions::new(), None);
    }

    pub(super) fn release_all(&self, held: &mut Partitions) {
        release(held, &self.assigned);
        self.revoked
            .iter()
            .for_each(|(revoked, _)| release(held, revoked));
    }

    pub(super) fn is_reconciled(&self, epoch: i32) -> bool {
        self.epoch == epoch && self.assigned.len() == self.target.len()
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        now >= self.session_deadline
            || self
                .revoked
                .as_ref()
                .is_some_and(|(_, deadline)| now >= *deadline)
    }

    /// The member holds a revoked partition until it confirms the revocation.
    pub(super) fn to_unresolved(&self, id: &str) -> Unresolved {
        let revoked = self.revoked.iter().flat_map(|(partitions, _)| partitions);
        Unresolved {
            id: id.to_owned(),
            instance: self.instance.clone(),
            client: self.client.clone(),
            assignments: Assignments {
                classic: Vec::new(),
                assigned: self.assigned.iter().chain(revoked).copied().collect(),
            },
        }
    }

    pub(super) fn describe(&self, id: &str, name: &dyn Fn(&TopicId) -> Option<String>) -> DescribedConsumer {
        let one = |TopicPartitions { id, partitions }| {
            Some(NamedPartitions {
                id,
                name: name(&id)?,
                partitions,
            })
        };
        let named = |partitions| NamedAssignment {
            topics: group_by_topic(partitions).into_iter().filter_map(one).collect(),
        };
        DescribedConsumer {
            member: id.to_owned(),
            instance: self.instance.clone(),
            rack: self.rack.clone(),
            epoch: self.epoch,
            client_id: self.client.client_id.clone(),
            client_host: self.client.host.clone(),
            topics: self.subscription.names.clone(),
            pattern: self.subscription.pattern.as_ref().map(|(text, _)| text.clone()),
            assignment: named(&self.assigned),
            target: named(&self.target),
            ..DescribedConsumer::default()
        }
    }
}

fn release(held: &mut Partitions, partitions: &Partitions) {
    for partition in partitions {
        held.remove(partition);
    }
}

pub(crate) fn text_bytes<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| size_of::<String>() + text.len()).sum()
}
