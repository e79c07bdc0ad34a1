//! The openraft type configuration, and aliases for the resulting types.

use std::fmt;

use bytes::Bytes;

use crate::machine::Reply;

openraft::declare_raft_types!(
    /// This crate's type configuration for openraft.
    pub Types:
        D = Data,
        R = Reply,
        AsyncRuntime = crate::runtime::Runtime,
);

pub type NodeId = u64;
pub type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub type LeaderId = openraft::type_config::alias::LeaderIdOf<Types>;
pub type Vote = openraft::type_config::alias::VoteOf<Types>;
pub type Entry = openraft::type_config::alias::EntryOf<Types>;
pub type Membership = openraft::Membership<NodeId, openraft::BasicNode>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;
pub type Snapshot = openraft::type_config::alias::SnapshotOf<Types, ()>;
pub type Raft = openraft::Raft<Types, crate::apply::Applier>;

/// The opaque payload of a proposal.
#[derive(Clone, Default)]
pub struct Data {
    pub(crate) bytes: Bytes,
    /// The same buffer, extended by an entry's trailer. If that is its own entry's, the log takes it without a copy.
    pub(crate) stored: Option<Bytes>,
}

impl From<Bytes> for Data {
    fn from(bytes: Bytes) -> Data {
        Data { bytes, stored: None }
    }
}

impl PartialEq for Data {
    fn eq(&self, other: &Data) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Data {}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}
