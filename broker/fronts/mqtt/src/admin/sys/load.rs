//! How much goes through a minute, on average over the last 1, 5 and 15 minutes.

use std::time::Duration;

/// Minutes that averages are over, and how `$SYS` topics call them.
pub(super) const SPANS: [(f64, &str); 3] = [(1.0, "1min"), (5.0, "5min"), (15.0, "15min")];

/// What one counter did lately.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    count: u64,
    pub(super) a_minute: [f64; 3],
}

impl Load {
    /// The counter has this value, so long after the last time. Each look counts with its share of time, so it does not matter how
    /// often anybody looks.
    pub(super) fn update(&mut self, count: u64, since: Duration) {
        let minutes = since.as_secs_f64() / 60.0;
        if minutes <= 0.0 {
            return;
        }
        let now = count.saturating_sub(self.count) as f64 / minutes;
        self.count = count;
        for (average, (span, _)) in self.a_minute.iter_mut().zip(SPANS) {
            *average = now + (-minutes / span).exp() * (*average - now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_of_an_even_load_is_the_load() {
        let (mut often, mut seldom) = (Load::default(), Load::default());
        for minute in 1..=60 {
            often.update(minute * 100, Duration::from_secs(60));
        }
        seldom.update(6_000, Duration::from_secs(3_600));
        for load in [often, seldom] {
            for average in load.a_minute {
                assert!((90.0..100.1).contains(&average), "{load:?}");
            }
        }
        // Nothing more comes.
        seldom.update(6_000, Duration::from_secs(600));
        assert!(
            seldom.a_minute[0] < 0.1 && seldom.a_minute[2] > 40.0,
            "{seldom:?}"
        );
    }
}
