//! The end of the process. RocksDB's static objects go then, and threads that still close a store would find them gone: a
//! service that is dropped, as by a crash, leaves some behind.

use std::fs;
use std::sync::Once;
use std::thread::sleep;
use std::time::Duration;

/// Threads that use a store.
const THREADS: [&str; 5] = ["cleaner", "reader", "state-flush", "log-writer", "log-keeper"];

/// Has the process end after these threads. To be called when a store is open: what comes last at the exit was there first.
pub fn after_stores() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // SAFETY: the function lives as long as the process, and does not unwind.
        unsafe { libc::atexit(await_threads) };
    });
}

#[allow(clippy::disallowed_methods, reason = "all other work has ended")]
extern "C" fn await_threads() {
    for _ in 0..500 {
        if !is_any_there() {
            return;
        }
        sleep(Duration::from_millis(10));
    }
}

fn is_any_there() -> bool {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let mut names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.any(|name| THREADS.contains(&name.trim_end()))
}
