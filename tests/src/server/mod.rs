//! Broker processes: started on free ports, their log captured, killed on drop.

mod log;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
pub use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::log::Log;
use crate::backoff::Backoff;
use crate::process::Process;

/// Default limit for waits in tests, such as for a process to become ready or to exit.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Initial delay between checks for the ports file. New log output triggers a check sooner.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Condition that marks a process as ready.
#[derive(Clone, Debug)]
enum Ready {
    /// The process wrote `*_<pid>.ports` to its directory (`--ports_file_dir`).
    PortsFile,
    /// The process logged a line that contains this text.
    LogLine(String),
}

/// Builder for a broker process that runs in its own temporary directory.
#[derive(Debug)]
pub struct Launch {
    program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    dir: TempDir,
    ready: Ready,
    stop_signal: Signal,
}

impl Launch {
    /// Prepares an arbitrary program, which is ready once it logs a line containing `ready_line`.
    ///
    /// # Errors
    /// The temporary directory cannot be created.
    pub fn program(program: &Path, ready_line: &str) -> Result<Self> {
        Ok(Self {
            program: program.to_path_buf(),
            arguments: Vec::new(),
            environment: Vec::new(),
            dir: TempDir::with_prefix("mainstem-test-")?,
            ready: Ready::LogLine(ready_line.to_owned()),
            stop_signal: Signal::KILL,
        })
    }

    /// Prepares nats-server, or Mainstem in its nats-server mode, on a free loopback port with `config` as its configuration
    /// file.
    ///
    /// # Errors
    /// The temporary directory or the configuration file cannot be written.
    pub fn nats_server(program: &Path, config: &str) -> Result<Self> {
        let mut launch = Self::program(program, "Server is ready")?;
        launch.ready = Ready::PortsFile;
        let file = launch.dir.path().join("server.conf");
        std::fs::write(&file, config)?;
        if program.file_name().is_none_or(|name| name != "nats-server") {
            launch = launch.arg("nats-server");
        }
        let dir = launch.dir.path().to_path_buf();
        Ok(launch
            .arg("-c")
            .arg(file)
            .args(["-a", "127.0.0.1", "-p", "-1"])
            .arg("--ports_file_dir")
            .arg(dir))
    }

    /// Like [`Launch::nats_server`], with JetStream enabled and storing its data in the temporary directory.
    ///
    /// # Errors
    /// The temporary directory or the configuration file cannot be written.
    pub fn jetstream(program: &Path, config: &str) -> Result<Self> {
        let launch = Self::nats_server(program, config)?;
        let store = launch.dir().join("store");
        Ok(launch.arg("-js").arg("-sd").arg(store))
    }

    /// Prepares `mainstem serve` on free loopback ports, with `yaml` as its configuration file.
    ///
    /// # Errors
    /// The temporary directory or the configuration file cannot be written.
    pub fn serve(program: &Path, yaml: &str) -> Result<Self> {
        Ok(Self::serve_on_default_hosts(program, yaml)?
            .args(["--nats-host", "127.0.0.1", "--nats-port", "0"])
            .args(["--admin-host", "127.0.0.1", "--admin-port", "0"]))
    }

    /// Like [`Launch::serve`], but `yaml` decides the hosts and ports of NATS and monitoring.
    ///
    /// # Errors
    /// The temporary directory or the configuration file cannot be written.
    pub fn serve_on_default_hosts(program: &Path, yaml: &str) -> Result<Self> {
        // Resolve symbolic links: under another name, the binary would act as `nats-server`.
        let mut launch = Self::program(&std::fs::canonicalize(program)?, "Server is ready")?;
        launch.ready = Ready::PortsFile;
        let dir = launch.dir.path().to_path_buf();
        let file = dir.join("mainstem.yaml");
        std::fs::write(&file, yaml)?;
        Ok(launch
            .free_http_ports()
            .env("MAINSTEM_PORTS_FILE_DIR", dir)
            .arg("serve")
            .arg("--config")
            .arg(file))
    }

    /// Puts all HTTP listeners on ephemeral ports. Uses environment variables, because older binaries would reject the flags.
    #[must_use]
    pub fn free_http_ports(self) -> Self {
        ["HTTP", "REST", "REGISTRY", "CONSOLE", "MANAGEMENT"]
            .iter()
            .fold(self, |launch, api| {
                launch.env(format!("MAINSTEM_{api}_PORT"), "0")
            })
    }

    #[must_use]
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    #[must_use]
    pub fn args<A: Into<OsString>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Replaces SIGKILL as the signal that stops the process when the test ends, for a program that must stop its own children.
    #[must_use]
    pub fn stop_signal(mut self, signal: Signal) -> Self {
        self.stop_signal = signal;
        self
    }

