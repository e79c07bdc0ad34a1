//! Durable JetStream consumers.

use std::collections::BTreeMap;

use mainstem_streams::config::{self, ConsumerConfig, ConsumerLimits, StreamConfig};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::bucket::Bucket;
use super::jetstream::{
    Setting, Timestamp, check_limit, check_metadata, enum_setting, require, struct_setting,
};
use super::source::{check_filter, check_name};
use crate::units::{ByteSize, Nanoseconds};
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// A durable JetStream consumer. Its position and a pause are not settings, and an update keeps them.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Consumer {
    /// The stream to read. A bucket's stream is `KV_name` or `OBJ_name`.
    pub stream: String,
    pub name: String,
    /// The topic that the stream is a partition of, if any.
    pub topic: Option<String>,
    pub description: String,
    /// Delivers only the messages on these subjects.
    pub filter_subject: String,
    /// Several filters, instead of `filter_subject`.
    pub filter_subjects: Vec<String>,
    /// Where a new consumer starts.
    pub deliver_policy: DeliverPolicy,
    /// The start for `by_start_sequence`.
    pub start_sequence: Option<u64>,
    /// The start for `by_start_time`.
    pub start_time: Option<Timestamp>,
    /// The default is `explicit`: each message needs its own acknowledgement.
    pub ack_policy: AckPolicy,
    /// The time after which an unacknowledged message is delivered again. The default is 30s.
    pub ack_wait: Option<Nanoseconds>,
    /// The `ack_wait` of each successive delivery.
    pub backoff: Vec<Nanoseconds>,
    /// The maximum number of deliveries of one message.
    pub max_deliver: Option<i64>,
    /// The maximum number of unacknowledged messages, or -1 for no limit. The default is the stream's limit, or 1000.
    pub max_ack_pending: Option<i64>,
    /// With `original`, messages are delivered at the pace at which they were published.
    pub replay_policy: ReplayPolicy,
    pub headers_only: bool,
    /// The share of acknowledgements that are reported as metrics, such as `10%`.
    pub sample_frequency: String,
    /// The idle time after which the broker deletes the consumer. The default is the stream's limit, or never.
    pub inactive_threshold: Option<Nanoseconds>,
    /// The maximum number of waiting pull requests. The default is 512.
    pub max_waiting: Option<i64>,
    /// The maximum number of messages of a pull request.
    pub max_batch: Option<i64>,
    /// The maximum size of a pull request.
    pub max_bytes: Option<ByteSize>,
    /// The maximum duration of a pull request.
    pub max_expires: Option<Nanoseconds>,
    /// How the broker chooses among waiting pull requests.
    pub priority_policy: PriorityPolicy,
    pub priority_groups: Vec<String>,
    /// How long a client stays pinned after its last pull. The default is 2m.
    pub priority_timeout: Option<Nanoseconds>,
    /// Makes this a push consumer, which delivers to this subject.
    pub deliver_subject: String,
    /// The queue group of a push consumer's subscribers.
    pub deliver_group: String,
    pub flow_control: bool,
    pub idle_heartbeat: Option<Nanoseconds>,
    /// A push consumer's maximum rate, in bits per second.
    pub rate_limit_bps: Option<u64>,
    /// The default is the stream's number of replicas.
    pub replicas: Option<i32>,
    pub memory_storage: bool,
    pub metadata: BTreeMap<String, String>,
}

struct_setting!(Consumer => ConsumerConfig {
    description, filter_subject, filter_subjects, deliver_policy, ack_policy, max_deliver, max_ack_pending,
    replay_policy, headers_only, max_waiting, max_batch, max_bytes, priority_policy, priority_groups,
    deliver_subject, deliver_group, flow_control, metadata;
    name => durable as "durable_name",
    start_sequence => opt_start_seq as "opt_start_seq",
    start_time => opt_start_time_ns as "opt_start_time",
    ack_wait => ack_wait_ns as "ack_wait",
    backoff => backoff_ns as "backoff",
    sample_frequency => sample_freq as "sample_freq",
    inactive_threshold => inactive_threshold_ns as "inactive_threshold",
    max_expires => max_expires_ns as "max_expires",
    priority_timeout => priority_timeout_ns as "priority_timeout",
    idle_heartbeat => idle_heartbeat_ns as "idle_heartbeat",
    rate_limit_bps => rate_limit_bits_per_s as "rate_limit_bps",
    replicas => num_replicas as "num_replicas",
    memory_storage => mem_storage as "mem_storage",
});

enum_setting!(DeliverPolicy as "snake_case": All, Last, New, ByStartSequence, ByStartTime, LastPerSubject);
enum_setting!(AckPolicy as "snake_case": Explicit, None, All, FlowControl);
enum_setting!(ReplayPolicy as "snake_case": Instant, Original);
enum_setting!(PriorityPolicy as "snake_case": None, Overflow, PinnedClient, Prioritized);

impl Consumer {
    /// The configuration for the JetStream API.
    pub fn api_config(&self) -> Value {
        Self::to_api(&self.to_stored())
    }
}

impl Declaration for Consumer {
    const KIND: ResourceKind = ResourceKind::Consumer;
    const SECTION: &str = "consumers";
    const REQUIRED: &[&str] = &["stream", "name"];

    fn name(&self) -> String {
        format!("{}/{}", self.stream, self.name)
    }

    fn subjects(&self) -> Vec<&str> {
        self.filter_subjects
            .iter()
            .chain([&self.filter_subject])
            .map(String::as_str)
            .collect()
    }

    fn validate(&self) -> Result<(), Invalid> {
        check_name(&self.stream, &["stream"], "stream name")?;
        check_name(&self.name, &["name"], "consumer name")?;
        for (key, subject) in [
            ("filter_subject", &self.filter_subject),
            ("deliver_subject", &self.deliver_subject),
        ] {
            if !subject.is_empty() {
                check_filter(subject, &[key])?;
            }
        }
        check_limit("max_deliver", self.max_deliver)?;
        check_limit("max_waiting", self.max_waiting)?;
        check_limit("max_batch", self.max_batch)?;
        check_metadata(&self.metadata)?;
        if let (Some(ack_wait), Some(first)) = (&self.ack_wait, self.backoff.first()) {
            require(ack_wait == first, &["ack_wait"], "`backoff` sets it")?;
        }
        let mut config = self.to_stored();
        config
            .check_unmanaged()
            .map_err(|error| Invalid::at(&["metadata"], error))?;
        let any_stream = StreamConfig {
            num_replicas: 5,
            ..StreamConfig::default()
        };
        config
            .validate(&any_stream, &ConsumerLimits::default(), false)
            .map_err(|error| Invalid::at(&[], error))
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        vec![match (&self.topic, Bucket::stored_in(&self.stream)) {
            (Some(topic), _) => ResourceKind::Topic.named(topic),
            (None, Some(bucket)) => ResourceKind::Bucket.named(bucket.name()),
            (None, None) => ResourceKind::Stream.named(&self.stream),
        }]
    }
}
