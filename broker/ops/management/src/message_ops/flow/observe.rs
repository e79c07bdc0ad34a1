//! One node's part of a flow: the streams that it leads with their consumers, and the groups that it coordinates.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_mqtt_store::admin::inspect::{MESSAGE_PREFIX, MESSAGE_STREAM, stored_subscribers};
use mainstem_streams::command::StreamId;
use mainstem_streams::matching::{Filters, matches};
use mainstem_streams::{ConsumerInfo, LeaderLocation, StreamRef};
use mainstem_topics::groups::lag::{self, PartitionLag};
use serde::{Deserialize, Serialize};

use super::clients::{self, shared_subscription};
use super::graph::{Link, flow_node, node_id};
use crate::calls::NodeCall;
use crate::message_ops::lossy_text;
use crate::model::messages::{FlowKind, FlowNode};
use crate::model::{Protocol, U64};
use crate::{Result, Service, Store};

/// Maximum receivers of one kind that a node lists for a subject or a destination.
pub(super) const MAX_LISTED: usize = 100;
/// Timeout for each part of an observation. It is below the caller's timeout, so one slow part does not lose the others.
const PART_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct ObserveFlow {
    pub(super) account: String,
    pub(super) exchange: Option<String>,
    pub(super) subjects: BTreeSet<String>,
    pub(super) queues: BTreeSet<String>,
    /// Flow node IDs by topic name.
    pub(super) topics: BTreeMap<String, String>,
    pub(super) streams: BTreeMap<u64, StreamTarget>,
}

