//! Logs why the broker closes a client's connection, at a bounded rate.
//!
//! Each reason has its own rate limit, so that a flood of one reason does not hide another. Suppressed lines are counted, and the
//! count is logged when the period ends.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;
pub use tracing::Level;

const PERIOD: Duration = Duration::from_secs(10);
const MAX_LINES_PER_REASON: u64 = 20;
/// Maximum reasons with their own rate limit, because a reason can quote client input. Further reasons share one limit.
const MAX_REASONS: usize = 64;
const OTHER_REASONS: &str = "various reasons";
const MAX_REASON_CHARS: usize = 512;

static ALLOWANCES: Mutex<Allowances> = Mutex::new(Allowances(BTreeMap::new()));

/// The current rate limit period of each disconnect reason, keyed by the reason's text without digits and quoted parts.
struct Allowances(BTreeMap<String, Period>);

struct Period {
    ends: Instant,
    disconnects: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Log,
    /// The first line over the rate limit. The caller must [finish](Allowances::finish) this key's period when it ends.
    StartCounting {
        key: String,
        ends: Instant,
    },
    Count,
}

/// Logs `CLIENT - disconnected: REASON`.
pub fn log(client: impl Display, reason: impl Display) {
    log_as(Level::INFO, client, format_args!("disconnected: {reason}"));
}

/// Logs `CLIENT - TEXT` as an error, a warning or information.
pub fn log_as(level: Level, client: impl Display, text: impl Display) {
    let text: String = text.to_string().chars().take(MAX_REASON_CHARS).collect();
    if !should_log(&text) {
        tracing::debug!("{client} - {text}");
    } else if level == Level::ERROR {
        tracing::error!("{client} - {text}");
    } else if level == Level::WARN {
        tracing::warn!("{client} - {text}");
    } else {
        tracing::info!("{client} - {text}");
    }
}

/// Counts a disconnect, and returns whether the rate limit of its reason allows another log line.
pub(crate) fn should_log(reason: &str) -> bool {
    let verdict = ALLOWANCES.lock().count(reason, Instant::now());
    let Verdict::StartCounting { key, ends } = verdict else {
        return verdict == Verdict::Log;
    };
    let example = if key == OTHER_REASONS {
        OTHER_REASONS
    } else {
        reason
    };
    let summary = Summary {
        example: example.to_owned(),
        key,
    };
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(async move {
            tokio::time::sleep_until(ends).await;
            drop(summary);
        });
    }
    false
}

/// Ends a rate limit period and logs the number of suppressed lines. Does so on drop, in case the runtime stops first.
struct Summary {
    key: String,
    example: String,
}

impl Drop for Summary {
    fn drop(&mut self) {
        let omitted = ALLOWANCES.lock().finish(&self.key);
        tracing::info!(
            "{omitted} more clients were disconnected, not logged individually: {}",
            self.example
        );
    }
}

impl Allowances {
    fn count(&mut self, reason: &str, now: Instant) -> Verdict {
        self.0
            .retain(|_, period| now < period.ends || period.disconnects > MAX_LINES_PER_REASON);
        let unquoted = reason.split(['"', '\'']).step_by(2).flat_map(str::chars);
        let mut key: String = unquoted.filter(|c| !c.is_ascii_digit()).collect();
        if self.0.len() >= MAX_REASONS && !self.0.contains_key(&key) {
            key = OTHER_REASONS.to_owned();
        }
        let period = self.0.entry(key.clone()).or_insert(Period {
            ends: now + PERIOD,
            disconnects: 0,
        });
        period.disconnects += 1;
        match period.disconnects.saturating_sub(MAX_LINES_PER_REASON) {
            0 => Verdict::Log,
            1 => Verdict::StartCounting {
                key,
                ends: period.ends,
            },
            _ => Verdict::Count,
        }
    }

    /// Ends a period, and returns the number of lines that it omitted.
    fn finish(&mut self, key: &str) -> u64 {
        let period = self.0.remove(key);
        period.map_or(0, |period| {
            period.disconnects.saturating_sub(MAX_LINES_PER_REASON)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_reason() {
        let mut allowances = Allowances(BTreeMap::new());
        let now = Instant::now();
        let verdicts: Vec<_> = (0..100_u8)
            .map(|n| allowances.count(&format!("{n} bytes for '{}'", "q".repeat(n.into())), now))
            .collect();
        assert!(verdicts[..20].iter().all(|verdict| *verdict == Verdict::Log));
        assert!(verdicts[21..].iter().all(|verdict| *verdict == Verdict::Count));
        assert_eq!(allowances.count("keep alive timeout", now), Verdict::Log);
        let Verdict::StartCounting { key, ends } = &verdicts[20] else {
            panic!("{verdicts:?}");
        };
        assert_eq!(allowances.finish(key), 80);
        assert_eq!(allowances.count("1 bytes for 'q'", *ends), Verdict::Log);
    }

    #[test]
    fn distinct_reasons_are_bounded() {
        let mut allowances = Allowances(BTreeMap::new());
        let now = Instant::now();
        let logged = (1..500).filter(|n| allowances.count(&"x".repeat(*n), now) == Verdict::Log);
        assert_eq!(logged.count(), MAX_REASONS + MAX_LINES_PER_REASON as usize);
        assert_eq!(allowances.0.len(), MAX_REASONS + 1);
        assert_eq!(allowances.count("later", now + PERIOD), Verdict::Log);
    }
}
