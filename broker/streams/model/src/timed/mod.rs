//! The headers of per-message TTLs, subject delete markers and message schedules.
//!
//! Patterns and time zones are evaluated by the publisher's node and by the leader. The state machine's `apply` sees only the
//! resulting times.

mod admit;
mod cron;
mod generated;
mod pattern;

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_record::{Reader, Writer as _, headers};

pub use self::admit::{PreparedHeaders, prepare};
pub use self::admit::{invalid_scheduler, is_valid_schedule_subject};
pub use self::generated::{fired_headers, is_marker, marker_headers};
pub use self::pattern::{Pattern, invalid_pattern};
use crate::config::StreamConfig;

pub const SCHEDULE_HEADER: &str = "Nats-Schedule";
/// Header that names the publisher of a message forwarded by another node.
pub const USER_HEADER: &str = "Mainstem-User";
pub const SCHEDULER_HEADER: &str = "Nats-Scheduler";
pub const TARGET_HEADER: &str = "Nats-Schedule-Target";
pub const SOURCE_HEADER: &str = "Nats-Schedule-Source";
pub const SCHEDULE_ROLLUP_HEADER: &str = "Nats-Schedule-Rollup";
const SCHEDULE_TTL_HEADER: &str = "Nats-Schedule-TTL";
const TIME_ZONE_HEADER: &str = "Nats-Schedule-Time-Zone";
pub const NEXT_HEADER: &str = "Nats-Schedule-Next";
const TTL_HEADER: &str = "Nats-TTL";
pub const ROLLUP_HEADER: &str = "Nats-Rollup";

pub const SECOND_NS: u64 = 1_000_000_000;
/// A TTL or a deadline that is never reached.
pub const NEVER: u64 = u64::MAX;

/// Parses a TTL into whole seconds, 0 for no TTL, or [`NEVER`]. Returns `None` if the value is invalid.
fn parse_ttl(value: &[u8]) -> Option<u64> {
    match mainstem_text::duration::parse_unsigned(std::str::from_utf8(value).ok()?) {
        Some(ttl_ns) => Some(ttl_ns / SECOND_NS).filter(|seconds| *seconds > 0),
        None if value.eq_ignore_ascii_case(b"never") => Some(NEVER),
        None => Some(headers::number(value)).filter(|seconds| *seconds != u64::MAX),
    }
}

impl StreamConfig {
    /// Whether individual messages can have deadlines.
    #[inline]
    pub fn has_message_deadlines(&self) -> bool {
        self.allow_msg_ttl || self.allow_msg_schedules
    }

    #[inline]
    pub fn marker_ttl_s(&self) -> u64 {
        self.subject_delete_marker_ttl_ns.unsigned_abs() / SECOND_NS
    }

    /// Returns the minimum TTL. A message that expired before an older marker of its subject would leave no marker of its own.
    fn min_ttl_s(&self) -> u64 {
        if self.max_msgs_per_subject == 1 {
            0
        } else {
            self.marker_ttl_s()
        }
    }

    /// Returns the time at which a message's own TTL expires. An invalid TTL is ignored: only JetStream publishes are refused
    /// for one.
    #[inline]
    pub fn expiry_ns(&self, block: &[u8], stored_ns: u64) -> Option<u64> {
        match parse_ttl(headers::value(block, TTL_HEADER).filter(|_| self.allow_msg_ttl)?)? {
            0 => None,
            NEVER => Some(NEVER),
            seconds => Some(
                seconds
                    .max(self.min_ttl_s())
                    .saturating_mul(SECOND_NS)
                    .saturating_add(stored_ns)
                    .min(NEVER - 1),
            ),
        }
    }
}

/// Scheduling instructions, stored in the properties of a record whose scheduling headers were validated and authorized. In a
/// record without them, such headers have no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScheduleDirective<'a> {
    /// Time of the first firing, or 0 if the message is not a schedule.
    pub due_ns: u64,
    /// The message cancels the schedule named by its [`SCHEDULER_HEADER`].
    pub cancels: bool,
    /// The publisher's user name, or empty if it has none.
    pub owner: &'a str,
}

impl<'a> ScheduleDirective<'a> {
    /// First byte of the encoding. Tag 1 is taken by [`mainstem_record::Native::LONG_HEADERS`].
    const TAG: u8 = 2;

    fn encode(self) -> Vec<u8> {
        let mut out = vec![Self::TAG, self.cancels.into()];
        out.put_varint(self.due_ns);
        out.extend_from_slice(self.owner.as_bytes());
        out
    }

    #[inline]
    pub fn decode(properties: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(properties.strip_prefix(&[Self::TAG])?);
        Some(Self {
            cancels: reader.u8().ok()? != 0,
            due_ns: reader.varint().ok()?,
            owner: std::str::from_utf8(reader.rest()).ok()?,
        })
    }
}

/// Returns the record properties that keep a migrated schedule active; empty for other messages.
pub fn imported_properties(config: &StreamConfig, block: &[u8], now_ns: u64) -> Vec<u8> {
    if !config.allow_msg_schedules || headers::value(block, SCHEDULE_HEADER).is_none() {
        return Vec::new();
    }
    // If the pattern cannot be evaluated, as when its time zone is missing on this node, make the schedule due now. The leader
    // then reports the problem and retries.
    let due_ns = Pattern::from_headers(block)
        .ok()
        .flatten()
        .and_then(|pattern| pattern.next_firing_after(now_ns))
        .unwrap_or(now_ns);
    ScheduleDirective {
        due_ns,
        ..ScheduleDirective::default()
    }
    .encode()
}

/// Whether the user may write the target, read the source and cancel the schedule that these headers name.
pub fn permits(principal: &Principal, block: &[u8]) -> bool {
    let mut cancels = false;
    let mut may_cancel = true;
    // Every line counts, however it ends: a malformed block may be normalized before it is stored.
    for line in block
        .split(|byte| *byte == b'\n')
        .filter(|line| line.starts_with(SCHEDULE_HEADER.as_bytes()))
    {
        let value = |name: &str| {
            Some(
                line.strip_prefix(name.as_bytes())?
                    .strip_prefix(b":")?
                    .trim_ascii(),
            )
            .filter(|value| !value.is_empty())
        };
        if value(TARGET_HEADER).is_some_and(|target| !principal.may_publish(target))
            || value(SOURCE_HEADER).is_some_and(|source| !may_read(principal, source))
        {
            return false;
        }
        cancels |= value(NEXT_HEADER) == Some(b"purge");
        may_cancel &= value(SCHEDULER_HEADER).is_none_or(|schedule| principal.may_publish(schedule));
    }
    may_cancel || !cancels
}

fn may_read(principal: &Principal, subject: &[u8]) -> bool {
    principal.may_read_stored(subject)
        && (principal.may_receive(subject)
            || principal.may_publish_all(b"$JS.API.STREAM.MSG.GET.*", WildcardScope::All))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn directives_round_trip(due_ns: u64, cancels: bool, owner: String) {
            let directive = ScheduleDirective { due_ns, cancels, owner: &owner };
            let bytes = directive.encode();
            assert_eq!(ScheduleDirective::decode(&bytes), Some(directive));
        }
    }
}
