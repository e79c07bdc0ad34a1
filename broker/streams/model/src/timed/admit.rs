//! Validates the TTL and scheduling headers of a JetStream publish, with nats-server's errors.

use mainstem_core::address;
use mainstem_core::subject::{collide, is_literal, is_reserved, is_valid_literal};
use mainstem_record::headers::value;

use super::generated::filter_headers;
use super::pattern::invalid_pattern;
use super::{
    NEXT_HEADER, Pattern, ROLLUP_HEADER, SCHEDULE_HEADER, SCHEDULE_ROLLUP_HEADER, SCHEDULE_TTL_HEADER,
    SCHEDULER_HEADER, SOURCE_HEADER, ScheduleDirective, TARGET_HEADER, TTL_HEADER, USER_HEADER, parse_ttl,
};
use crate::config::StreamConfig;
use crate::error::Error;

/// The headers and properties to store in place of a message's own.
pub struct PreparedHeaders {
    pub headers: Vec<u8>,
    pub properties: Vec<u8>,
    /// The message is a schedule, and must roll up its subject.
    pub is_schedule: bool,
}

fn ttl_disabled() -> Error {
    Error::api(400, 10166, "per-message TTL is disabled")
}

fn schedules_disabled() -> Error {
    Error::api(400, 10188, "message schedules is disabled")
}

fn invalid_rollup() -> Error {
    Error::api(400, 10192, "message schedules invalid rollup")
}

#[inline]
pub fn invalid_scheduler() -> Error {
    Error::api(400, 10212, "message schedules invalid scheduler")
}

/// Validates a message's headers and rewrites them for storage. Returns `None` if they need no change. Scheduling needs a
/// client, `user`, that has passed [`permits`](super::permits).
///
/// # Errors
/// A header is invalid, or the stream does not allow it.
pub fn prepare(
    config: &StreamConfig,
    subject: &[u8],
    block: &[u8],
    user: Option<&str>,
    now_ns: u64,
) -> Result<Option<PreparedHeaders>, Error> {
    let ttl_s = value(block, TTL_HEADER)
        .map_or(Some(0), parse_ttl)
        .ok_or_else(|| Error::api(400, 10165, "invalid per-message TTL"))?;
    if ttl_s > 0 && !config.allow_msg_ttl {
        return Err(ttl_disabled());
    }
    let (due_ns, cancels) = if block
        .split(|byte| *byte == b'\n')
        .any(|line| line.starts_with(SCHEDULE_HEADER.as_bytes()))
    {
        (
            first_firing(config, subject, block, now_ns)?,
            is_cancellation(config, subject, block)?,
        )
    } else {
        (None, false)
    };
    let is_schedule = due_ns.is_some();
    let raises_ttl = (1..config.min_ttl_s()).contains(&ttl_s);
    if !(is_schedule || cancels || raises_ttl) {
        return Ok(None);
    }
    let mut headers = filter_headers(block, |name| {
        name != USER_HEADER.as_bytes() && !(raises_ttl && name == TTL_HEADER.as_bytes())
    });
    if is_schedule && value(block, ROLLUP_HEADER).is_none() {
        headers = headers.line(ROLLUP_HEADER, "sub");
    }
    if raises_ttl {
        headers = headers.number(TTL_HEADER, config.min_ttl_s());
    }
    if user.is_none() && (is_schedule || cancels) {
        return Err(schedules_disabled());
    }
    let mut owner = user.unwrap_or_default().as_bytes().to_vec();
    if let Some(token) = value(block, USER_HEADER).filter(|_| owner.is_empty()) {
        address::token_to_name(token, &mut owner);
    }
    let directive = ScheduleDirective {
        due_ns: due_ns.unwrap_or(0),
        cancels,
        owner: &String::from_utf8_lossy(&owner),
    };
    let properties = if is_schedule || cancels {
        directive.encode()
    } else {
        Vec::new()
    };
    Ok(Some(PreparedHeaders {
        headers: headers.finish(),
        properties,
        is_schedule,
    }))
}

#[inline]
pub fn is_valid_schedule_subject(subject: &[u8]) -> bool {
    is_valid_literal(subject) && !is_reserved(subject) && !subject.iter().any(|byte| *byte <= b' ')
}

fn first_firing(
    config: &StreamConfig,
    subject: &[u8],
    block: &[u8],
    now_ns: u64,
) -> Result<Option<u64>, Error> {
    let pattern = match Pattern::from_headers(block).transpose() {
        None => return Ok(None),
        Some(_) if !config.allow_msg_schedules => return Err(schedules_disabled()),
        Some(pattern) => pattern?,
    };
    let due_ns = pattern.next_firing_after(now_ns).ok_or_else(invalid_pattern)?;
    let ttl = value(block, SCHEDULE_TTL_HEADER).map(parse_ttl);
    if ttl == Some(None) {
        return Err(Error::api(
            400,
            10191,
            "message schedules invalid per-message TTL",
        ));
    }
    if value(block, SCHEDULE_ROLLUP_HEADER).is_some_and(|rollup| rollup != b"sub") {
        return Err(invalid_rollup());
    }
    if ttl.is_some() && !config.allow_msg_ttl {
        return Err(ttl_disabled());
    }
    let is_sibling = |other: &[u8]| {
        other != subject
            && is_valid_schedule_subject(other)
            && config
                .subjects
                .iter()
                .any(|filter| collide(filter.as_bytes(), other))
    };
    // Require a literal subject: a schedule rolls up its own subject, and with a wildcard that would remove other subjects.
    let Some(target) = value(block, TARGET_HEADER).filter(|target| is_sibling(target) && is_literal(subject))
    else {
        return Err(Error::api(400, 10190, "message schedules target is invalid"));
    };
    if value(block, SOURCE_HEADER).is_some_and(|source| source == target || !is_sibling(source)) {
        return Err(Error::api(400, 10203, "message schedules source is invalid"));
    }
    if value(block, ROLLUP_HEADER).is_some_and(|rollup| !rollup.eq_ignore_ascii_case(b"sub")) {
        return Err(invalid_rollup());
    }
    Ok(Some(due_ns))
}

fn is_cancellation(config: &StreamConfig, subject: &[u8], block: &[u8]) -> Result<bool, Error> {
    match (value(block, NEXT_HEADER), value(block, SCHEDULER_HEADER)) {
        (None, None) => Ok(false),
        (Some(b"purge"), Some(schedule)) if schedule != subject && is_valid_schedule_subject(schedule) => {
            config
                .allow_msg_schedules
                .then_some(true)
                .ok_or_else(schedules_disabled)
        }
        _ => Err(invalid_scheduler()),
    }
}
