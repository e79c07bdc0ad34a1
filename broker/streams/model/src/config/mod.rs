//! Stream and consumer configuration. Field names follow NATS.

mod codec;
mod consumer;
mod consumer_check;
mod consumer_policy_check;
mod import;
mod share;
mod stream;
mod stream_check;
mod stream_codec;
mod stream_flow_check;
mod tiering;

pub use codec::InvalidConfig;
pub use consumer::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub use consumer_check::{ConsumerLimits, check_consumer_update};
pub use consumer_policy_check::check_group_name;
pub use import::{HOLD_IS_RESERVED, IMPORTING_KEY};
pub use mainstem_core::transform::SubjectTransform;
pub use share::{share_consumer_name, share_group_of};
pub use stream::{
    Compression, Discard, ExternalStream, PersistMode, Republish, Retention, SourceConsumer, Storage,
    StreamConfig, StreamConsumerLimits, StreamPlacement, StreamSource,
};
pub use stream_check::{StreamLimits, check_stream_update};
pub use stream_flow_check::is_republish_target;
pub use tiering::LocalRetention;

use std::collections::BTreeMap;

/// Metadata key whose value `nothing` makes a stream capture no subjects, for streams that are published to by name. Otherwise a
/// stream without subjects captures its own name.
pub const CAPTURES_KEY: &str = "mainstem.captures";

/// Metadata key that makes `max_bytes` a soft limit: the stream's owner trims it to that size with `Streams::trim`.
pub const SOFT_LIMIT_KEY: &str = "mainstem.soft_limit";

/// Consumer metadata key that enables delivery ownership. An owner receives ack confirmations on subjects below its inbox, which
/// identifies it: different leaders may use the same delivery numbers.
pub const OWNED_KEY: &str = "mainstem.owned";

/// The highest sequence. Unreachable in practice, and far enough below `u64::MAX` that arithmetic on sequences cannot overflow.
pub const MAX_SEQ: u64 = 1 << 62;

/// Maximum length of a stream or durable consumer name.
pub const MAX_NAME_BYTES: usize = 255;
pub const MAX_DESCRIPTION_BYTES: usize = 4 * 1024;
/// Maximum total size of metadata keys and values.
pub const MAX_METADATA_BYTES: usize = 128 * 1024;

/// Maximum subjects per stream. The overlap check is quadratic.
pub const MAX_SUBJECTS: usize = 4096;
/// Maximum filters per consumer. The overlap check is quadratic, and each message is matched against all filters.
pub const MAX_FILTERS: usize = 1024;

/// User-defined key-value pairs of a stream or consumer.
pub type Metadata = BTreeMap<Box<str>, Box<str>>;

/// Whether `name` is valid for a stream or consumer: a single subject token that is also usable as a file name.
pub fn is_valid_name(name: &str) -> bool {
    !name.is_empty()
        && !name.bytes().any(|byte| {
            matches!(
                byte,
                b'.' | b'*' | b'>' | b'\\' | b'/' | b' ' | b'\t' | b'\r' | b'\n' | 0x0c
            )
        })
}

fn metadata_bytes(metadata: &Metadata) -> usize {
    metadata.iter().map(|(key, value)| key.len() + value.len()).sum()
}
