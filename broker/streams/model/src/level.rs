//! Format versions, and the tokens that commands of a newer format require.

/// The newest format version that this build supports. Raise it with each new kind of command, since an unknown command stops
/// the group on an older node.
pub const LEVEL: u32 = 6;

/// Proof that format version `N`, or a later one, is active.
#[derive(Clone, Copy, Debug)]
pub struct Level<const N: u32>(());

/// Idempotent producers, transactions, compaction, and messages that streams share.
pub type Level2 = Level<2>;
/// Durable routing across protocols, and protobuf calls between nodes.
pub type Level4 = Level<4>;
/// The schema registry, HTTP sessions, stored Kafka groups and conditional stream updates.
pub type Level5 = Level<5>;
/// The current format. The architecture page lists its contents.
pub type Level6 = Level<6>;

impl From<Level6> for Level5 {
    fn from(_: Level6) -> Self {
        Self(())
    }
}

impl From<Level5> for Level4 {
    fn from(_: Level5) -> Self {
        Self(())
    }
}

/// Creates a token. Only the stream service calls this, once it has seen that version `N` is active; it does not re-export it.
pub const fn assume_active<const N: u32>() -> Level<N> {
    Level(())
}
