//! Finds the streams whose backpressure depends on a given stream, to detect cycles.

use std::sync::Arc;

use crate::Streams;
use crate::command::StreamId;
use crate::config::{Retention, StreamConfig};
use crate::handle::StreamRef;
use crate::matching::overlap;
use crate::meta::StreamRecord;

impl Streams {
    /// Returns the streams that fill up, directly or through others, while `stream` refuses republished or mirrored copies. A
    /// copy from `stream` to one of them closes a [cycle](crate::command::Cycle). This scans all streams of the account.
    pub fn upstream_streams(&self, stream: &StreamRef) -> Vec<StreamId> {
        let may_wait = |record: &&Arc<StreamRecord>| {
            record.config.republish.is_some() || record.config.retention != Retention::Limits
        };
        let (start, mut unvisited) = self.meta.with(|catalog| {
            let candidates = catalog.in_account(stream.account()).filter(may_wait);
            (catalog.get(stream.id()), candidates.cloned().collect::<Vec<_>>())
        });
        let mut pending = Vec::from_iter(start);
        let mut found = Vec::new();
        while let Some(destination) = pending.pop() {
            for sender in unvisited.extract_if(.., |sender| waits_for(&sender.config, &destination.config)) {
                found.push(sender.id);
                pending.push(sender);
            }
        }
        found
    }
}

/// Whether `sender` keeps messages until `destination` has their copies.
fn waits_for(sender: &StreamConfig, destination: &StreamConfig) -> bool {
    let is_held = sender.retention != Retention::Limits
        && destination.origins().any(|origin| origin.name == sender.name);
    is_held
        || sender.active_republish().is_some_and(|republish| {
            let output = republish.transform.output_filter();
            // A Kafka topic's subject filters (`mainstem.from`) cannot be parsed in this crate, so assume that they match.
            destination.metadata.contains_key("mainstem.from")
                || destination
                    .subjects
                    .iter()
                    .any(|subject| overlap(subject, &output))
        })
}
