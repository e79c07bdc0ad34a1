//! Comparing a copy with its original, message by message.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, bail};
use futures_util::future::try_join;
use serde_json::json;

use super::api::{self, parse_unix_nanos};
use super::growth::{captures_audit, is_generated};
use super::reader::{self, Message, Reader};
use super::stream::{PROGRESS_INTERVAL, StreamTask};
use crate::jetstream::{StreamConfig, StreamInfo};

const RANGES_PER_REQUEST: usize = 1024;

/// A complete stream on the target differs from the original. Another run cannot change that.
#[derive(Debug, thiserror::Error)]
#[error(
    "{difference} (the original ends at sequence {original_end}, the target at {target_end}): the target has a different stream of this name, or one of the two has changed since the migration; nothing was changed"
)]
pub(super) struct NotACopy {
    difference: String,
    original_end: u64,
    target_end: u64,
}

enum Comparison {
    Same(Message),
    /// The original's message, and a description of how the copy's differs.
    Different(Message, &'static str),
    Missing(Message),
    /// The sequence of a message that only the copy has.
    Extra(u64),
}

struct StreamComparer<'a> {
    task: &'a StreamTask<'a>,
    original: Reader<'a>,
    copy: Reader<'a>,
    last_seq: u64,
    max_age_ns: u64,
    /// The target server's time at the last stream info request.
    target_ns: u64,
    last_progress: Instant,
}

impl<'a> StreamComparer<'a> {
    fn new(task: &'a StreamTask<'a>, config: &StreamConfig, after: u64, last_seq: u64) -> Self {
        Self {
            task,
            original: task.reader(task.origin, after, last_seq),
            copy: task.reader(task.target, after, last_seq),
            last_seq,
            max_age_ns: config.max_age.try_into().unwrap_or(0),
            target_ns: 0,
            last_progress: Instant::now(),
        }
    }

    async fn next(&mut self) -> Result<Option<Comparison>> {
        loop {
            let (in_original, in_copy) = try_join(self.original.peek(), self.copy.peek()).await?;
            let Some(seq) = in_original.into_iter().chain(in_copy).min() else {
                return Ok(None);
            };
            if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
                self.last_progress = Instant::now();
                self.task
                    .print(&format!("comparing sequence {seq} of {}", self.last_seq));
            }
            let original = if in_original == Some(seq) {
                self.original.next().await?
            } else {
                None
            };
            let copy = if in_copy == Some(seq) {
                self.copy.next().await?
            } else {
                None
            };
            return Ok(Some(match (original, copy) {
                (None, _) => Comparison::Extra(seq),
                (Some(original), None) if self.is_removed(&original).await? => continue,
                (Some(original), None) => Comparison::Missing(original),
                (Some(original), Some(copy)) => match difference(&original, &copy) {
                    Some(description) => Comparison::Different(original, description),
                    None => Comparison::Same(original),
                },
            }));
        }
    }

    /// Whether the message has reached `max_age` on the target, or was deleted from the original since it was read.
    async fn is_removed(&mut self, message: &Message) -> Result<bool> {
        let task = self.task;
        if self.max_age_ns > 0 {
            let expiry_ns = message.time_ns().saturating_add(self.max_age_ns);
            if expiry_ns > self.target_ns {
                self.target_ns = parse_unix_nanos(&api::info(task.target, task.stream).await?.ts);
            }
            if expiry_ns <= self.target_ns {
                return Ok(true);
            }
        }
        Ok(reader::get(task.origin, task.stream, message.seq, false)
            .await?
            .is_none())
    }
}

fn difference(original: &Message, copy: &Message) -> Option<&'static str> {
    let is_same_time = original.time == copy.time || original.time_ns() == copy.time_ns();
    [
        (original.subject == copy.subject, "another subject"),
        (original.data == copy.data, "another payload"),
        (original.hdrs == copy.hdrs, "other headers"),
        (is_same_time, "another time"),
    ]
    .into_iter()
    .find_map(|(is_same, description)| (!is_same).then_some(description))
}

/// Compares an incomplete copy with the original, starting after sequence `after`. Deletes messages that the original no longer
/// has, such as acknowledged work queue messages. Passes the others to `visit` in order, and returns their count.
pub(super) async fn reconcile(
    task: &StreamTask<'_>,
    config: &StreamConfig,
    after: u64,
    last_seq: u64,
    mut visit: impl FnMut(&Message) -> Result<()>,
) -> Result<u64> {
    const REMEDY: &str = "delete the incomplete copy from the target to start it again";
    let mut pairs = StreamComparer::new(task, config, after, last_seq);
    let mut deleted: Vec<(u64, u64)> = Vec::new();
    let mut last_kept = after;
    let mut kept = 0;
    while let Some(pair) = pairs.next().await? {
        match pair {
            Comparison::Same(message) => {
                visit(&message)?;
                last_kept = message.seq;
                kept += 1;
            }
            Comparison::Different(Message { seq, .. }, description) => {
                bail!("message {seq} has {description} in the copy; {REMEDY}")
            }
            Comparison::Missing(Message { seq, .. }) => {
                bail!("message {seq} is missing from the copy; {REMEDY}")
            }
            Comparison::Extra(seq) => match deleted.last_mut() {
                Some((_, last)) if *last > last_kept => *last = seq,
                _ => deleted.push((seq, seq)),
            },
        }
        if deleted.len() == RANGES_PER_REQUEST {
            task.import(&json!({"deleted": std::mem::take(&mut deleted)}))
                .await?;
        }
    }
    if !deleted.is_empty() {
        task.import(&json!({"deleted": deleted})).await?;
    }
    Ok(kept)
}

