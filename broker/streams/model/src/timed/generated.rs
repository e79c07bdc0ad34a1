//! The headers of the messages that a stream writes itself.

use mainstem_record::headers::{Builder, lines, value};

use super::{
    NEXT_HEADER, ROLLUP_HEADER, SCHEDULE_HEADER, SCHEDULE_ROLLUP_HEADER, SCHEDULE_TTL_HEADER,
    SCHEDULER_HEADER, TTL_HEADER, parse_ttl,
};
use crate::config::StreamConfig;

const MARKER_REASON: &str = "Nats-Marker-Reason";

/// Starts a new header block with those headers of `block` whose names `is_kept` accepts.
pub(super) fn filter_headers(block: &[u8], is_kept: impl Fn(&[u8]) -> bool) -> Builder {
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
        .line(TTL_HEADER, ttl)
        .line(ROLLUP_HEADER, "sub")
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
        [SCHEDULE_HEADER, "Nats-Expected-"]
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
            || ["Nats-Msg-Id", TTL_HEADER, ROLLUP_HEADER]
                .map(str::as_bytes)
                .contains(&name)
    };
    let mut headers = filter_headers(content, |name| !is_dropped(name))
        .line(SCHEDULER_HEADER, subject)
        .line(NEXT_HEADER, next.unwrap_or("purge"));
    if let Some(ttl) = value(schedule, SCHEDULE_TTL_HEADER) {
        headers = match parse_ttl(ttl) {
            Some(ttl_s) if (1..config.min_ttl_s()).contains(&ttl_s) => {
                headers.number(TTL_HEADER, config.min_ttl_s())
            }
            _ => headers.line(TTL_HEADER, ttl),
        };
    }
    if value(schedule, SCHEDULE_ROLLUP_HEADER).is_some() {
        headers = headers.line(ROLLUP_HEADER, "sub");
    }
    headers.finish()
}
