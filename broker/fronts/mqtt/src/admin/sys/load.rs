//! Per-minute rates, as moving averages over 1, 5 and 15 minutes.

use std::time::Duration;

/// The averaging windows in minutes, with their names in `$SYS` topics.
pub(super) const WINDOWS: [(f64, &str); 3] = [(1.0, "1min"), (5.0, "5min"), (15.0, "15min")];

/// A counter's last value and its average rates.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    count: u64,
    pub(super) per_minute: [f64; 3],
}

impl Load {
    /// Updates the averages with the counter's value, `elapsed` after the previous update. Samples are weighted by time, so the
    /// update frequency does not matter.
    pub(super) fn update(&mut self, count: u64, elapsed: Duration) {
        let minutes = elapsed.as_secs_f64() / 60.0;
        if minutes <= 0.0 {
            return;
        }
        let rate = count.saturating_sub(self.count) as f64 / minutes;
        self.count = count;
        for (average, (window, _)) in self.per_minute.iter_mut().zip(WINDOWS) {
            *average = rate + (-minutes / window).exp() * (*average - rate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_rate_averages_to_that_rate() {
        let mut often = Load::default();
        let mut seldom = Load::default();
        for minute in 1..=60 {
            often.update(minute * 100, Duration::from_secs(60));
        }
        seldom.update(6_000, Duration::from_secs(3_600));
        for load in [often, seldom] {
            for average in load.per_minute {
                assert!((90.0..100.1).contains(&average), "{load:?}");
            }
        }
        // The traffic stops.
        seldom.update(6_000, Duration::from_secs(600));
        assert!(
            seldom.per_minute[0] < 0.1 && seldom.per_minute[2] > 40.0,
            "{seldom:?}"
        );
    }
}
