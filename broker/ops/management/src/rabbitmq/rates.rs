//! Message rates, computed from the counters that earlier requests read. Nothing is sampled between requests.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

/// Minimum time between two samples for a rate. A request that took the first sample waits this long for a second.
pub(super) const MIN_SAMPLE_SPAN: Duration = Duration::from_millis(500);
/// Minimum time between two stored samples. With frequent requests, a rate is the average over one to two such intervals.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(120);
const MAX_SERIES: usize = 200_000;

/// Counters that reset together. A decrease of the first one indicates a reset.
pub(super) type Counters = [u64; 3];
type Sample = (Instant, Counters);

#[derive(Default)]
pub(super) struct Rates(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    /// The older and the newer sample, by account, kind and name.
    series: HashMap<(String, &'static str, String), [Sample; 2]>,
    last_pruned: Option<Instant>,
}

impl Rates {
    /// Records a sample, and returns the rates in messages per second. `None` without a usable earlier sample.
    pub(super) fn observe(
        &self,
        account: &str,
        (kind, name): (&'static str, &str),
        now: Instant,
        counters: Counters,
    ) -> Option<[f64; 3]> {
        let mut samples = self.0.lock();
        let key = (account.to_owned(), kind, name.to_owned());
        let sample = (now, counters);
        if samples
            .last_pruned
            .is_none_or(|pruned| now - pruned > MAX_SAMPLE_AGE)
        {
            samples
                .series
                .retain(|_, [_, newer]| now - newer.0 <= MAX_SAMPLE_AGE);
            samples.last_pruned = Some(now);
        }
        if samples.series.len() >= MAX_SERIES && !samples.series.contains_key(&key) {
            samples.series.clear();
        }
        let [older, newer] = samples.series.entry(key).or_insert([sample; 2]);
        let was_recreated = counters[0] < newer.1[0];
        if was_recreated || now - newer.0 > MAX_SAMPLE_AGE {
            (*older, *newer) = (sample, sample);
        } else if now - newer.0 >= SAMPLE_INTERVAL {
            (*older, *newer) = (*newer, sample);
        }
        let span = now - older.0;
        (span >= MIN_SAMPLE_SPAN).then(|| {
            [0, 1, 2].map(|index| counters[index].saturating_sub(older.1[index]) as f64 / span.as_secs_f64())
        })
    }
}

/// Adds a counter and its rate to `message_stats`.
pub(super) fn add_counter(stats: &mut Value, name: &str, count: u64, rate: f64) {
    stats[name] = json!(count);
    stats[format!("{name}_details")] = json!({ "rate": (rate * 100.0).round() / 100.0 });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_counters_and_restart_with_them() {
        let rates = Rates::default();
        let start = Instant::now();
        for (second, published, expected) in [
            (0, 50, None),
            (1, 60, Some(10)),
            (30, 110, Some(2)),
            (60, 110, Some(0)),
            (61, 3, None),
            (900, 9, None),
        ] {
            let rate = rates.observe(
                "A",
                ("queue", "q"),
                start + Duration::from_secs(second),
                [published, 0, 0],
            );
            assert_eq!(rate.map(|rate| rate[0] as u64), expected, "at {second} s");
        }
    }
}
