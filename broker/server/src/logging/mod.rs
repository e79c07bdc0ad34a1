//! Logging: filter, format and destination, all of which can be changed at run time.
//!
//! Lines are formatted on the calling thread and written by a dedicated thread ([`writer`]), so that a slow disk or terminal
//! never blocks a worker.

mod aliases;
mod format;
mod node_names;
mod openraft;
#[cfg(test)]
mod tests;
mod writer;

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstem_config::options::{LogFormat, LogLevel, LogOptions};
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::{EnvFilter, filter_fn};
use tracing_subscriber::layer::{Layered, SubscriberExt as _};
use tracing_subscriber::{Layer, Registry, fmt, reload};

use self::format::{Clock, NatsServerLine};
use self::openraft::HarmlessErrors;
use self::writer::{Sink, Writer};

/// Tracing target of fatal errors, which nats-server's format labels `FTL`.
pub const FATAL: &str = "fatal";

/// Target prefixes of this project's crates. Without a filter, only these log at info level and below.
const OWN_CRATES: &[&str] = &["mainstem", "front_", "wire_", "nats_conf"];

/// Libraries whose warnings are hidden unless debug logging is on. They are harmless or duplicate our own, such as one per
/// heartbeat to a node that is down. Their errors are still logged.
const NOISY_CRATES: &[&str] = &["openraft", "object_store"];
/// A tracing target whose errors are also hidden unless debug logging is on: its only error is that its Raft group has stopped,
/// which happens in every shutdown.
const HEARTBEAT_WORKER_TARGET: &str = "openraft::core::heartbeat::worker";

/// Logs a fatal error. Takes the same arguments as [`tracing::error!`].
#[macro_export]
macro_rules! fatal {
    ($($arg:tt)+) => {
        ::tracing::error!(target: $crate::logging::FATAL, $($arg)+)
    };
}

type BoxedLayer<S> = Box<dyn Layer<S> + Send + Sync>;
type Filtered = Layered<reload::Layer<BoxedLayer<Registry>, Registry>, Registry>;

/// A failure to set up or reconfigure logging.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot open the log file {path}: {error}")]
    File { path: PathBuf, error: io::Error },
    #[error("invalid log filter {0:?} (`log.filter`)")]
    Filter(String),
    #[error("cannot initialize logging: {0}")]
    Start(String),
}

/// Reconfigures logging at run time. Clones refer to the same logger.
#[derive(Clone)]
pub struct LogHandle {
    filter: reload::Handle<BoxedLayer<Registry>, Registry>,
    lines: reload::Handle<BoxedLayer<Filtered>, Filtered>,
    writer: Writer,
    options: Arc<Mutex<LogOptions>>,
}

/// Installs the global logger.
///
/// # Errors
/// The file cannot be opened, the filter is invalid, or a logger is already installed.
pub fn init(options: &LogOptions) -> Result<LogHandle, LogError> {
    let (subscriber, handle) = build(options)?;
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|error| LogError::Start(error.to_string()))?;
    Ok(handle)
}

impl LogHandle {
    /// Applies new options: level, filter, format and file.
    ///
    /// # Errors
    /// The file cannot be opened or the filter is invalid. The logger is then unchanged.
    pub fn reload(&self, options: &LogOptions) -> Result<(), LogError> {
        let filter = filter_layer(options)?;
        let mut current = self.options.lock();
        if options.file != current.file {
            self.writer.switch(open(options.file.as_deref())?);
        }
        let lines = line_layer(options, self.writer.clone());
        self.filter
            .reload(filter)
            .map_err(|error| LogError::Start(error.to_string()))?;
        self.lines
            .reload(lines)
            .map_err(|error| LogError::Start(error.to_string()))?;
        *current = options.clone();
        Ok(())
    }

    /// Reopens the log file after rotation. Returns false if no file is configured.
    ///
    /// # Errors
    /// The file cannot be opened. Logging then continues to the old file.
    pub fn reopen(&self) -> Result<bool, LogError> {
        let current = self.options.lock();
        if let Some(path) = &current.file {
            self.writer.switch(open(Some(path))?);
        }
        Ok(current.file.is_some())
    }

