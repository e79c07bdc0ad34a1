//! Filters out openraft's error log lines that do not indicate a failure.
//!
//! openraft logs an error for each call that is in flight when its Raft group stops, even deliberately, and for each caller that
//! stops waiting. Real failures are kept: a failed group logs the cause, and so does each call that fails as a result.

use std::fmt;

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The log target of openraft's API, as opposed to its core, storage and replication.
const API_TARGET: &str = "openraft::raft";

const HARMLESS_PHRASES: [&str; 7] = [
    // The group was shut down.
    ": raft stopped",
    // These messages only repeat that a call got no response. The cause is logged separately.
    "failed to receive from RaftCore",
    "rx recv error",
    // The caller was cancelled.
    "to-Raft tx send error",
    "failed to send response to user tx",
    // A membership change was refused or interrupted, as by a leadership transfer. The controller logs that, and retries.
    "the first step error",
    "the second step error",
];

pub(super) struct HarmlessErrors;

impl<S: Subscriber> Layer<S> for HarmlessErrors {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let mut is_harmless = false;
        if event.metadata().target().starts_with(API_TARGET) {
            event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
                let text = format!("{value:?}");
                is_harmless |= HARMLESS_PHRASES.iter().any(|phrase| text.contains(phrase));
            });
        }
        !is_harmless
    }
}
