//! Throttles message searches in favor of client traffic. A low thread priority is not enough, because a search's reads take
//! stream locks and run on shared threads.
//!
//! All scans on a node pause at the same time. The CPU time that the process uses during a pause shows whether it is busy with
//! other work.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

const SHORT: Duration = Duration::from_millis(8);
const LONG: Duration = Duration::from_millis(120);

struct Cycle {
    began: Instant,
    work: Duration,
    rest: Duration,
}

impl Cycle {
    fn new(is_busy: bool) -> Self {
        let (work, rest) = if is_busy { (SHORT, LONG) } else { (LONG, SHORT) };
        Self {
            began: Instant::now(),
            work,
            rest,
        }
    }
}

static CYCLE: Mutex<Option<Cycle>> = Mutex::const_new(None);
static SEARCH_CPU_NS: AtomicU64 = AtomicU64::new(0);

/// Pauses a message search once the node's searches have used up their time slice. Call this before each read.
pub(super) async fn give_way(cores: usize) {
    let mut cycle = CYCLE.lock().await;
    let Cycle { began, work, rest } = cycle.get_or_insert_with(|| Cycle::new(false));
    if began.elapsed() < *work {
        return;
    }
    let resting_since = Instant::now();
    let cpu_before = other_cpu_time();
    sleep(*rest).await;
    let used_cores = other_cpu_time()
        .saturating_sub(cpu_before)
        .div_duration_f64(resting_since.elapsed());
    *cycle = Some(Cycle::new(is_busy(used_cores, cores)));
}

/// Whether other work uses more than a quarter of the cores. The threshold is at least half a core, because a scan's last reads
/// can continue into a pause.
fn is_busy(used_cores: f64, cores: usize) -> bool {
    used_cores > (cores as f64 / 4.0).max(0.5)
}

/// Runs a job and counts its CPU time as search time, so that it does not make the node look busy during a pause.
pub(super) fn as_search<T>(job: impl FnOnce() -> T) -> T {
    let before = cpu_time(ClockId::ThreadCPUTime);
    let result = job();
    let used = cpu_time(ClockId::ThreadCPUTime).saturating_sub(before);
    SEARCH_CPU_NS.fetch_add(used.as_nanos() as u64, Relaxed);
    result
}

fn other_cpu_time() -> Duration {
    cpu_time(ClockId::ProcessCPUTime).saturating_sub(Duration::from_nanos(SEARCH_CPU_NS.load(Relaxed)))
}

fn cpu_time(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_busy_above_a_quarter_of_its_cores() {
        assert!(!is_busy(0.4, 1) && is_busy(0.6, 2));
        assert!(!is_busy(3.0, 16) && is_busy(5.0, 16));
    }
}
