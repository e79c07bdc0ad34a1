//! nats-server's version metadata on streams and consumers. The required API level is stored. The server's version and API level
//! are only added to responses.

use mainstem_streams::config::{
    AckPolicy, ConsumerConfig, Metadata, PersistMode, PriorityPolicy, StreamConfig,
};
use wire_nats::NATS_VERSION;

/// The JetStream API level that this server supports.
pub const API_LEVEL: u32 = 4;

const REQUIRED_LEVEL_KEY: &str = "_nats.req.level";
const VERSION_KEY: &str = "_nats.ver";
const LEVEL_KEY: &str = "_nats.level";

/// Records the API level that a stream requires, and removes the response-only keys.
pub(crate) fn set_stream_api_level(config: &mut StreamConfig) {
    let is_async = config.persist_mode == PersistMode::Async;
    let required = if config.allow_batched {
        "4"
    } else if config.allow_msg_counter || config.allow_atomic || config.allow_msg_schedules || is_async {
        "2"
    } else if config.allow_msg_ttl || config.subject_delete_marker_ttl_ns > 0 {
        "1"
    } else {
        "0"
    };
    set_required_level(&mut config.metadata, required);
}

/// Records the API level that a consumer requires, and removes the response-only keys.
pub(crate) fn set_consumer_api_level(config: &mut ConsumerConfig) {
    let required = if config.ack_policy == AckPolicy::FlowControl {
        "4"
    } else if config.pause_until_ns > 0 || config.priority_policy != PriorityPolicy::None {
        "1"
    } else {
        "0"
    };
    set_required_level(&mut config.metadata, required);
}

fn set_required_level(metadata: &mut Metadata, required: &str) {
    metadata.remove(VERSION_KEY);
    metadata.remove(LEVEL_KEY);
    metadata.insert(REQUIRED_LEVEL_KEY.into(), required.into());
}

/// Adds this server's version and API level to the metadata in a response.
pub(crate) fn add_server_version(metadata: &mut Metadata) {
    metadata.insert(VERSION_KEY.into(), NATS_VERSION.into());
    metadata.insert(LEVEL_KEY.into(), API_LEVEL.to_string().into());
}
