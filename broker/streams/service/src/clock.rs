//! An injectable clock, and its system implementation.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A future that completes at a deadline.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A node's raw source of time. Services read it through a [`TrustedClock`](crate::TrustedClock).
pub trait Clock: Send + Sync + 'static {
    /// The system time, in nanoseconds since the Unix epoch. May jump.
    fn wall_ns(&self) -> u64;
    /// Monotonic nanoseconds since an arbitrary origin, for timers.
    fn steady_ns(&self) -> u64;
    /// Completes when [`steady_ns`](Clock::steady_ns) has reached `steady_ns`.
    fn sleep_until(&self, steady_ns: u64) -> Sleep;
    /// Like [`sleep_until`](Clock::sleep_until), with microsecond precision. Costs system calls, so use it only for waits below
    /// a millisecond or two.
    fn precise_sleep_until(&self, steady_ns: u64) -> Sleep;
}

/// The operating system's wall clock and monotonic clock. Sleeping needs a tokio runtime with timers and I/O.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
    alarms: alarms::TimerPool,
}

impl SystemClock {
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            alarms: alarms::TimerPool::default(),
        }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn wall_ns(&self) -> u64 {
        UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as u64)
    }

    fn steady_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn sleep_until(&self, steady_ns: u64) -> Sleep {
        let at = self.start + Duration::from_nanos(steady_ns);
        Box::pin(tokio::time::sleep_until(at.into()))
    }

    fn precise_sleep_until(&self, steady_ns: u64) -> Sleep {
        let remaining_ns = steady_ns.saturating_sub(self.steady_ns());
        if remaining_ns == 0 {
            return Box::pin(std::future::ready(()));
        }
        let alarm = self.alarms.after(Duration::from_nanos(remaining_ns));
        alarm.unwrap_or_else(|| self.sleep_until(steady_ns))
    }
}

#[cfg(target_os = "linux")]
mod alarms {
    //! High-resolution timers on `timerfd`. Tokio's timers have a resolution of one millisecond.

    use std::os::fd::OwnedFd;
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;
    use rustix::io::read;
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::{Interest, unix::AsyncFd};

    use super::Sleep;

    /// Maximum idle timers kept for reuse: creating one costs four system calls, arming it only one.
    const MAX_POOLED_TIMERS: usize = 16;

    type Timer = AsyncFd<OwnedFd>;

    #[derive(Clone, Debug, Default)]
    pub struct TimerPool(Arc<Mutex<Vec<Timer>>>);

    impl TimerPool {
        /// Returns a future that completes after `delay`, or `None` if no timer can be created or armed.
        pub fn after(&self, delay: Duration) -> Option<Sleep> {
            let pooled = self.0.lock().pop();
            let timer = match pooled {
                Some(timer) => timer,
                None => new()?,
            };
            arm(&timer, delay)?;
            let armed = ArmedTimer {
                timer: Some(timer),
                has_fired: false,
                alarms: self.clone(),
            };
            Some(Box::pin(armed.fired()))
        }
    }

    fn new() -> Option<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        // SAFETY: an owned descriptor stays open and unchanged until it is dropped.
        unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }.ok()
    }

    /// Arms the timer. A zero `delay` disarms it.
    fn arm(timer: &Timer, delay: Duration) -> Option<()> {
        let no_interval = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let once = Itimerspec {
            it_interval: no_interval,
            it_value: Timespec {
                tv_sec: delay.as_secs() as i64,
                tv_nsec: delay.subsec_nanos().into(),
            },
        };
        timerfd_settime(timer.get_ref(), TimerfdTimerFlags::empty(), &once).ok()?;
        Some(())
    }

    /// An armed timer, which returns to the pool when dropped.
    struct ArmedTimer {
        timer: Option<Timer>,
        has_fired: bool,
        alarms: TimerPool,
    }

    impl ArmedTimer {
        async fn fired(mut self) {
            let Some(timer) = &self.timer else { return };
            // An error means that the runtime is shutting down.
            while let Ok(mut ready) = timer.readable().await {
                // If there is nothing to read, the readiness is left over from the timer's previous use.
                if ready
                    .try_io(|timer| Ok(read(timer.get_ref(), &mut [0; 8])?))
                    .is_ok()
                {
                    ready.clear_ready();
                    self.has_fired = true;
                    return;
                }
            }
            // The pool outlives the runtime when a reload restarts streams. A timer of a stopped runtime must not be reused.
            self.timer = None;
        }
    }

    impl Drop for ArmedTimer {
        fn drop(&mut self) {
            let Some(timer) = self.timer.take() else { return };
            let mut pooled = self.alarms.0.lock();
            let is_disarmed = self.has_fired || arm(&timer, Duration::ZERO).is_some();
            if is_disarmed && pooled.len() < MAX_POOLED_TIMERS {
                pooled.push(timer);
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod alarms {
    use std::time::Duration;

    use super::Sleep;

    #[derive(Clone, Debug, Default)]
    pub struct TimerPool;

    impl TimerPool {
        pub fn after(&self, _: Duration) -> Option<Sleep> {
            None
        }
    }
}