/// Checks that a stream on the target is a complete copy of `original`, without changing it. Returns notes on the differences
/// that have arisen since the migration.
pub(super) async fn check_complete(
    task: &StreamTask<'_>,
    original: &StreamInfo,
    copy: &StreamInfo,
) -> Result<Vec<String>> {
    let StreamInfo { config, state, .. } = original;
    let last_seq = state.last_seq;
    let not_a_copy = |difference: String| NotACopy {
        difference,
        original_end: last_seq,
        target_end: copy.state.last_seq,
    };
    let is_same_end =
        copy.state.last_seq == last_seq && (state.messages == 0 || copy.state.last_ts == state.last_ts);
    let may_be_consumed = is_same_end && config.removes_acknowledged();
    let [mut same, mut consumed, mut generated, mut extra] = [0_u64; 4];
    // Since the migration, each server may have generated messages itself (such as advisories). A message common to both cannot
    // follow the first of them.
    let mut first_generated = None;
    let mut pairs = StreamComparer::new(task, config, 0, last_seq);
    while let Some(pair) = pairs.next().await? {
        match pair {
            Comparison::Same(_) => {
                if let Some(seq) = first_generated {
                    bail!(not_a_copy(format!(
                        "message {seq} is missing or different on the target"
                    )));
                }
                same += 1;
            }
            Comparison::Extra(_) => extra += 1,
            Comparison::Missing(_) if may_be_consumed => consumed += 1,
            Comparison::Missing(message) | Comparison::Different(message, _) if is_generated(&message)? => {
                // Ignore generated messages before the first common message: the copy's limits may have evicted them.
                first_generated = first_generated.or((same > 0).then_some(message.seq));
                generated += 1;
            }
            Comparison::Missing(Message { seq, .. }) => {
                bail!(not_a_copy(format!("message {seq} is missing from the target")))
            }
            Comparison::Different(Message { seq, .. }, description) => {
                bail!(not_a_copy(format!(
                    "message {seq} has {description} on the target"
                )))
            }
        }
    }
    let has_only_grown = same > 0 && (generated > 0 || copy.state.last_seq > last_seq);
    let is_empty_audit = state.messages == 0 && captures_audit(config);
    // Completion starts the copy's mirror or sources, which fetch what the original's had not. An empty original has no message
    // by which to recognize its copy.
    let has_caught_up =
        state.messages == 0 && copy.state.last_seq > last_seq && has_same_upstreams(config, &copy.config);
    if !(is_same_end || has_only_grown || is_empty_audit || has_caught_up) {
        let difference = if same == 0 {
            "the two streams have no message in common"
        } else {
            "the two streams end with different messages"
        };
        bail!(not_a_copy(difference.to_owned()));
    }
    let fetched = if has_caught_up {
        copy.state.messages.saturating_sub(extra)
    } else {
        0
    };
    let notes = [
        (consumed, "messages have left the copy, as acknowledged ones do"),
        (extra, "messages of the copy have left the original"),
        (fetched, "messages have reached the copy since it was completed"),
        (
            generated,
            "advisories, scheduled messages or delete markers are not in the copy",
        ),
    ];
    let notes = notes.into_iter().filter(|(count, _)| *count > 0);
    Ok(notes
        .map(|(count, description)| format!("{count} {description}"))
        .collect())
}

/// Whether the copy mirrors or sources the same streams as the original, and at least one.
fn has_same_upstreams(original: &StreamConfig, copy: &StreamConfig) -> bool {
    let names = |config: &StreamConfig| {
        let copied = config
            .upstreams()
            .filter(|source| source.external.is_none() || source.is_in_domain());
        BTreeSet::from_iter(copied.map(|source| source.name.clone()))
    };
    let upstreams = names(original);
    !upstreams.is_empty() && upstreams == names(copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_a_message_is_compared() {
        let message = |[subject, hdrs, data, time]: [&str; 4]| Message {
            seq: 1,
            subject: subject.into(),
            hdrs: hdrs.into(),
            data: data.into(),
            time: format!("2020-01-01T00:00:{time}Z"),
        };
        let original = message(["a", "", "", "01.5"]);
        for (copy, description) in [
            (["a", "", "", "01.500"], None),
            (["b", "", "", "01.5"], Some("another subject")),
            (["a", "YQ==", "", "01.5"], Some("other headers")),
            (["a", "", "YQ==", "01.5"], Some("another payload")),
            (["a", "", "", "01.500000001"], Some("another time")),
        ] {
            assert_eq!(difference(&original, &message(copy)), description);
        }
    }
}
