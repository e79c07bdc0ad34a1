//! Idle streams benchmark.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Target;
use crate::meter::Meter;
use crate::poll::{sleep, sleep_until};
use crate::progress::{PROGRESS_INTERVAL, Progress};
use crate::report::Report;

/// Waits for `time` and reports the broker resources that the idle streams use.
///
/// # Errors
/// A broker process has exited.
pub fn run(
    target: &Target,
    streams: usize,
    time: Duration,
    progress: &Progress,
    report: &mut Report,
) -> Result<()> {
    progress.begin("holding", None);
    let meter = Meter::start(&target.server_pids)?;
    let until = meter.started + time;
    while Instant::now() + PROGRESS_INTERVAL < until {
        sleep(PROGRESS_INTERVAL);
        progress.set_position(streams as u64);
    }
    sleep_until(until);
    meter.stop(Instant::now(), streams as u64, report)
}
