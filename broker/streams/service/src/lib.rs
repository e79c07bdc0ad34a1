//! JetStream semantics: streams, their consumers, and the Raft groups that hold them.
//!
//! Owns the tasks and timers of streams: proposals, delivery to consumers, the controller, calls between nodes and backups. It
//! re-exports the parts of `mainstem-streams-model` and `mainstem-streams-state` that its users need. It must not depend on any
//! protocol: no JSON, error codes, header names or sockets. Frontends call [`Streams`] and receive callbacks through
//! [`StreamEvents`].

mod account;
mod api;
pub mod backup;
mod clock;
mod controller;
mod dead_letters;
mod delivery;
mod events;
mod handle;
mod ingress;
mod instants;
mod integrity;
mod limits;
mod memory_backlogs;
mod metadata;
mod moves;
mod options;
mod peers;
mod proposer;
mod queue;
mod queue_events;
mod readers;
mod reads;
mod registry;
mod replica_manager;
mod service;
pub mod share;
mod spans;
pub mod table;
pub mod tier;
mod trusted_time;
mod unpack;
pub mod version;

use async_recursion::async_recursion as boxed;
use mainstem_streams_model::{format_version, kind, types};
use mainstem_streams_state::{counter, from_storage, keys, meta};

pub use account::Reserve;
pub use api::frontend_writes::{Leadership, WriteChain};
pub use api::import::StoreBatch;
pub use api::outbox::OutboxMessage;
pub use api::survey::StreamDefinition;
pub use clock::{Clock, Sleep, SystemClock};
pub use config::{CAPTURES_KEY, OWNED_KEY};
pub use controller::Controller;
pub use controller::maintenance::{MaintenanceError, MaintenanceStatus};
pub use controller::nodes::{NodeCommand, NodeError, NodeInfo, RebalanceStep};
pub use controller::service_state::ServiceState;
pub use controller::transfer::{LeaderPlacement, StepDownError};
pub use dead_letters::{DeadLetter, DeadLetterCause, DeadLetters, DelayedRetry, QueuePolicy};
pub use delivery::announce_dropped_clients;
pub use error::Error;
pub use events::{
    Advisory, CallResponse, ClusterEvent, ConsumerEvent, Delivery, DeliveryCapacity, FrontId, Published,
    Status, Stored, StreamEvents, Target,
};
pub use format_version::{FORMAT_VERSION, Format8};
pub use handle::{ConsumerRef, StreamRef};
pub use integrity::{IntegrityStatus, UnreadableMessages};
pub use keys::transaction_state::TimestampPeriod;
pub use kind::{StreamKind, TOPIC_KEY};
pub use limits::{DiskUsage, Headroom, StorageQuota};
pub use mainstem_raft::{applied_end, check_group, committed_end};
pub use mainstem_storage::ScrubStatus;
pub use mainstem_streams_model::{command, config, error, matching, timed};
pub use mainstem_streams_state::machine;
pub use memory_backlogs::MemoryBacklog;
pub use meta::{NodeState, StartId, ZONE_TAG};
pub use metadata::cluster::LeaderLocation;
pub use metadata::enforce::ROUTE_LEASE;
pub use metadata::replication::{Replication, UnderReplicated, WANTED_REPLICAS_KEY};
pub use options::Options;
pub use peers::calls::Service;
pub use peers::rebuild::{RebuildBlocked, check_rebuild};
pub use peers::{CapturedSubjects, CapturesChanged, ClientOnlyNode};
pub use proposer::{Pipeline, PublishBatch, Sharing, StreamPublisher};
pub use queue_events::{QueueEvents, Selector};
pub use reads::fetch::{FetchedRecord, GrowthWatch, RecordContent, StreamBounds};
pub use reads::messages::{Batch, BatchEnd};
pub use reads::peek::{PeekCursor, PeekPage};
pub use reads::tail::Tail;
pub use replica_manager::groups::{GroupInfo, GroupUsage, KnownNode, Member};
pub use replica_manager::standalone::MAX_STANDALONE_GROUPS;
pub use replica_manager::unavailable::UnavailableGroup;
pub use service::Streams;
pub use service::handles::{Cluster, Consumers, Publishing, Reads};
pub use service::loss::accept_loss;
pub use service::start::{ClusterSetup, MembersChanged, ServiceParts, StartError};
pub use spans::{commit_parent, error_type};
pub use trusted_time::{ClockStatus, TrustedClock};
pub use types::{
    AccountInfo, AccountLimits, Ack, AckKind, Action, ClusterInfo, ConsumerInfo, ConsumerInput, GetBatch,
    GetMessage, InfoOptions, Page, PinnedClient, PullPriority, PullRequest, PurgeOptions, ReplicaInfo,
    SeqInfo, StoredMessage, StreamInfo, StreamSummary, Window,
};
