//! `mainstem topic consume`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use mainstem_admin_api::verbs::topics::{Fetch, GetTopic, Offsets, Record};
use serde_json::json;

use crate::Server;
use crate::admin::{joined, note, warn};
use crate::message::{Header, put_bytes, put_headers};
use crate::position::Position;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the command asks whether partitions without a leader are back.
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Consume {
    topic: String,
    /// Where to start in each partition: earliest, latest, an offset, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "position", default_value = "earliest")]
    from: Position,
    /// Start at the end, like --from latest
    #[arg(long, conflicts_with = "from")]
    new: bool,
    /// Read only this partition
    #[arg(long, value_name = "number")]
    partition: Option<u32>,
    /// Exit after this many records
    #[arg(long, short = 'n', value_name = "count")]
    count: Option<u64>,
    /// Exit at the current end
    #[arg(long)]
    no_follow: bool,
}

impl Consume {
    /// The offsets to print from a partition, or `None` if it has no leader.
    fn select(&self, offsets: &Offsets) -> Result<Option<Range<i64>>> {
        let (Some(start), Some(end)) = (offsets.start, offsets.end) else {
            return Ok(None);
        };
        let first = match self.from {
            Position::Earliest if !self.new => start,
            Position::Earliest | Position::Latest => end,
            Position::Time(_) => offsets
                .at_time
                .context("the response has no offset for the time")?,
            Position::Number(wanted) => {
                let nearest = i64::try_from(wanted).unwrap_or(end).min(end).max(start);
                if nearest as u64 != wanted {
                    warn(&format!(
                        "partition {} has no offset {wanted}: starting at {nearest}",
                        offsets.partition
                    ));
                }
                nearest
            }
        };
        Ok(Some(first..if self.no_follow { end } else { i64::MAX }))
    }
}

#[derive(Default)]
struct Progress {
    /// The offsets that remain to be printed, for each partition whose start is known.
    unread: BTreeMap<i32, Range<i64>>,
    leaderless: BTreeSet<i32>,
    /// The offset at which each partition has last waited for tiered storage.
    stalled: BTreeMap<i32, i64>,
}

impl Progress {
    fn start(args: &Consume, mut partitions: &[Offsets]) -> Result<Self> {
        if let Some(only) = args.partition {
            let last = partitions.len().saturating_sub(1);
            let found = partitions.get(only as usize).with_context(|| {
                format!(
                    "topic {:?} has no partition {only}: its last is {last}",
                    args.topic
                )
            })?;
            partitions = std::slice::from_ref(found);
        }
        let mut progress = Self::default();
        for offsets in partitions {
            if let Some(unread) = args.select(offsets)? {
                progress.unread.insert(offsets.partition, unread);
            } else {
                progress.mark_leaderless(offsets.partition);
            }
        }
        Ok(progress)
    }

    /// Reports the partitions that have a leader again, and starts those that had none from the beginning.
    fn resume(&mut self, args: &Consume, partitions: &[Offsets]) -> Result<()> {
        for offsets in partitions {
            let partition = offsets.partition;
            if offsets.end.is_none() || !self.leaderless.remove(&partition) {
                continue;
            }
            let unread = match self.unread.entry(partition) {
                Entry::Occupied(started) => started.into_mut(),
                Entry::Vacant(entry) => entry.insert(args.select(offsets)?.unwrap_or_default()),
            };
            note(&format!(
                "note: partition {partition} is back: continuing at offset {}",
                unread.start
            ))?;
        }
        Ok(())
    }

    fn mark_leaderless(&mut self, partition: i32) {
        if self.leaderless.insert(partition) {
            warn(&format!(
                "partition {partition} has no leader, so it cannot be read now"
            ));
        }
    }

    /// The next offset of each partition that is not finished.
    fn cursors(&self) -> Vec<(i32, i64)> {
        let unfinished = self.unread.iter().filter(|(_, unread)| !unread.is_empty());
        unfinished
            .map(|(partition, unread)| (*partition, unread.start))
            .collect()
    }
}

