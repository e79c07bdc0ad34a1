//! JetStream semantics: streams, their consumers, and the groups that hold them.
//!
//! Owns the tasks and timers of streams: proposals, delivery to consumers, the controller, calls between nodes and backups. It re-exports
//! what its users need of `mainstem-streams-model` and `mainstem-streams-state`. It must never know a protocol: no JSON, no
//! code numbers, no header names, no sockets. A front asks through [`Streams`] and is told through [`Outlet`].

mod account;
mod clock;
mod engine;
mod entrance;
mod handle;
mod letters;
mod outlet;
mod peers;
mod proposer;
mod queue;
mod readers;
mod registry;
mod service;
pub mod table;
mod unpack;

use async_recursion::async_recursion as boxed;
use mainstem_streams_model::{kind, level, types};
use mainstem_streams_state::{counter, from_storage, keys, meta};

pub use clock::{Clock, Sleep, SystemClock};
pub use config::{CAPTURES_KEY, OWNED_KEY};
pub use error::Error;
pub use handle::{ConsumerRef, StreamRef};
pub use keys::ledger::Period;
pub use kind::{StreamKind, TOPIC_KEY};
pub use letters::{Cause, DeadLetter, DeadLetters, QueuePolicy};
pub use mainstem_raft::check_group;
pub use mainstem_streams_model::{command, config, error, matching, timed};
pub use mainstem_streams_state::machine;
pub use meta::{NodeState, Start, ZONE_TAG};
pub use outlet::{
    Advisory, Asked, ClusterEvent, ConsumerEvent, Delivery, FrontId, Outlet, Published, Room, Selector,
    Status, Stored, Target,
};
pub use peers::{Captured, CapturesChanged, Guest};
pub use proposer::{Pipeline, PublishBatch, Publishing, Sharing};
pub use service::backup;
pub use service::calls::Service;
pub use service::enforce::ROUTE_LEASE;
pub use service::fetch::{Ends, Fetched, Growth, Kept};
pub use service::import::StoreBatch;
pub use service::messages::{Batch, BatchEnd};
pub use service::outbox::Outgoing;
pub use service::peek::{PeekCursor, PeekPage};
pub use service::replication::{Replication, UnderReplicated};
pub use service::standalone::MAX_STANDALONE_GROUPS;
pub use service::survey::{Definition, RosterNode};
pub use service::tail::Tail;
pub use service::{
    Chain, Cluster, Evened, GroupInfo, GroupUse, LEVEL, Lead, Level2, Level4, Level5, Level6, Member,
    MembersChanged, NodeError, NodeInfo, NodeOrder, Options, Parts, Place, Placement, StartError,
    StepDownError, Streams, accept_loss,
};
pub use types::{
    AccountInfo, AccountLimits, Ack, AckKind, Action, ClusterInfo, ConsumerInfo, GetBatch, GetMessage,
    InfoOptions, Page, PinnedClient, PullPriority, PullRequest, PurgeOptions, Replica, Said, SeqInfo,
    StoredMessage, StreamInfo, StreamSummary, Window,
};
