//! Child processes that outlive neither their timeout nor the test.
//!
//! Each child is spawned by a thread of its own, and the kernel signals the child when that thread ends (`PR_SET_PDEATHSIG`).
//! This also covers a paused child of a test that is killed.

use std::io::{Error, ErrorKind, Result};
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Signal, set_parent_process_death_signal};

/// Default limit for the run time of a program. Some client programs run dozens of checks.
pub const PROGRAM_TIMEOUT: Duration = Duration::from_secs(600);

/// A child process that is signalled when its timeout elapses, when it is dropped, and when the test process dies. The timeout
/// therefore also bounds reads from its pipes.
#[derive(Debug)]
pub struct Process {
    child: Child,
    parent: JoinHandle<()>,
    timeouts: SyncSender<Duration>,
}

impl Process {
    /// Spawns `command`, to be stopped with `signal` after [`PROGRAM_TIMEOUT`].
    ///
    /// # Errors
    /// The program fails to start.
    pub fn spawn(command: &mut Command, signal: Signal) -> Result<Self> {
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || Ok(set_parent_process_death_signal(Some(signal))?));
        }
        let mut lent = std::mem::replace(command, Command::new(""));
        let (report, spawned) = sync_channel(1);
        let (timeouts, new_timeouts) = sync_channel(1);
        let parent = thread::spawn(move || {
            drop(report.send((lent.spawn(), lent)));
            let mut timeout = PROGRAM_TIMEOUT;
            while let Ok(new_timeout) = new_timeouts.recv_timeout(timeout) {
                timeout = new_timeout;
            }
        });
        let (child, returned) = spawned.recv().map_err(Error::other)?;
        *command = returned;
        Ok(Self {
            child: child?,
            parent,
            timeouts,
        })
    }

    /// Replaces the timeout with one that starts now. [`Duration::MAX`] disables it.
    pub fn set_timeout(&self, timeout: Duration) {
        // Sending fails only if the process has already timed out, which `wait` reports.
        let _ = self.timeouts.send(timeout);
    }

    /// # Errors
    /// The child process exceeded its timeout.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let status = self.child.wait()?;
        unless_timed_out(&self.parent, status)
    }

    /// # Errors
    /// The child process exceeded its timeout; the error includes its output.
    pub fn wait_with_output(self) -> Result<Output> {
        let output = self.child.wait_with_output()?;
        unless_timed_out(&self.parent, output)
    }
}

/// A timeout is an error rather than a failed status, so that it cannot satisfy a test that expects the program to fail.
fn unless_timed_out<T: std::fmt::Debug>(parent: &JoinHandle<()>, result: T) -> Result<T> {
    if parent.is_finished() {
        let message = format!("the program timed out: {result:?}");
        return Err(Error::new(ErrorKind::TimedOut, message));
    }
    Ok(result)
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

/// Counterparts of [`Command`]'s methods that kill the program after [`PROGRAM_TIMEOUT`].
pub trait Timed {
    fn timed_spawn(&mut self) -> Result<Process>;

    fn timed_status(&mut self) -> Result<ExitStatus> {
        self.timed_spawn()?.wait()
    }

    /// Runs the program with an empty stdin, and captures its stdout and stderr.
    fn timed_output(&mut self) -> Result<Output> {
        self.timed_output_from(Stdio::null())
    }

    /// Runs the program with the given stdin, and captures its stdout and stderr.
    fn timed_output_from(&mut self, stdin: Stdio) -> Result<Output>;
}

impl Timed for Command {
    fn timed_spawn(&mut self) -> Result<Process> {
        Process::spawn(self, Signal::KILL)
    }

    fn timed_output_from(&mut self, stdin: Stdio) -> Result<Output> {
        self.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.timed_spawn()?.wait_with_output()
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, WaitOptions, kill_process, waitpid};

    use super::*;

    fn sleeper() -> Process {
        Command::new("sleep").arg("60").timed_spawn().unwrap()
    }

    #[test]
    fn a_timeout_kills_a_paused_program_and_is_an_error() {
        let mut process = sleeper();
        kill_process(Pid::from_child(&process), Signal::STOP).unwrap();
        process.set_timeout(Duration::ZERO);
        assert_eq!(process.wait().unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[test]
    fn dropping_kills_the_program() {
        let pid = Pid::from_child(&sleeper());
        let (_, status) = waitpid(Some(pid), WaitOptions::empty()).unwrap().unwrap();
        assert_eq!(status.terminating_signal(), Some(Signal::KILL.as_raw()));
    }

    #[test]
    fn a_program_outlives_the_thread_that_started_it() {
        let start = || Command::new("cat").stdin(Stdio::piped()).timed_spawn().unwrap();
        let mut process = thread::spawn(start).join().unwrap();
        assert!(process.wait().unwrap().success());
    }
}
