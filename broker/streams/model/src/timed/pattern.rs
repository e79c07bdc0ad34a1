//! Schedule patterns, and the times at which they fire.

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};
use mainstem_record::headers;

use super::cron::Cron;
use super::{NEVER, SCHEDULE_HEADER, SECOND_NS, TIME_ZONE_HEADER};
use crate::error::Error;

/// Times and intervals are in nanoseconds.
pub enum Pattern {
    At(u64),
    Every(u64),
    Cron(Cron, TimeZone),
}

pub fn invalid_pattern() -> Error {
    Error::api(400, 10189, "message schedules pattern is invalid")
}

impl Pattern {
    /// Parses the schedule in a header block. Returns `None` if there is none.
    pub fn from_headers(block: &[u8]) -> Result<Option<Self>, Error> {
        let zone = headers::lines(block).find(|(name, _)| *name == TIME_ZONE_HEADER.as_bytes());
        let zone = zone
            .map(|(_, name)| {
                time_zone(name)
                    .ok_or_else(|| Error::api(400, 10223, "message schedules time zone is invalid"))
            })
            .transpose()?;
        headers::value(block, SCHEDULE_HEADER)
            .map(|text| Self::parse(text, zone).ok_or_else(invalid_pattern))
            .transpose()
    }

    fn parse(text: &[u8], zone: Option<TimeZone>) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        match (text.split_once(' '), zone) {
            (Some(("@at", time)), None) => parse_rfc3339(time).map(Self::At),
            (Some(("@every", interval)), None) => mainstem_text::duration::parse_unsigned(interval)
                .filter(|ns| *ns >= SECOND_NS)
                .map(Self::Every),
            (_, zone) => Some(Self::Cron(Cron::parse(text)?, zone.unwrap_or(TimeZone::UTC))),
        }
    }

    /// The first firing of a schedule that starts at this time.
    pub(super) fn next_firing_after(&self, time_ns: u64) -> Option<u64> {
        match self {
            Self::At(at_ns) => Some(*at_ns),
            Self::Every(interval_ns) => {
                (time_ns.checked_add(SECOND_NS / 2)? / SECOND_NS * SECOND_NS).checked_add(*interval_ns)
            }
            Self::Cron(cron, zone) => cron
                .next_match_after((time_ns / SECOND_NS) as i64, zone)?
                .unsigned_abs()
                .checked_mul(SECOND_NS),
        }
    }

    /// Returns the next firing of a schedule migrated from another server. `announced_ns` is the next time named in its latest
    /// stored copy. Firings up to `fired_until_ns` have happened, even if their copies were removed since.
    pub fn resume(&self, stored_ns: u64, announced_ns: Option<u64>, fired_until_ns: u64) -> Option<u64> {
        let known_ns = announced_ns.or_else(|| self.next_firing_after(stored_ns))?;
        match self {
            Self::At(at_ns) => Some(*at_ns),
            _ if known_ns > fired_until_ns => Some(known_ns),
            Self::Every(interval_ns) => {
                (fired_until_ns - (fired_until_ns - known_ns) % interval_ns).checked_add(*interval_ns)
            }
            Self::Cron(..) => self.next_firing_after(fired_until_ns),
        }
    }

    /// Returns the firing after the one at `due_ns`, in nanoseconds and in RFC 3339 format. Missed firings are skipped.
    pub fn next_repetition(&self, due_ns: u64, now_ns: u64) -> Option<(u64, String)> {
        let next_ns = self
            .next_firing_after(due_ns)
            .filter(|next_ns| *next_ns > now_ns)
            .or_else(|| self.next_firing_after(now_ns))?;
        let time = Timestamp::from_nanosecond(next_ns.into()).ok()?;
        let text = match self {
            Self::At(_) => return None,
            Self::Cron(_, zone) if zone.to_offset(time) != Offset::UTC => {
                time.display_with_offset(zone.to_offset(time)).to_string()
            }
            _ => time.to_string(),
        };
        Some((next_ns, text))
    }
}

fn time_zone(name: &[u8]) -> Option<TimeZone> {
    match std::str::from_utf8(name).ok()? {
        "UTC" => Some(TimeZone::UTC),
        "Local" => Some(TimeZone::system()),
        name => TimeZone::get(name)
            .ok()
            .filter(|zone| zone.iana_name() == Some(name)),
    }
}

fn parse_rfc3339(text: &str) -> Option<u64> {
    // jiff also accepts other forms of ISO 8601.
    let bytes = text.as_bytes();
    if !matches!(bytes.get(10..17)?, [b'T', .., b':'])
        || !matches!(bytes, [.., b'Z'] | [.., b'+' | b'-', _, _, b':', _, _])
    {
        return None;
    }
    Some(
        text.parse::<Timestamp>()
            .ok()?
            .as_nanosecond()
            .clamp(1, (NEVER - 1).into()) as u64,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_follow_the_local_calendar() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (pattern, due, next) in [
            (
                "0 30 2 * * *",
                "2030-03-30T02:30:00+01:00",
                "2030-04-01T02:30:00+02:00",
            ),
            (
                "0 30 2 * * *",
                "2030-10-27T02:30:00+02:00",
                "2030-10-27T02:30:00+01:00",
            ),
            (
                "@monthly",
                "2030-03-01T00:00:00+01:00",
                "2030-04-01T00:00:00+02:00",
            ),
            (
                "0 0 0 29 FEB ?",
                "2030-01-01T00:00:00Z",
                "2032-02-29T00:00:00+01:00",
            ),
            (
                "0 0 0 13 * fri",
                "2030-01-01T00:00:00Z",
                "2030-01-04T00:00:00+01:00",
            ),
            (
                "5/20 1-3,7 * * * *",
                "2030-01-01T00:03:45Z",
                "2030-01-01T01:07:05+01:00",
            ),
        ] {
            let parsed = Pattern::parse(pattern.as_bytes(), Some(zone.clone())).unwrap();
            let due_ns = parse_rfc3339(due).unwrap();
            assert_eq!(
                parsed.next_repetition(due_ns, due_ns).unwrap().1,
                next,
                "{pattern}"
            );
        }
    }

    #[test]
    fn a_migrated_schedule_neither_repeats_nor_skips_a_firing() {
        for (pattern, announced_s, fired_until_s, next_s) in [
            ("@every 10s", None, 3, 13),
            ("@every 10s", None, 13, 23),
            ("@every 10s", None, 95, 103),
            ("@every 10s", Some(47), 37, 47),
            ("@every 10s", Some(47), 58, 67),
            ("0 * * * * *", None, 59, 60),
            ("0 * * * * *", None, 180, 240),
            ("0 * * * * *", Some(240), 70, 240),
            ("@at 1970-01-01T00:00:20Z", None, 50, 20),
        ] {
            let parsed = Pattern::parse(pattern.as_bytes(), None).unwrap();
            let announced_ns = announced_s.map(|seconds| seconds * SECOND_NS);
            assert_eq!(
                parsed.resume(3 * SECOND_NS, announced_ns, fired_until_s * SECOND_NS),
                Some(next_s * SECOND_NS),
                "{pattern} {announced_s:?} {fired_until_s}"
            );
        }
    }

    #[test]
    fn missed_firings_are_skipped() {
        let next_s = |now_s: u64| {
            Pattern::Every(10 * SECOND_NS)
                .next_repetition(0, now_s * SECOND_NS)
                .unwrap()
                .0
                / SECOND_NS
        };
        assert_eq!((next_s(3), next_s(95)), (10, 105));
    }
}
