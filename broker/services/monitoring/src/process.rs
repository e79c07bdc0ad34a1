//! Process metrics from `/proc`.

use std::sync::LazyLock;
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use procfs::process::Process;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::BoxFuture;
use crate::metrics::{Family, MetricSource};

/// Resource usage of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// User and system CPU time since the process started.
    pub cpu_seconds: f64,
    pub open_fds: u64,
    /// Soft limit of open files; `None`: no limit.
    pub max_fds: Option<u64>,
    pub threads: u64,
    /// Start time, in seconds since the Unix epoch.
    pub start_time_seconds: f64,
}

/// Reads the current usage; `None` if there is no `/proc`.
///
/// Only `/proc/self` is read, because a service may be denied the rest (systemd's `ProcSubset=pid`).
#[must_use]
pub fn usage() -> Option<Usage> {
    let process = Process::myself().ok()?;
    let stat = process.stat().ok()?;
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    Some(Usage {
        resident_bytes: process.status().ok()?.vmrss? << 10,
        virtual_bytes: stat.vsize,
        cpu_seconds: seconds(stat.utime + stat.stime),
        open_fds: process.fd_count().unwrap_or(0) as u64,
        max_fds: getrlimit(Resource::Nofile).current,
        threads: stat.num_threads.unsigned_abs(),
        start_time_seconds: *BOOT_TIME_SECONDS + seconds(stat.starttime),
    })
}

/// The machine's boot time in seconds since the Unix epoch, from which process start times are measured. Computed once, because
/// monitoring treats any change of the start time as a restart.
static BOOT_TIME_SECONDS: LazyLock<f64> = LazyLock::new(|| {
    let since_boot = clock_gettime(ClockId::Boottime);
    let since_boot = since_boot.tv_sec as f64 + since_boot.tv_nsec as f64 / 1e9;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64() - since_boot
});

/// Returns the usage as metrics, under the standard names of the Prometheus client libraries.
pub(crate) fn families() -> Vec<Family> {
    let Some(usage) = usage() else { return Vec::new() };
    let mut families = vec![
        Family::counter(
            "process_cpu_seconds_total",
            "User and system CPU time spent, in seconds.",
        )
        .with(&[], usage.cpu_seconds),
        Family::gauge("process_open_fds", "Open file descriptors.").with(&[], usage.open_fds),
        Family::gauge("process_resident_memory_bytes", "Resident memory size in bytes.")
            .with(&[], usage.resident_bytes),
        Family::gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.")
            .with(&[], usage.virtual_bytes),
        Family::gauge(
            "process_start_time_seconds",
            "Start time of the process, in seconds since the Unix epoch.",
        )
        .with(&[], usage.start_time_seconds),
        Family::gauge("process_threads", "Number of OS threads in the process.").with(&[], usage.threads),
    ];
    if let Some(max_fds) = usage.max_fds {
        families.push(
            Family::gauge("process_max_fds", "Maximum number of open file descriptors.").with(&[], max_fds),
        );
    }
    families
}

/// The program's version, exported as the metric `mainstem_build_info`.
#[derive(Clone, Debug)]
pub struct BuildInfo {
    pub version: String,
    /// The commit that it was built from; empty if unknown.
    pub revision: String,
}

impl MetricSource for BuildInfo {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let labels = [("version", self.version.as_str()), ("revision", &self.revision)];
        let family = Family::gauge("mainstem_build_info", "Build information; the value is always 1.")
            .with(&labels, 1_u64);
        Box::pin(async { vec![family] })
    }
}

/// CPU use in percent of one core, over the time between two readings at least a second apart.
#[derive(Debug)]
pub struct CpuPercent(Mutex<CpuReading>);

#[derive(Clone, Copy, Debug)]
struct CpuReading {
    at: Instant,
    cpu_seconds: f64,
    percent: f64,
}

impl CpuPercent {
    /// Takes the first reading.
    #[must_use]
    pub fn start() -> Self {
        let cpu_seconds = usage().map_or(0.0, |usage| usage.cpu_seconds);
        Self(Mutex::new(CpuReading {
            at: Instant::now(),
            cpu_seconds,
            percent: 0.0,
        }))
    }

    /// Returns the CPU percentage since the previous reading, rounded to a tenth. Within a second of that reading, returns its
    /// result again.
    pub fn read(&self, usage: &Usage) -> f64 {
        let mut last = self.0.lock();
        let now = Instant::now();
        *last = last.next(now, usage.cpu_seconds);
        last.percent
    }
}

impl CpuReading {
    fn next(self, now: Instant, cpu_seconds: f64) -> Self {
        let elapsed = now.saturating_duration_since(self.at).as_secs_f64();
        if elapsed < 1.0 {
            return self;
        }
        let percent = ((cpu_seconds - self.cpu_seconds) / elapsed * 1000.0).round() / 10.0;
        Self {
            at: now,
            cpu_seconds,
            percent,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn usage_of_this_process_is_plausible() {
        let usage = usage().expect("/proc");
        assert!(usage.resident_bytes > 0 && usage.virtual_bytes >= usage.resident_bytes);
        assert!(usage.open_fds >= 3 && usage.threads >= 1);
        assert!(usage.start_time_seconds > 1.6e9);
        assert_eq!(
            super::usage().map(|usage| usage.start_time_seconds),
            Some(usage.start_time_seconds)
        );
    }

    #[test]
    fn percent_between_readings() {
        let at = Instant::now();
        let first = CpuReading {
            at,
            cpu_seconds: 10.0,
            percent: 7.0,
        };
        let too_soon = first.next(at + Duration::from_millis(500), 11.0);
        assert_eq!(too_soon.percent, 7.0);
        let second = first.next(at + Duration::from_secs(4), 11.0);
        assert_eq!((second.percent, second.cpu_seconds), (25.0, 11.0));
    }
}