    /// Returns the working directory of the process, which is deleted when the [`Server`] is dropped.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Errors
    /// The process fails to start, exits early, or is not ready within [`WAIT_TIMEOUT`]; the error includes its log.
    pub fn start(self) -> Result<Server> {
        let (child, log) = self.spawn()?;
        let mut server = Server {
            child,
            launch: self,
            log,
            ports: Value::Null,
        };
        server.await_ready()?;
        Ok(server)
    }

    fn spawn(&self) -> Result<(Process, Arc<Log>)> {
        remove_ports_files(self.dir.path())?;
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .envs(self.environment.iter().cloned())
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = Process::spawn(&mut command, self.stop_signal)
            .with_context(|| format!("could not start {}", self.program.display()))?;
        child.set_timeout(Duration::MAX);
        let log = Arc::new(Log::default());
        log.follow(child.stdout.take());
        log.follow(child.stderr.take());
        Ok((child, log))
    }
}

/// A running broker. Dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct Server {
    child: Process,
    launch: Launch,
    log: Arc<Log>,
    ports: Value,
}

impl Server {
    /// Returns the NATS client address.
    ///
    /// # Errors
    /// The process reported no NATS listener.
    pub fn nats_address(&self) -> Result<SocketAddr> {
        self.address("nats")
            .or_else(|_| self.logged_address("client connections on "))
    }

    /// Returns the address of a listener from the ports file. `kind` is, for example, `nats`, `monitoring`, `websocket` or
    /// `cluster`.
    ///
    /// # Errors
    /// The ports file is missing or has no such listener.
    pub fn address(&self, kind: &str) -> Result<SocketAddr> {
        let url = self.ports[kind][0]
            .as_str()
            .with_context(|| format!("no {kind} port is known"))?;
        let address = url.rsplit_once("//").map_or(url, |(_, address)| address);
        address
            .parse()
            .with_context(|| format!("the ports file says {url}"))
    }

    /// The address that follows `label` in the log.
    ///
    /// # Errors
    /// No line has the label with an address after it.
    pub fn logged_address(&self, label: &str) -> Result<SocketAddr> {
        let log = self.log();
        let (_, rest) = log
            .split_once(label)
            .with_context(|| format!("no line says {label:?}"))?;
        let word = rest.split_whitespace().next().unwrap_or_default();
        let address = word.rsplit_once("//").map_or(word, |(_, address)| address);
        address.parse().with_context(|| format!("the log says {word}"))
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.launch.dir()
    }

    /// Returns the process's stdout and stderr output so far.
    #[must_use]
    pub fn log(&self) -> String {
        self.log.state().text.clone()
    }

    /// Returns the log once it contains `needle`.
    ///
    /// # Errors
    /// The process exits or [`WAIT_TIMEOUT`] elapses first.
    pub fn await_log(&self, needle: &str) -> Result<String> {
        self.log
            .wait(|state| state.text.contains(needle).then(|| state.text.clone()))
    }

    /// # Errors
    /// As for [`await_log`](Self::await_log).
    pub fn await_log_where(&self, condition: impl Fn(&str) -> bool) -> Result<()> {
        self.log.wait(|state| condition(&state.text).then_some(()))
    }