    /// Waits up to two seconds for all queued lines to be written. Call it before the process exits.
    pub fn flush(&self) {
        self.writer.flush();
    }
}

fn build(options: &LogOptions) -> Result<(impl Subscriber + Send + Sync + use<>, LogHandle), LogError> {
    let filter = filter_layer(options)?;
    let sink = open(options.file.as_deref())?;
    let writer = Writer::start(sink).map_err(|error| LogError::Start(error.to_string()))?;
    let (filter, filter_handle) = reload::Layer::new(filter);
    let (lines, lines_handle) = reload::Layer::new(line_layer(options, writer.clone()));
    let options = Arc::new(Mutex::new(options.clone()));
    let handle = LogHandle {
        filter: filter_handle,
        lines: lines_handle,
        writer,
        options,
    };
    Ok((Registry::default().with(filter).with(lines), handle))
}

fn open(file: Option<&Path>) -> Result<Sink, LogError> {
    let Some(path) = file else {
        return Ok(Sink::StandardError);
    };
    let open = |path: &Path| -> io::Result<File> {
        // Not world-readable, as in nats-server.
        OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(path)
    };
    open(path).map(Sink::File).map_err(|error| LogError::File {
        path: path.to_owned(),
        error,
    })
}

/// Builds the layer that decides which events are logged.
fn filter_layer(options: &LogOptions) -> Result<BoxedLayer<Registry>, LogError> {
    if let Some(filter) = &options.filter {
        let filter =
            EnvFilter::try_new(aliases::expand(filter)).map_err(|_| LogError::Filter(filter.clone()))?;
        return Ok(filter.boxed());
    }
    let debug = options.debug;
    let trace = options.trace;
    let max_level = match options.level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
    };
    let is_written = move |metadata: &Metadata<'_>| match *metadata.level() {
        Level::TRACE => trace && is_own(metadata.target()),
        Level::DEBUG => debug && is_own(metadata.target()),
        // Libraries' info events are dropped; only their warnings and errors are logged.
        Level::INFO => max_level >= Level::INFO && is_own(metadata.target()),
        Level::WARN => max_level >= Level::WARN && (debug || !is_noisy(metadata.target())),
        Level::ERROR => debug || metadata.target() != HEARTBEAT_WORKER_TARGET,
    };
    let level_hint = if trace {
        LevelFilter::TRACE
    } else if debug {
        LevelFilter::DEBUG
    } else {
        LevelFilter::from_level(max_level)
    };
    let filter = filter_fn(is_written).with_max_level_hint(level_hint);
    // The outer layer supplies the level hint.
    Ok(if debug {
        filter.boxed()
    } else {
        HarmlessErrors.and_then(filter).boxed()
    })
}

fn is_own(target: &str) -> bool {
    OWN_CRATES.iter().any(|name| target.starts_with(name))
}

fn is_noisy(target: &str) -> bool {
    NOISY_CRATES.iter().any(|name| target.starts_with(name))
}

/// Builds the layer that formats events.
fn line_layer(options: &LogOptions, writer: Writer) -> BoxedLayer<Filtered> {
    let is_terminal = options.file.is_none() && io::stderr().is_terminal();
    let with_colors = is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let layer = fmt::layer().with_ansi(with_colors).with_writer(writer);
    let clock = if options.utc { Clock::Utc } else { Clock::Local };
    match (options.format, options.time) {
        // The target module means nothing to an operator, so only JSON includes it.
        (LogFormat::Text, true) => layer.with_target(false).with_timer(clock).boxed(),
        (LogFormat::Text, false) => layer.with_target(false).without_time().boxed(),
        (LogFormat::Json, true) => layer.json().flatten_event(true).with_timer(clock).boxed(),
        (LogFormat::Json, false) => layer.json().flatten_event(true).without_time().boxed(),
        (LogFormat::NatsServer, time) => layer
            .event_format(NatsServerLine::new(time.then_some(clock)))
            .boxed(),
    }
}
