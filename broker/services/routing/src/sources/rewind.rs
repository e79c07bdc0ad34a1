//! Sets the start position of a source that is added to a stream again. The stream keeps a removed source's last copied position
//! (its mark), which would otherwise override the configured start.

use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{Error, StreamRef, Streams};

use super::origin::Origin;
use super::{imported_conditions, source_id};

/// Initial window, in sequences, of the backward search for a source's last copy. It doubles with each step.
const FIRST_WINDOW: u64 = 256;

/// Moves the marks of the sources that `config` adds with a start position. As in nats-server, a source continues after the last
/// of its copies that the stream still holds. Call it on the stream's leader, before the update lets those sources run.
///
/// # Errors
/// The stream is unavailable.
pub async fn rewind_added_sources(
    streams: &Streams,
    account: &str,
    config: &StreamConfig,
) -> Result<(), Error> {
    let before = streams
        .config(account, &config.name)
        .ok_or(Error::StreamNotFound)?;
    let existing: Vec<_> = before.sources.iter().map(source_id).collect();
    for source in &config.sources {
        let id = source_id(source);
        let has_start = source.opt_start_seq > 0 || source.opt_start_time_ns.is_some();
        if !has_start || existing.contains(&id) {
            continue;
        }
        let stream = streams.find(account, &config.name)?;
        let origin = Origin::load(streams, &stream, source).await?;
        let mark = origin.mark;
        if mark.seq == 0 {
            continue;
        }
        let held = if starts_after(source, mark) {
            None
        } else {
            last_copied_seq(streams, &stream, config, id).await?
        };
        let position = held
            .map(|seq| SourceSeq {
                seq: seq.min(mark.seq),
                ..mark
            })
            .filter(|position| !starts_after(source, *position))
            .unwrap_or_default();
        if position != mark {
            origin.rewind(position).await?;
        }
    }
    Ok(())
}

fn starts_after(source: &StreamSource, position: SourceSeq) -> bool {
    match source.opt_start_time_ns {
        Some(ns) if source.opt_start_seq == 0 => ns.max(0).unsigned_abs() > position.stored_ns,
        _ => source.opt_start_seq > position.seq,
    }
}

/// The origin's sequence of the newest message that `stream` holds from a source of `config`.
async fn last_copied_seq(
    streams: &Streams,
    stream: &StreamRef,
    config: &StreamConfig,
    source: StreamId,
) -> Result<Option<u64>, Error> {
    let ends = streams.reads().bounds(stream.account(), stream.name())?;
    let mut last = ends.last_seq;
    let mut window = FIRST_WINDOW;
    let mut found = None;
    while found.is_none() && last >= ends.start_seq.max(1) {
        let before = last.saturating_sub(window);
        let mut tail = streams
            .reads()
            .tail(stream.account(), stream.name(), before + 1)?;
        while tail.position() <= last {
            let messages = tail.try_next(FIRST_WINDOW as usize).await?;
            if messages.is_empty() {
                break;
            }
            let newest = messages
                .iter()
                .rev()
                .filter_map(|message| imported_conditions(config, &message.headers, 0).link)
                .find(|link| link.source == source);
            found = newest.map(|link| link.seq.seq).or(found);
            tokio::task::yield_now().await;
        }
        last = before;
        window = window.saturating_mul(2);
    }
    Ok(found)
}