    /// # Errors
    /// The process no longer exists.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id())
            .ok()
            .and_then(rustix::process::Pid::from_raw);
        rustix::process::kill_process(pid.context("a process has an id")?, signal)?;
        Ok(())
    }

    /// Sends SIGSTOP and waits until the process has stopped. [`Signal::CONT`] resumes it.
    ///
    /// # Errors
    /// The process no longer exists.
    pub fn pause(&self) -> Result<()> {
        use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
        self.signal(Signal::STOP)?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.child)), options)?;
        ensure!(
            status.is_some_and(|status| status.stopped()),
            "the process has exited"
        );
        Ok(())
    }

    /// Waits for the process to exit, without signalling it.
    ///
    /// # Errors
    /// The process is still running after [`WAIT_TIMEOUT`].
    pub fn await_exit(&mut self) -> Result<ExitStatus> {
        self.log.wait(|state| (state.open_streams == 0).then_some(()))?;
        Ok(self.child.wait()?)
    }

    /// Stops the process with `signal` and restarts it in the same directory. Its ports may change.
    ///
    /// # Errors
    /// The process fails to exit or restart; a startup error includes the log.
    pub fn restart(&mut self, signal: Signal) -> Result<()> {
        self.signal(signal)?;
        self.await_exit()?;
        self.start_again()?;
        self.await_ready()
    }

    /// Sets the binary for the next start. Its file name must select the same mode (`mainstem` or `nats-server`), because the
    /// arguments are reused.
    pub fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.launch.program);
    }

    /// Restarts an exited process in the same directory, without waiting until it is ready.
    ///
    /// # Errors
    /// The process cannot be spawned.
    pub fn start_again(&mut self) -> Result<()> {
        (self.child, self.log) = self.launch.spawn()?;
        Ok(())
    }

    /// Waits until the process is ready.
    ///
    /// # Errors
    /// The process exits or is not ready within [`WAIT_TIMEOUT`]; the error includes its log.
    pub fn await_ready(&mut self) -> Result<()> {
        let ready = match &self.launch.ready {
            Ready::LogLine(needle) => self.await_log(needle).map(drop),
            Ready::PortsFile => self.await_ports_file().map(|ports| self.ports = ports),
        };
        ready.with_context(|| format!("{} wrote:\n{}", self.launch.program.display(), self.log()))
    }

    fn await_ports_file(&mut self) -> Result<Value> {
        let suffix = format!("_{}.ports", self.child.id());
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let backoff = Backoff::start(POLL_INTERVAL);
        loop {
            if let Some(ports) = read_ports_file(self.launch.dir(), &suffix)? {
                return Ok(ports);
            }
            if let Some(status) = self.child.try_wait()? {
                // Drain the pipes first, because the last log lines explain the exit.
                self.log.wait(|state| (state.open_streams == 0).then_some(()))?;
                bail!("ended with {status} before it was ready");
            }
            if Instant::now() > deadline {
                bail!("wrote no *{suffix} within {WAIT_TIMEOUT:?}");
            }
            self.log.wait_for_a_line(backoff.delay());
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.launch.stop_signal != Signal::KILL && matches!(self.child.try_wait(), Ok(None)) {
            drop(self.signal(self.launch.stop_signal));
            drop(self.await_exit());
        }
        // Both calls fail only if the process no longer exists.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Parses the ports file; `None` while it is missing or partly written. A process that restarts in place removes and rewrites
/// it.
/// Removes the ports files of killed processes, because a new process may get the same ID.
fn remove_ports_files(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "ports") {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn read_ports_file(dir: &Path, suffix: &str) -> Result<Option<Value>> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(suffix) {
            return match std::fs::read(path) {
                Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error.into()),
            };
        }
    }
    Ok(None)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Launch {
        Launch::program(Path::new("/bin/sh"), "is ready")
            .unwrap()
            .args(["-c", script])
    }

    #[test]
    fn a_process_is_ready_after_its_ready_line() {
        let server = shell("echo clients on 127.0.0.1:4222; echo is ready >&2; exec sleep 60")
            .start()
            .unwrap();
        server.await_log("4222").unwrap();
        assert_eq!(server.logged_address("clients on ").unwrap().port(), 4222);
        assert!(server.nats_address().is_err());
    }

    #[test]
    fn a_signal_terminates_the_process() {
        let mut server = shell("echo is ready; exec sleep 60").start().unwrap();
        server.signal(Signal::TERM).unwrap();
        assert!(!server.await_exit().unwrap().success());
    }

    #[test]
    fn a_restart_keeps_the_directory() {
        let mut server = shell("cat mark; echo > mark kept; echo is ready; exec sleep 60")
            .start()
            .unwrap();
        server.restart(Signal::KILL).unwrap();
        assert!(server.log().contains("kept"), "{}", server.log());
    }

    #[test]
    fn a_start_error_includes_the_log() {
        let error = shell("echo no such key >&2; exit 1").start().unwrap_err();
        assert!(format!("{error:#}").contains("no such key"), "{error:#}");
    }

    #[test]
    fn a_ports_file_names_addresses_by_kind() {
        let mut launch = shell(r#"echo '{"nats":["nats://127.0.0.1:5"]}' > x_$$.ports; exec sleep 60"#);
        launch.ready = Ready::PortsFile;
        let server = launch.start().unwrap();
        assert_eq!(server.nats_address().unwrap().port(), 5);
        assert!(server.address("cluster").is_err());
    }

    #[test]
    fn a_restart_removes_the_ports_file_of_the_killed_process() {
        let mut launch = shell("echo {} > x_$$.ports; exec sleep 60");
        launch.ready = Ready::PortsFile;
        let mut server = launch.start().unwrap();
        let stale = server.dir().join(format!("x_{}.ports", server.child.id()));
        assert!(stale.exists());
        server.restart(Signal::KILL).unwrap();
        assert!(!stale.exists());
    }
}
