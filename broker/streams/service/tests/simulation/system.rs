//! Replaces the C library's clock and entropy for the thread that runs a simulation.
//!
//! Tokio draws the order of `select!` branches and of `watch` wake-ups from the system's entropy, and has no stable way to seed
//! it. Its pausable clock belongs to one runtime, but each node needs a runtime of its own, so that a crash can end its tasks.

use std::cell::Cell;
use std::time::Duration;

use libc::{c_int, c_uint, clockid_t, timespec};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// What the wall clock and the monotonic clock read when a simulation starts.
pub const EPOCH: Duration = Duration::from_secs(1_700_000_000);

thread_local! {
    /// The simulated time since the start. `None` on threads that use the real clock.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    static ENTROPY: Cell<u64> = const { Cell::new(0) };
}

/// Switches the calling thread to simulated time and seeded entropy.
pub fn start(seed: u64) {
    ELAPSED.set(Some(Duration::ZERO));
    ENTROPY.set(seed);
}

pub fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

pub fn advance(by: Duration) {
    ELAPSED.set(Some(elapsed() + by));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(elapsed) = ELAPSED.get() else {
        // SAFETY: the system call has the contract of the function that it implements.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };
    let now = timespec {
        tv_sec: (EPOCH + elapsed).as_secs() as _,
        tv_nsec: elapsed.subsec_nanos().into(),
    };
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { time.write(now) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    let mut random = SmallRng::seed_from_u64(ENTROPY.get());
    ENTROPY.set(random.next_u64());
    for offset in 0..length {
        // SAFETY: the caller passes `length` writable bytes.
        unsafe { buffer.add(offset).write(random.next_u32() as u8) };
    }
    length as isize
}