/// A stream's flow node, and the subjects under which it stores the message.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct StreamTarget {
    pub(super) node: String,
    pub(super) subjects: BTreeSet<String>,
}

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Observation {
    pub(super) measures: HashMap<u64, StreamCounters>,
    pub(super) exchanges: Vec<(String, u64)>,
    pub(super) groups: Vec<GroupOffsets>,
    /// Whether the node was asked for groups, and is not their coordinator.
    #[serde(default)]
    pub(super) is_not_coordinator: bool,
    /// Currently connected receivers. They take precedence over `stored` entries for the same receivers.
    pub(super) connected: Vec<(Link, FlowNode)>,
    pub(super) stored: Vec<(Link, FlowNode)>,
    pub(super) warnings: Vec<String>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct StreamCounters {
    pub(super) leader: String,
    pub(super) total: u64,
    pub(super) stored: u64,
    pub(super) lag: Option<u64>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct GroupOffsets {
    pub(super) parent: String,
    pub(super) group: String,
    pub(super) detail: String,
    /// Pairs of partition and committed offset, which is 0 before the first commit. Empty for a share group.
    pub(super) offsets: Vec<(usize, u64)>,
    /// Only for a share group whose partitions' leaders all answered.
    #[serde(default)]
    pub(super) share: Option<ShareTotals>,
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct ShareTotals {
    pub(super) finished: u64,
    pub(super) lag: u64,
}

impl ShareTotals {
    fn of(partitions: &[&PartitionLag]) -> Option<Self> {
        let mut totals = Self::default();
        for partition in partitions {
            let lag = partition.lag?;
            totals.finished += partition.end?.saturating_sub(lag);
            totals.lag += lag;
        }
        Some(totals)
    }
}

impl Observation {
    pub(super) fn extend(&mut self, other: Self) {
        self.measures.extend(other.measures);
        self.exchanges.extend(other.exchanges);
        self.groups.extend(other.groups);
        self.is_not_coordinator |= other.is_not_coordinator;
        self.connected.extend(other.connected);
        self.stored.extend(other.stored);
        self.warnings.extend(other.warnings);
    }

    /// Truncates `items` to [`MAX_LISTED`], with a warning if any are dropped.
    pub(super) fn truncate_with_warning<T>(&mut self, mut items: Vec<T>, noun: &str, owner: &str) -> Vec<T> {
        if items.len() > MAX_LISTED {
            items.truncate(MAX_LISTED);
            self.warnings
                .push(format!("{owner:?} has more {noun} than are shown"));
        }
        items
    }
}

impl NodeCall for ObserveFlow {
    const NAME: &'static str = "flow.observe";
    type Reply = Observation;

    async fn run(self, service: &Service) -> Result<Observation> {
        let account = service.node.accounts.get_or_create(&self.account);
        let store = service.store();
        let mut all = Observation::default();
        if let Some(name) = &self.exchange {
            let produced = account
                .exchanges
                .snapshot(Instant::now())
                .get(name)
                .map_or(0, |totals| totals.produced);
            all.exchanges.push((node_id(FlowKind::Exchange, name), produced));
        }
        let mut parts = vec![(
            "clients",
            clients::observe(service, &account, &self).map(Ok).boxed(),
        )];
        if let Ok(store) = &store {
            parts.push(("streams", self.observe_streams(store, &service.node_name).boxed()));
            parts.push(("consumer groups", self.observe_groups(store).boxed()));
            if store
                .streams
                .cluster()
                .leader_location_by_name(&self.account, MESSAGE_STREAM)
                == Some(LeaderLocation::Local)
            {
                parts.push(("MQTT sessions", self.observe_sessions(service, &account).boxed()));
                parts.push((
                    "shared subscriptions",
                    self.observe_shared_subscriptions(store).boxed(),
                ));
            }
        }
        let (names, parts): (Vec<_>, Vec<_>) = parts
            .into_iter()
            .map(|(name, part)| (name, tokio::time::timeout(PART_TIMEOUT, part)))
            .unzip();
        for (part, name) in join_all(parts).await.into_iter().zip(names) {
            match part.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(part) => all.extend(part),
                Err(error) => all.warnings.push(format!(
                    "{name} on node {:?} are missing: {error}",
                    service.node_name
                )),
            }
        }
        Ok(all)
    }
}

impl ObserveFlow {
    async fn observe_streams(&self, store: &Store, leader: &str) -> Result<Observation> {
        let streams = &store.streams;
        let mut found = Observation::default();
        let is_led = |stream: &StreamRef| streams.cluster().leader_location(stream) == LeaderLocation::Local;
        for (id, target) in &self.streams {
            let Some(stream) = streams.by_id(StreamId(*id)).filter(is_led) else {
                continue;
            };
            let Ok(ends) = streams.reads().bounds(&self.account, stream.name()) else {
                continue;
            };
            let is_queue = mainstem_queues::is_queue(&stream) && !store.queues.is_stream_queue(&stream);
            found.measures.insert(
                *id,
                StreamCounters {
                    leader: leader.to_owned(),
                    total: ends.last_seq,
                    stored: ends.msgs,
                    lag: is_queue.then_some(ends.msgs),
                },
            );
            if is_queue || target.subjects.is_empty() {
                continue;
            }
            let mut consumers = streams
                .consumers()
                .local_list(&self.account, stream.name(), 0, usize::MAX)
                .await?
                .items;
            consumers.retain(|info| {
                let filters = Filters::new(info.config.filters());
                info.config.holder().is_none()
                    && target
                        .subjects
                        .iter()
                        .any(|subject| filters.matches(subject.as_bytes()))
            });
            for info in found.truncate_with_warning(consumers, "consumers", stream.name()) {
                let filter = info.config.filters().find(|filter| {
                    target
                        .subjects
                        .iter()
                        .any(|subject| matches(subject.as_bytes(), filter.as_bytes()))
                });
                let state = match info.config.is_push() {
                    _ if info.config.pause_until_ns > streams.wall_ns() => "paused",
                    true if info.push_bound => "push",
                    true => "push, no subscriber",
                    false => "pull",
                };
                let node = FlowNode {
                    protocol: Some(Protocol::Nats),
                    detail: Some(state.into()),
                    ..flow_node(
                        FlowKind::Consumer,
                        &format!("{}/{}", info.stream, info.name),
                        &info.name,
                    )
                };
                found
                    .stored
                    .push((Link::new(&target.node, filter), with_progress(node, &info)));
            }
        }
        Ok(found)
    }

    async fn observe_groups(&self, store: &Store) -> Result<Observation> {
        let mut found = Observation::default();
        if self.topics.is_empty() {
            return Ok(found);
        }
        let Some(groups) = lag::group_positions(&store.topics, &self.account, None).await? else {
            found.is_not_coordinator = true;
            return Ok(found);
        };
        for (topic, parent) in &self.topics {
            let subscribed = lag::subscribed_groups(&store.topics, &self.account, topic);
            let reading = groups.iter().filter_map(|group| {
                let partitions: Vec<_> = group
                    .partitions
                    .iter()
                    .filter(|committed| committed.topic == *topic)
                    .collect();
                if partitions.is_empty() && !subscribed.contains(&group.group) {
                    return None;
                }
                let detail = match group.members {
                    0 if group.group.strip_prefix("mainstem.to.") == Some(topic.as_str()) => {
                        "built-in forwarder".to_owned()
                    }
                    0 => "no members".to_owned(),
                    1 => format!("{}, 1 member", group.state),
                    members => format!("{}, {members} members", group.state),
                };
                let mut reader = GroupOffsets {
                    parent: parent.clone(),
                    group: group.group.clone(),
                    detail,
                    offsets: Vec::new(),
                    share: None,
                };
                if group.is_share_group() {
                    reader.detail.insert_str(0, "share group, ");
                    reader.share = ShareTotals::of(&partitions);
                } else {
                    reader.offsets = partitions
                        .iter()
                        .map(|committed| (committed.partition as usize, committed.offset as u64))
                        .collect();
                }
                Some(reader)
            });
            let listed = found.truncate_with_warning(reading.collect(), "consumer groups", topic);
            found.groups.extend(listed);
        }
        Ok(found)
    }

    async fn observe_sessions(&self, service: &Service, account: &Arc<Account>) -> Result<Observation> {
        let mut found = Observation::default();
        let count_until = Instant::now() + clients::BACKLOG_COUNT_BUDGET;
        for subject in &self.subjects {
            let sessions = stored_subscribers(
                &*service.mqtt,
                account,
                subject.as_bytes(),
                MAX_LISTED + 1,
                count_until,
            )
            .await?;
            for session in found.truncate_with_warning(sessions, "MQTT sessions", subject) {
                let node = FlowNode {
                    protocol: Some(Protocol::Mqtt),
                    detail: session.is_offline.then(|| "offline".into()),
                    lag: session.backlog.map(U64),
                    ..flow_node(FlowKind::Session, &session.client_id, &session.client_id)
                };
                found.stored.push((
                    Link::new(&node_id(FlowKind::Subject, subject), Some(&session.filter)),
                    node,
                ));
            }
        }
        Ok(found)
    }

    async fn observe_shared_subscriptions(&self, store: &Store) -> Result<Observation> {
        let mut found = Observation::default();
        let consumers = store
            .streams
            .consumers()
            .local_list(&self.account, MESSAGE_STREAM, 0, usize::MAX)
            .await?
            .items;
        for subject in &self.subjects {
            let matching = consumers.iter().filter_map(|info| {
                let mut filters = info
                    .config
                    .filters()
                    .filter_map(|filter| filter.strip_prefix(MESSAGE_PREFIX));
                let filter = filters.find(|filter| {
                    matches(subject.as_bytes(), filter.as_bytes())
                        && !clients::skips_dollar_subject(filter, subject)
                })?;
                let mut group = Vec::new();
                address::to_token(
                    info.config
                        .description
                        .strip_prefix("$share/")?
                        .split('/')
                        .next()?
                        .as_bytes(),
                    &mut group,
                );
                let link = Link::new(
                    &node_id(FlowKind::Subject, subject),
                    Some(&info.config.description),
                );
                Some((
                    link,
                    with_progress(
                        shared_subscription(&lossy_text(&group), filter, Protocol::Mqtt),
                        info,
                    ),
                ))
            });
            let listed = found.truncate_with_warning(matching.collect(), "shared subscriptions", subject);
            found.stored.extend(listed);
        }
        Ok(found)
    }
}

fn with_progress(node: FlowNode, info: &ConsumerInfo) -> FlowNode {
    FlowNode {
        total: Some(U64(info.delivered.consumer)),
        lag: Some(U64(info.num_pending + info.num_ack_pending as u64)),
        ..node
    }
}
