//! Cron expressions with six fields: second, minute, hour, day of month, month, day of week.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const DAY_S: i64 = 86_400;
/// Search limit for the next match, longer than the widest gap between leap days.
const SEARCH_HORIZON_S: i64 = 9 * 365 * DAY_S;
const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

pub struct Cron {
    second: CronField,
    minute: CronField,
    hour: CronField,
    day: CronField,
    month: CronField,
    weekday: CronField,
}

#[derive(Default)]
struct CronField {
    bits: u64,
    is_wildcard: bool,
}

impl CronField {
    fn parse(text: &str, min: usize, max: usize, names: &[&str]) -> Option<Self> {
        let number = |text: &str| {
            let named = names.iter().position(|name| name.eq_ignore_ascii_case(text));
            named
                .map(|at| min + at)
                .or_else(|| text.parse().ok())
                .filter(|number| (min..=max).contains(number))
        };
        let mut field = Self::default();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let (range, step) = item.split_once('/').unwrap_or((item, "1"));
            let step = step.parse::<usize>().ok()?;
            let is_all = matches!(range, "*" | "?");
            let (first, last) = match range.split_once('-') {
                Some((first, last)) => (number(first)?, number(last)?),
                None if is_all => (min, max),
                None if range == item => (number(range)?, number(range)?),
                None => (number(range)?, max),
            };
            if step == 0 || first > last {
                return None;
            }
            field.bits |= (first..=last)
                .step_by(step)
                .map(|value| 1_u64 << value)
                .sum::<u64>();
            field.is_wildcard |= is_all && step == 1;
        }
        (field.bits != 0).then_some(field)
    }

    /// Returns the distance from `value` to the next match, or to `end`, where the field wraps around.
    fn distance(&self, value: i8, end: i8) -> i64 {
        i64::from((self.bits >> value).trailing_zeros()).min((end - value).into())
    }
}

impl Cron {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = match text {
            "@hourly" => "0 0 * * * *",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@weekly" => "0 0 0 * * sun",
            "@monthly" => "0 0 0 1 * *",
            "@yearly" | "@annually" => "0 0 0 1 jan *",
            text => text,
        };
        let mut fields = text.split_whitespace();
        let mut next = |min, max, names: &[&str]| CronField::parse(fields.next()?, min, max, names);
        let cron = Self {
            second: next(0, 59, &[])?,
            minute: next(0, 59, &[])?,
            hour: next(0, 23, &[])?,
            day: next(1, 31, &[])?,
            month: next(1, 12, &MONTHS)?,
            weekday: next(0, 6, &WEEKDAYS)?,
        };
        fields.next().is_none().then_some(cron)
    }

    /// The first matching second after `start_s`, in Unix time.
    pub(super) fn next_match_after(&self, start_s: i64, zone: &TimeZone) -> Option<i64> {
        let mut second = start_s + 1;
        while second < start_s + SEARCH_HORIZON_S {
            let time = Timestamp::from_second(second).ok()?;
            let wait_s = self.wait_s(zone.to_datetime(time));
            if wait_s == 0 {
                return Some(second);
            }
            // Local time jumps when the zone's offset changes.
            let transition = zone
                .following(time)
                .next()
                .map_or(i64::MAX, |next| next.timestamp().as_second());
            second = transition.clamp(second + 1, second + wait_s);
        }
        None
    }

    /// A lower bound on the time until the next match, which is 0 only for a match.
    fn wait_s(&self, time: DateTime) -> i64 {
        let month_end = time.days_in_month() + 1;
        let by_date = self.day.distance(time.day(), month_end);
        let by_weekday = self.weekday.distance(time.weekday().to_sunday_zero_offset(), 7);
        let days = match self.month.distance(time.month(), 13) {
            0 if self.day.is_wildcard || self.weekday.is_wildcard => by_date.max(by_weekday),
            0 => by_date.min(by_weekday),
            _ => (month_end - time.day()).into(),
        };
        let elapsed_s =
            i64::from(time.hour()) * 3600 + i64::from(time.minute()) * 60 + i64::from(time.second());
        let waits = [
            (days, DAY_S),
            (self.hour.distance(time.hour(), 24), 3600),
            (self.minute.distance(time.minute(), 60), 60),
            (self.second.distance(time.second(), 60), 1),
        ];
        waits
            .into_iter()
            .find(|(count, _)| *count > 0)
            .map_or(0, |(count, unit_s)| count * unit_s - elapsed_s % unit_s)
    }
}
