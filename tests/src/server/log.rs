//! Captures the output of a process.

use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::WAIT_TIMEOUT;

/// A process's combined stdout and stderr, collected by one thread per pipe.
#[derive(Debug, Default)]
pub(super) struct Log {
    state: Mutex<LogState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
pub(super) struct LogState {
    pub(super) text: String,
    pub(super) open_streams: usize,
}

impl Log {
    pub(super) fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn follow(self: &Arc<Self>, stream: Option<impl Read + Send + 'static>) {
        let Some(stream) = stream else { return };
        self.state().open_streams += 1;
        let log = Arc::clone(self);
        thread::spawn(move || {
            let mut reader = BufReader::new(stream);
            let mut line = Vec::new();
            while reader.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
                log.state().text.push_str(&String::from_utf8_lossy(&line));
                log.changed.notify_all();
                line.clear();
            }
            log.state().open_streams -= 1;
            log.changed.notify_all();
        });
    }

    /// Waits for new output, for at most `limit`.
    pub(super) fn wait_for_a_line(&self, limit: Duration) {
        drop(self.changed.wait_timeout(self.state(), limit));
    }

    /// Waits until `check` returns a value. Fails if the process closes its output or the wait times out.
    pub(super) fn wait<T>(&self, check: impl Fn(&LogState) -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut state = self.state();
        loop {
            if let Some(found) = check(&state) {
                return Ok(found);
            }
            if state.open_streams == 0 {
                return Err(anyhow!("the process ended"));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(anyhow!("waited {WAIT_TIMEOUT:?} in vain"));
            }
            state = self
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }
}