impl Server {
    pub(super) async fn consume(&self, args: &Consume) -> Result<()> {
        let topic = &args.topic;
        let offsets = self.offsets_for(args).await?;
        let mut progress = Progress::start(args, &offsets)?;
        let mut partitions = offsets.len() as i32;
        let mut located = Instant::now();
        let mut count = args.count.unwrap_or(u64::MAX);
        let mut turn = 0;
        while count > 0 {
            if !progress.leaderless.is_empty() && located.elapsed() >= LEADER_POLL_INTERVAL {
                progress.resume(args, &self.offsets_for(args).await?)?;
                located = Instant::now();
            }
            let mut cursors = progress.cursors();
            if cursors.is_empty() && args.no_follow {
                progress
                    .leaderless
                    .retain(|partition| !progress.unread.contains_key(partition));
                ensure!(
                    progress.leaderless.is_empty(),
                    "the output lacks these partitions: {}",
                    joined(&progress.leaderless)
                );
                break;
            }
            // A busy partition must not starve the others.
            turn = (turn + 1) % cursors.len().max(1);
            cursors.rotate_left(turn);
            let verb = Fetch {
                topic: topic.clone(),
                cursors,
            };
            let response = self.topic_request(topic, &verb).await?;
            let mut is_idle = true;
            for ((partition, offset), fetched) in verb.cursors.into_iter().zip(response.fetched) {
                if fetched.unavailable {
                    progress.mark_leaderless(partition);
                }
                if fetched.stalled && progress.stalled.insert(partition, offset) != Some(offset) {
                    warn(&format!(
                        "partition {partition} is waiting for tiered storage at offset {offset}"
                    ));
                }
                let unread = progress.unread.entry(partition).or_default();
                let records = fetched.records.iter().filter(|record| record.offset < unread.end);
                for record in records.take(count as usize) {
                    self.print_record(partition, record)?;
                    count -= 1;
                }
                unread.start = fetched.next;
                is_idle &= fetched.next == offset;
            }
            if !args.no_follow && args.partition.is_none() {
                for added in partitions..response.partitions as i32 {
                    progress.unread.insert(added, 0..i64::MAX);
                }
                partitions = partitions.max(response.partitions as i32);
            }
            if is_idle {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Looks up the offsets of all partitions.
    async fn offsets_for(&self, args: &Consume) -> Result<Vec<Offsets>> {
        let mut verb = GetTopic {
            topic: args.topic.clone(),
            ..GetTopic::default()
        };
        if let Position::Time(time) = args.from {
            verb.time_ms = Some(time.as_millisecond());
        }
        Ok(self.topic_request(&args.topic, &verb).await?.partitions)
    }

    fn print_record(&self, partition: i32, record: &Record) -> Result<()> {
        let key = decode(record.key.as_deref())?;
        let offset = record.offset;
        let mut fields =
            json!({"partition": partition, "offset": offset, "timestamp_ms": record.timestamp_ms});
        put_headers(&mut fields, &decode_headers(&record.exact_headers)?);
        put_bytes(&mut fields, "key", key.as_deref());
        let key = key
            .map(|key| format!("{}: ", String::from_utf8_lossy(&key)))
            .unwrap_or_default();
        self.print_line(
            &format!("[{partition}:{offset}] {key}"),
            fields,
            decode(record.value.as_deref())?.as_deref(),
        )
    }
}

fn decode(text: Option<&str>) -> Result<Option<Vec<u8>>> {
    Ok(text.map(|text| BASE64_STANDARD.decode(text)).transpose()?)
}

fn decode_headers(pairs: &[(String, Option<String>)]) -> Result<Vec<Header>> {
    pairs
        .iter()
        .map(|(name, value)| Ok((BASE64_STANDARD.decode(name)?, decode(value.as_deref())?)))
        .collect()
}
