//! How streams and consumers are configured. The names are NATS's.

mod codec;
mod consumer;
mod consumer_check;
mod consumer_policy_check;
mod import;
mod stream;
mod stream_check;
mod stream_codec;
mod stream_flow_check;
mod transform;

pub use codec::InvalidConfig;
pub use consumer::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub use consumer_check::{ConsumerLimits, check_consumer_update};
pub use consumer_policy_check::check_group_name;
pub use import::HOLD_IS_RESERVED;
pub use stream::{
    Compression, Discard, ExternalStream, PersistMode, Republish, Retention, SourceConsumer, Storage,
    StreamConfig, StreamConsumerLimits, StreamPlacement, StreamSource,
};
pub use stream_check::{StreamLimits, check_stream_update};
pub use stream_flow_check::is_republish_target;
pub use transform::SubjectTransform;

use std::collections::BTreeMap;

/// Says in a stream's metadata that it captures `nothing`, as one that is published to by its name does. A stream without subjects
/// captures its name otherwise.
pub const CAPTURES_KEY: &str = "mainstem.captures";

/// Metadata key of a stream whose owner trims it to `max_bytes` with `Streams::trim`. Format 5.
pub const SOFT_LIMIT_KEY: &str = "mainstem.soft_limit";

/// Consumers whose deliveries have owners say so by this key of their metadata. An owner waits for confirmations at subjects below its
/// inbox, as different leaders may number their deliveries alike.
pub const OWNED_KEY: &str = "mainstem.owned";

/// The highest sequence: far beyond what is ever reached, and far enough from where numbers end that none overflows.
pub const MAX_SEQ: u64 = 1 << 62;

/// Longest name of a stream or a durable consumer, in bytes.
pub const MAX_NAME_BYTES: usize = 255;
/// Longest description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 4 * 1024;
/// Most bytes of keys and values of the metadata.
pub const MAX_METADATA_BYTES: usize = 128 * 1024;

/// Subjects of a stream at most: each is compared with each.
pub const MAX_SUBJECTS: usize = 4096;
/// Filters of a consumer at most: so is each of them, and every message with all.
pub const MAX_FILTERS: usize = 1024;

/// What users attach to a stream or a consumer.
pub type Metadata = BTreeMap<Box<str>, Box<str>>;

/// What a stream or a consumer may be called: one token that is also a file name.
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
