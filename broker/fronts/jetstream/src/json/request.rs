//! The bodies of API requests.

use mainstem_streams as streams;
use serde::Deserialize;

use super::consumer::ConsumerConfig;
use super::time::Time;

/// A request for one page of stream or consumer names or details.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ListRequest {
    offset: i64,
    subject: String,
}

impl ListRequest {
    /// Restricts the list to streams whose subjects overlap this filter.
    pub(crate) fn filter(&self) -> Option<&str> {
        (!self.subject.is_empty()).then_some(&*self.subject)
    }

    pub(crate) fn offset(&self) -> usize {
        usize::try_from(self.offset).unwrap_or(0)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamInfo {
    offset: i64,
    deleted_details: bool,
    subjects_filter: String,
}

impl From<StreamInfo> for streams::InfoOptions {
    fn from(json: StreamInfo) -> Self {
        Self {
            deleted_details: json.deleted_details,
            subjects_filter: non_empty(json.subjects_filter),
            offset: usize::try_from(json.offset).unwrap_or(0),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Purge {
    pub(crate) seq: u64,
    filter: String,
    pub(crate) keep: u64,
}

impl From<Purge> for streams::PurgeOptions {
    fn from(json: Purge) -> Self {
        Self {
            filter: non_empty(json.filter),
            below_seq: json.seq,
            keep: json.keep,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MessageDelete {
    pub(crate) seq: u64,
    pub(crate) no_erase: bool,
}

/// Selects one or more stored messages.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MessageGet {
    pub(crate) seq: u64,
    pub(crate) last_by_subj: String,
    pub(crate) next_by_subj: String,
    pub(crate) batch: i64,
    pub(crate) max_bytes: i64,
    pub(crate) start_time: Option<Time>,
    pub(crate) multi_last: Vec<String>,
    pub(crate) up_to_seq: u64,
    pub(crate) up_to_time: Option<Time>,
    pub(crate) no_hdr: bool,
}

impl MessageGet {
    /// Whether the request has any selector.
    pub(crate) fn has_selector(&self) -> bool {
        self.seq > 0
            || !self.last_by_subj.is_empty()
            || !self.next_by_subj.is_empty()
            || self.start_time.is_some()
            || !self.multi_last.is_empty()
    }

    /// Whether the request has mutually exclusive selectors.
    pub(crate) fn is_contradictory(&self) -> bool {
        let seq = self.seq > 0;
        let last = !self.last_by_subj.is_empty();
        let time = self.start_time.is_some();
        let next = !self.next_by_subj.is_empty();
        (seq && (last || time)) || (last && (time || next))
    }

    /// Converts to a query for a single message.
    pub(crate) fn to_single_query(&self) -> streams::GetMessage {
        let subject = || non_empty(self.next_by_subj.clone());
        match (self.start_time, subject()) {
            (Some(start), subject) => streams::GetMessage::Since {
                subject,
                start_ns: start.0,
            },
            (None, Some(subject)) => streams::GetMessage::NextBySubject {
                subject,
                seq: self.seq,
            },
            (None, None) if self.seq > 0 => streams::GetMessage::Seq(self.seq),
            (None, None) => streams::GetMessage::LastBySubject(self.last_by_subj.clone().into()),
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerCreate {
    pub(crate) stream_name: String,
    pub(crate) config: ConsumerConfig,
    action: Action,
    pub(crate) pedantic: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    #[serde(rename = "")]
    CreateOrUpdate,
    Create,
    Update,
}

impl ConsumerCreate {
    pub(crate) fn action(&self) -> streams::Action {
        match self.action {
            Action::CreateOrUpdate => streams::Action::CreateOrUpdate,
            Action::Create => streams::Action::Create,
            Action::Update => streams::Action::Update,
        }
    }
}

/// Removes a node from a stream's replicas, or from the cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RemovePeer {
    /// Node name or ID.
    pub(crate) peer: Box<str>,
    /// Node ID. Takes precedence over `peer`.
    pub(crate) peer_id: Box<str>,
}

/// The body of a node administration request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeRequest {
    /// Node name or ID.
    pub(crate) node: Box<str>,
    /// Proceeds although the node is unreachable.
    pub(crate) force: bool,
    /// Accepts the loss of streams that only this node holds.
    pub(crate) accept_loss: bool,
}

/// A request to transfer leadership.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StepDown {
    pub(crate) placement: Placement,
}

/// Constraints on the new leader.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Placement {
    cluster: Box<str>,
    tags: Vec<Box<str>>,
    preferred: Box<str>,
}

impl From<Placement> for streams::LeaderPlacement {
    fn from(json: Placement) -> Self {
        Self {
            preferred: json.preferred,
            cluster: json.cluster,
            tags: json.tags,
        }
    }
}

/// A pull request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NextRequest {
    pub(crate) expires: i64,
    pub(crate) batch: i64,
    pub(crate) max_bytes: i64,
    pub(crate) no_wait: bool,
    pub(crate) idle_heartbeat: i64,
    pub(crate) id: String,
    pub(crate) min_pending: i64,
    pub(crate) min_ack_pending: i64,
    pub(crate) group: String,
    pub(crate) priority: i64,
    /// The reader's flow control window, sent only between nodes: the last consumer sequence received, and the credit after it.
    pub(crate) mainstem_window: Option<(u64, u64)>,
    /// Whether the window is a drain (format 7).
    pub(crate) mainstem_drain: bool,
}

/// The argument of `-NAK`: the redelivery delay in nanoseconds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Nak {
    pub(crate) delay: i64,
}

fn non_empty(text: String) -> Option<Box<str>> {
    (!text.is_empty()).then(|| text.into())
}
