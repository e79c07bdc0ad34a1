//! The metadata that marks streams being migrated, and the consumers of mirrors and sources.

use std::borrow::Cow;

use super::{AckPolicy, ConsumerConfig, StreamConfig};
use crate::error::Error;

/// Set while a migration fills the stream.
pub const IMPORTING_KEY: &str = "mainstem.importing";
/// Names the mirror or sourcing stream that a consumer belongs to.
const HOLDER_KEY: &str = "mainstem.held_for";

pub const HOLD_IS_RESERVED: Error = Error::ConsumerCreate(Cow::Borrowed(
    "the consumers of mirrors and sources are managed by the server",
));

impl StreamConfig {
    /// Whether a migration is filling the stream, during which only `Import` commands may store messages.
    #[inline]
    pub fn is_importing(&self) -> bool {
        self.metadata.contains_key(IMPORTING_KEY)
    }
}

impl ConsumerConfig {
    /// Builds the configuration of a consumer that keeps messages in a work-queue or interest stream until the stream `holder`
    /// has copied them.
    pub fn for_holder(name: &str, holder: &str, filter_subjects: Vec<Box<str>>) -> Self {
        Self {
            durable: name.into(),
            name: name.into(),
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: 30_000_000_000,
            max_deliver: -1,
            max_waiting: 1,
            max_ack_pending: 1,
            filter_subjects,
            metadata: [(HOLDER_KEY.into(), holder.into())].into(),
            ..Self::default()
        }
    }

    /// Name of the stream that this consumer holds messages for.
    pub fn holder(&self) -> Option<&str> {
        self.metadata.get(HOLDER_KEY).map(|name| &**name)
    }
}
