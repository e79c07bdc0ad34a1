//! JetStream semantics: streams, their consumers, and the groups that hold them.
//!
//! Owns the tasks and timers of streams: proposals, delivery to consumers, the controller, calls between nodes and backups. It re-exports
//! what its users need of `mainstem-streams-model` and `mainstem-streams-state`. It must never know a protocol: no JSON, no
//! code numbers, no header names, no sockets. A front asks through [`Streams`] and is told through [`Outlet`].

mod account;
mod api;
pub mod backup;
mod clock;
mod controller;
mod engine;
mod entrance;
mod handle;
mod letters;
mod metadata;
mod moves;
mod options;
mod outlet;
mod peers;
mod proposer;
mod queue;
mod readers;
mod reads;
mod registry;
mod replicas;
mod service;
pub mod table;
mod unpack;

use async_recursion::async_recursion as boxed;
use mainstem_streams_model::{kind, level, types};
use mainstem_streams_state::{counter, from_storage, keys, meta};

pub use api::import::StoreBatch;
pub use api::outbox::Outgoing;
pub use api::own::{Chain, Lead};
pub use api::survey::{Definition, RosterNode};
pub use clock::{Clock, Sleep, SystemClock};
pub use config::{CAPTURES_KEY, OWNED_KEY};
pub use controller::Controller;
pub use controller::nodes::{Evened, NodeError, NodeInfo, NodeOrder};
pub use controller::transfer::{Placement, StepDownError};
pub use error::Error;
pub use handle::{ConsumerRef, StreamRef};
pub use keys::ledger::Period;
pub use kind::{StreamKind, TOPIC_KEY};
pub use letters::{Cause, DeadLetter, DeadLetters, QueuePolicy};
pub use level::{LEVEL, Level2, Level4, Level5, Level6};
pub use mainstem_raft::check_group;
pub use mainstem_streams_model::{command, config, error, matching, timed};
pub use mainstem_streams_state::machine;
pub use meta::{NodeState, Start, ZONE_TAG};
pub use metadata::cluster::Place;
pub use metadata::enforce::ROUTE_LEASE;
pub use metadata::replication::{Replication, UnderReplicated};
pub use options::Options;
pub use outlet::{
    Advisory, Asked, ClusterEvent, ConsumerEvent, Delivery, FrontId, Outlet, Published, Room, Selector,
    Status, Stored, Target,
};
pub use peers::calls::Service;
pub use peers::{Captured, CapturesChanged, Guest};
pub use proposer::{Pipeline, PublishBatch, Publishing, Sharing};
pub use reads::fetch::{Ends, Fetched, Growth, Kept};
pub use reads::messages::{Batch, BatchEnd};
pub use reads::peek::{PeekCursor, PeekPage};
pub use reads::tail::Tail;
pub use replicas::groups::{GroupInfo, GroupUse, Member};
pub use replicas::standalone::MAX_STANDALONE_GROUPS;
pub use service::Streams;
pub use service::loss::accept_loss;
pub use service::start::{Cluster, MembersChanged, Parts, StartError};
pub use types::{
    AccountInfo, AccountLimits, Ack, AckKind, Action, ClusterInfo, ConsumerInfo, GetBatch, GetMessage,
    InfoOptions, Page, PinnedClient, PullPriority, PullRequest, PurgeOptions, Replica, Said, SeqInfo,
    StoredMessage, StreamInfo, StreamSummary, Window,
};
