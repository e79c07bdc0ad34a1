//! The headers of the messages that a stream writes itself.

use mainstem_record::headers::{Builder, lines, value};

use super::{NEXT, ROLLUP, SCHEDULE, SCHEDULE_ROLLUP, SCHEDULE_TTL, SCHEDULER, TTL, parse_ttl};
use crate::config::StreamConfig;

const MARKER_REASON: &str = "Nats-Marker-Reason";

/// Starts a new header block with those headers of `block` whose names `is_kept` accepts.
pub(super) fn retain(block: &[u8], is_kept: impl Fn(&[u8]) -> bool) -> Builder {
    let mut copy = b"NATS/1.0\r\n".to_vec();
    for (name, value) in lines(block).filter(|(name, _)| is_kept(name)) {
        copy.extend([name, b": ", value, b"\r\n"].into_iter().flatten());
    }
    copy.extend_from_slice(b"\r\n");
    Builder::from(&copy)
}

/// Whether the message is itself a delete or purge marker for its subject.
pub fn is_marker(block: &[u8]) -> bool {
    value(block, MARKER_REASON).is_some() || value(block, "KV-Operation") == Some(b"PURGE")
}

pub fn marker_headers(ttl_s: u64) -> Vec<u8> {
    let ttl = match (ttl_s / 3600, ttl_s / 60 % 60, ttl_s % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    };
    Builder::from(b"")
        .line(MARKER_REASON, "MaxAge")
        .line(TTL, ttl)
        .line(ROLLUP, "sub")
        .finish()
}

/// Builds the headers of the message that a schedule emits. `content` is the header block of the source message, or else that of
/// the schedule.
pub fn fired_headers(
    config: &StreamConfig,
    (subject, schedule): (&[u8], &[u8]),
    content: &[u8],
    next: Option<&str>,
) -> Vec<u8> {
    let is_dropped = |name: &[u8]| {
        [SCHEDULE, "Nats-Expected-"]
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
            || ["Nats-Msg-Id", TTL, ROLLUP].map(str::as_bytes).contains(&name)
    };
    let mut headers = retain(content, |name| !is_dropped(name))
        .line(SCHEDULER, subject)
        .line(NEXT, next.unwrap_or("purge"));
    if let Some(ttl) = value(schedule, SCHEDULE_TTL) {
        headers = match parse_ttl(ttl) {
            Some(ttl_s) if (1..config.min_ttl_s()).contains(&ttl_s) => {
                headers.number(TTL, config.min_ttl_s())
            }
            _ => headers.line(TTL, ttl),
        };
    }
    if value(schedule, SCHEDULE_ROLLUP).is_some() {
        headers = headers.line(ROLLUP, "sub");
    }
    headers.finish()
}
