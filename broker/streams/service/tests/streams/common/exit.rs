//! Delays process exit until the store's threads have ended. Exit destroys RocksDB's static objects, which those threads may
//! still use after a service was dropped to simulate a crash.

use std::fs;
use std::sync::Once;
use std::thread::sleep;
use std::time::Duration;

/// Names of the threads that use a store.
const STORE_THREAD_NAMES: [&str; 5] = ["cleaner", "reader", "state-flush", "log-writer", "log-keeper"];

/// Registers the exit handler. Call it after a store is open: handlers run in reverse order, so it then runs before RocksDB's
/// destructors.
pub fn wait_for_store_threads_at_exit() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // SAFETY: the function lives as long as the process, and does not unwind.
        unsafe { libc::atexit(await_threads) };
    });
}

#[allow(clippy::disallowed_methods, reason = "all other work has ended")]
extern "C" fn await_threads() {
    for _ in 0..500 {
        if !is_store_thread_running() {
            return;
        }
        sleep(Duration::from_millis(10));
    }
}

fn is_store_thread_running() -> bool {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let mut names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.any(|name| STORE_THREAD_NAMES.contains(&name.trim_end()))
}
