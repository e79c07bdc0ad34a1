//! JetStream semantics: streams, their consumers, and the groups that hold them.
//!
//! Owns what a stream and a consumer are: configuration, limits, sequences, deduplication, acknowledgements,
//! redelivery; how commands become entries of a group's log and what applying them does; names and placement. Uses
//! `raft` to agree on entries, `storage` to keep rows and read messages, and `core`'s trie for filters. It must never know a protocol: no JSON, no
//! code numbers, no header names, no sockets. A front asks through [`Streams`] and is told through [`Outlet`].

mod account;
pub mod backup;
mod clock;
pub mod command;
pub mod config;
mod counter;
mod engine;
mod entrance;
pub mod error;
mod handle;
mod keys;
mod kind;
mod letters;
mod level;
pub mod machine;
pub mod matching;
mod meta;
mod outlet;
mod peers;
mod proposer;
mod queue;
mod readers;
mod registry;
mod service;
pub mod table;
pub mod timed;
mod types;
mod unpack;

use async_recursion::async_recursion as boxed;

pub use clock::{Clock, Sleep, SystemClock};
pub use config::{CAPTURES_KEY, OWNED_KEY};
pub use error::Error;
pub use handle::{ConsumerRef, StreamRef};
pub use keys::ledger::Period;
pub use kind::{StreamKind, TOPIC_KEY};
pub use letters::{Cause, DeadLetter, DeadLetters, QueuePolicy};
pub use mainstem_raft::check_group;
pub use meta::{NodeState, Start, ZONE_TAG};
pub use outlet::{
    Advisory, Asked, ClusterEvent, ConsumerEvent, Delivery, FrontId, Outlet, Published, Room, Selector,
    Status, Stored, Target,
};
pub use peers::{Captured, CapturesChanged, Guest};
pub use proposer::{Pipeline, PublishBatch, Publishing, Sharing};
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
