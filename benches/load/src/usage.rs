//! Reads the CPU time, memory and disk writes of processes from Linux.

use std::time::Duration;

use anyhow::{Context as _, Result};
use procfs::process::Process;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// User and system time of a process since it started, in steps of 10 ms: proc(5), `/proc/PID/stat`.
///
/// # Errors
/// There is no such process.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = process(pid)?.stat()?;
    Ok(Duration::from_millis(
        (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second(),
    ))
}

/// Resident memory of a process in bytes: proc(5), `/proc/PID/statm`.
///
/// # Errors
/// There is no such process.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(process(pid)?.statm()?.resident * procfs::page_size())
}

/// Bytes that a process has written to disk since it started: proc(5), `/proc/PID/io`.
///
/// # Errors
/// There is no such process, or it belongs to another user.
pub fn written_bytes(pid: u32) -> Result<u64> {
    Ok(process(pid)?.io()?.write_bytes)
}

/// User and system time of this process.
#[must_use]
pub fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.try_into().unwrap_or(0))
}

/// Raises the open file limit of this process and its children to the hard limit.
///
/// # Errors
/// `setrlimit` fails.
pub fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )
    .context("cannot raise the open file limit")
}

fn process(pid: u32) -> Result<Process> {
    Ok(Process::new(pid.try_into()?)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_usage_of_this_process() {
        assert!(resident_bytes(std::process::id()).unwrap() > 100_000);
        assert!(own_cpu_time() > Duration::ZERO);
        cpu_time(std::process::id()).unwrap();
        written_bytes(std::process::id()).unwrap();
    }
}
