//! Points in time, with a type for each of the two clocks, so that one cannot be passed as the other.
//!
//! Durations are nanoseconds, in integers whose names end in `_ns`. All arithmetic saturates, so a duration of `u64::MAX` never
//! ends.

use std::ops::{Add, Sub};

macro_rules! instant {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name(u64);

        impl $name {
            pub(crate) const fn from_ns(ns: u64) -> Self {
                Self(ns)
            }

            pub(crate) const fn as_ns(self) -> u64 {
                self.0
            }

            /// The time that has passed since `earlier`; 0 if that is later.
            pub(crate) const fn ns_since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl Add<u64> for $name {
            type Output = Self;

            fn add(self, duration_ns: u64) -> Self {
                Self(self.0.saturating_add(duration_ns))
            }
        }

        impl Sub<u64> for $name {
            type Output = Self;

            fn sub(self, duration_ns: u64) -> Self {
                Self(self.0.saturating_sub(duration_ns))
            }
        }
    };
}

instant! {
    /// A time of this process's monotonic clock, for timers. It means nothing to another process, so it is never stored or sent.
    SteadyTime
}

instant! {
    /// A time since the Unix epoch, as it is stored and shown to clients. This clock can jump.
    WallTime
}

impl SteadyTime {
    /// The clock's origin, at which anything is overdue.
    pub(crate) const ORIGIN: Self = Self(0);
    pub(crate) const NEVER: Self = Self(u64::MAX);
}

/// The current time on both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) steady: SteadyTime,
    pub(crate) wall: WallTime,
}

impl Now {
    /// When the wall clock will show `time`, unless it jumps. A past time becomes the present.
    pub(crate) fn steady_at(self, time: WallTime) -> SteadyTime {
        self.steady + time.ns_since(self.wall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let time = SteadyTime::from_ns(5);
        assert_eq!(time + u64::MAX, SteadyTime::NEVER);
        assert_eq!(time - 6, SteadyTime::ORIGIN);
        assert_eq!(time.ns_since(time + 1), 0);
    }

    #[test]
    fn a_wall_time_converts_to_a_timer_that_is_not_in_the_past() {
        let now = Now {
            steady: SteadyTime::from_ns(5),
            wall: WallTime::from_ns(100),
        };
        assert_eq!(now.steady_at(now.wall + 7), now.steady + 7);
        assert_eq!(now.steady_at(now.wall - 7), now.steady);
    }
}
