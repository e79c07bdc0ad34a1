//! An injectable clock, and its system implementation.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A future that completes at a deadline.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The stream service's source of time.
pub trait Clock: Send + Sync + 'static {
    /// Nanoseconds since the Unix epoch, for timestamps. May jump.
    fn wall_ns(&self) -> u64;
    /// Monotonic nanoseconds since an arbitrary origin, for timers.
    fn steady_ns(&self) -> u64;
    /// Completes when [`steady_ns`](Clock::steady_ns) has reached `steady_ns`.
    fn sleep_until(&self, steady_ns: u64) -> Sleep;
    /// Like [`sleep_until`](Clock::sleep_until), with microsecond precision. Costs system calls, so use it only for waits below
    /// a millisecond or two.
    fn moment_until(&self, steady_ns: u64) -> Sleep;
}

/// The system clock. Needs a tokio runtime with timers and I/O.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
    alarms: alarms::Alarms,
}

impl SystemClock {
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            alarms: alarms::Alarms::default(),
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
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_nanos() as u64)
    }

    fn steady_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn sleep_until(&self, steady_ns: u64) -> Sleep {
        let at = self.start + Duration::from_nanos(steady_ns);
        Box::pin(tokio::time::sleep_until(at.into()))
    }

    fn moment_until(&self, steady_ns: u64) -> Sleep {
        let rest_ns = steady_ns.saturating_sub(self.steady_ns());
        if rest_ns == 0 {
            return Box::pin(std::future::ready(()));
        }
        let alarm = self.alarms.after(Duration::from_nanos(rest_ns));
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
    const KEPT: usize = 16;

    type Timer = AsyncFd<OwnedFd>;

    #[derive(Clone, Debug, Default)]
    pub struct Alarms(Arc<Mutex<Vec<Timer>>>);

    impl Alarms {
        /// Returns a future that completes after `delay`, or `None` if no timer can be created or armed.
        pub fn after(&self, rest: Duration) -> Option<Sleep> {
            let kept = self.0.lock().pop();
            let timer = match kept {
                Some(timer) => timer,
                None => new()?,
            };
            set(&timer, rest)?;
            let set = Set {
                timer: Some(timer),
                has_rung: false,
                alarms: self.clone(),
            };
            Some(Box::pin(set.rung()))
        }
    }

    fn new() -> Option<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        // SAFETY: an owned descriptor stays open and unchanged until it is dropped.
        unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }.ok()
    }

    /// Arms the timer. A zero `delay` disarms it.
    fn set(timer: &Timer, rest: Duration) -> Option<()> {
        let never = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let once = Itimerspec {
            it_interval: never,
            it_value: Timespec {
                tv_sec: rest.as_secs() as i64,
                tv_nsec: rest.subsec_nanos().into(),
            },
        };
        timerfd_settime(timer.get_ref(), TimerfdTimerFlags::empty(), &once).ok()?;
        Some(())
    }

    /// An armed timer, which returns to the pool when dropped.
    struct Set {
        timer: Option<Timer>,
        has_rung: bool,
        alarms: Alarms,
    }

    impl Set {
        async fn rung(mut self) {
            let Some(timer) = &self.timer else { return };
            // An error means that the runtime is shutting down.
            while let Ok(mut ready) = timer.readable().await {
                // If there is nothing to read, the readiness is left over from the timer's previous use.
                if ready
                    .try_io(|timer| Ok(read(timer.get_ref(), &mut [0; 8])?))
                    .is_ok()
                {
                    ready.clear_ready();
                    self.has_rung = true;
                    return;
                }
            }
        }
    }

    impl Drop for Set {
        fn drop(&mut self) {
            let Some(timer) = self.timer.take() else { return };
            let mut kept = self.alarms.0.lock();
            let is_still = self.has_rung || set(&timer, Duration::ZERO).is_some();
            if is_still && kept.len() < KEPT {
                kept.push(timer);
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod alarms {
    use std::time::Duration;

    use super::Sleep;

    #[derive(Clone, Debug, Default)]
    pub struct Alarms;

    impl Alarms {
        pub fn after(&self, _: Duration) -> Option<Sleep> {
            None
        }
    }
}
