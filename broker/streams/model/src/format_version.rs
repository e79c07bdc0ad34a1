//! Format versions, and the tokens that commands of a newer format require.

/// The newest format version that this build supports. Raise it with each new kind of command, since an unknown command stops
/// the group on an older node.
pub const FORMAT_VERSION: u32 = 7;

/// Proof that format version `N`, or a later one, is active.
#[derive(Clone, Copy, Debug)]
pub struct ActiveFormat<const N: u32>(());

/// Proof of format version 2, which added idempotent producers, transactions, compaction, and messages that streams share.
pub type Format2 = ActiveFormat<2>;
/// Proof of format version 4, which added durable routing across protocols, and protobuf calls between nodes.
pub type Format4 = ActiveFormat<4>;
/// Proof of format version 5, which added the schema registry, HTTP sessions, stored Kafka groups and conditional stream
/// updates.
pub type Format5 = ActiveFormat<5>;
/// Proof of format version 6. The architecture page lists its contents.
pub type Format6 = ActiveFormat<6>;
/// Proof of format version 7, the current one. The architecture page lists its contents.
pub type Format7 = ActiveFormat<7>;

impl From<Format6> for Format5 {
    fn from(_: Format6) -> Self {
        Self(())
    }
}

impl From<Format5> for Format4 {
    fn from(_: Format5) -> Self {
        Self(())
    }
}

/// Creates a token. Only the stream service calls this, once it has seen that version `N` is active; it does not re-export it.
pub const fn assume_active<const N: u32>() -> ActiveFormat<N> {
    ActiveFormat(())
}
