//! Migrates the deadlines of repeating schedules. nats-server does not report them, but each message that a schedule produces
//! carries the next deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mainstem_record::headers::value;
use mainstem_streams_model::timed::{NEXT_HEADER, SCHEDULE_HEADER, SCHEDULER_HEADER};
use serde_json::json;

use super::api::parse_unix_nanos;
use super::reader::Message;
use super::stream::{Snapshot, StreamTask};

const SCHEDULES_PER_REQUEST: usize = 256;
/// Time to wait for a due schedule's message to be stored. nats-server stores it up to 250 ms after the deadline.
const FIRING_DELAY: Duration = Duration::from_secs(1);

/// Repeating schedules by subject: the schedule's sequence, and the next deadline according to its latest firing.
#[derive(Default)]
pub(super) struct Schedules(BTreeMap<Vec<u8>, (u64, Option<String>)>);

impl Schedules {
    /// Records a message. Call it for each of the stream's messages, in order.
    pub(super) fn observe(&mut self, message: &Message) -> Result<()> {
        let headers = message.headers()?;
        // A one-shot (`@at`) schedule has its deadline in its own header, so it needs no tracking.
        if value(&headers, SCHEDULE_HEADER).is_some_and(|pattern| !pattern.starts_with(b"@at ")) {
            self.0.insert(message.subject.clone().into(), (message.seq, None));
        } else if let Some((_, next)) =
            value(&headers, SCHEDULER_HEADER).and_then(|subject| self.0.get_mut(subject))
            && let Some(time) = value(&headers, NEXT_HEADER).map(String::from_utf8_lossy)
            && parse_unix_nanos(&time) > 0
        {
            *next = Some(time.into_owned());
        }
        Ok(())
    }

    /// Waits until the firings that were due at the snapshot are stored, because [`import`](Self::import) counts them as done.
    pub(super) async fn await_firings(&self, snapshot: &Snapshot) {
        if !self.0.is_empty() {
            tokio::time::sleep_until(snapshot.taken + FIRING_DELAY).await;
        }
    }

    pub(super) async fn import(&self, task: &StreamTask<'_>, snapshot: &Snapshot) -> Result<()> {
        // No firing is later than the last message, whether or not that is still stored.
        let fired_until = &snapshot.info.state.last_ts;
        let schedules: Vec<_> = self.0.values().collect();
        for next in schedules.chunks(SCHEDULES_PER_REQUEST) {
            task.import(&json!({"schedules": {"fired_until": fired_until, "next": next}}))
                .await
                .context("cannot set the deadlines of the schedules")?;
        }
        Ok(())
    }
}
