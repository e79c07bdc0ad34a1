//! nats-server 2.14 compatibility mode: its flags, configuration file format and error messages.
//!
//! As in nats-server, flags are applied both before and after the file, so that they take precedence and conflicts with the file
//! are detected. An unsupported directive becomes one of the [`Options::warnings`], unless it restricts access or
//! carries traffic (such as pinned accounts, OCSP or a gateway). That is an error, reported with its location in the file.
//!
//! Differences from nats-server 2.14.5:
//! - Errors are reported in file order, and all errors of a block are shown. nats-server uses any order, and stops at the first
//!   in some blocks.
//! - An error about a permission's subject, or about a conflict with operator mode, always includes its location. One about an
//!   import or export has the location of that entry, not of `accounts`.
//! - A password without a user is refused, and so is an empty token or password; nats-server then admits everyone. Only an entry
//!   of `users` may have the password `""`, and only if it does not come from a variable.
//! - A negative `max_connections` means no limit; in nats-server it admits no client, as 0 does in both.
//! - `--signal` rejects process IDs below 1; in nats-server, `stop=-1` kills every process.
//! - Problems found after the file is read (an invalid port, HTTPS monitoring without TLS) abort startup before any port is
//!   bound.

mod accounts;
mod authorization;
mod callout;
mod cluster;
mod directives;
mod draft;
pub(crate) mod files;
mod flags;
mod help;
mod jetstream;
mod leaf_remotes;
mod leafnodes;
mod mappings;
mod mqtt;
mod operator;
mod permissions;
mod reading;
mod resolve;
mod resolve_auth;
mod schema;
mod sharing;
mod signal;
mod subject;
#[cfg(test)]
mod tests;
mod tls;
mod users;
mod websocket;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::options::Options;
use draft::Draft;
use flags::Flags;
use reading::Report;

/// Returns the default stream directory, which is the same for all servers on a machine.
pub fn default_store_dir() -> PathBuf {
    std::env::temp_dir().join("nats")
}

/// The action that the command line selects.
#[derive(Debug)]
pub enum Command {
    /// Run the server.
    Run(Box<Options>),
    /// Print the text to standard output, and exit with the code.
    Print(String, u8),
    /// Send a signal with [`Signal::send`] and exit.
    Signal(Signal),
    /// The configuration file is valid. If the startup checks also pass, print this line to standard error and exit with 0.
    TestConfig(String, Box<Options>),
}

/// A signal for another process: `stop=123`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signal(String);

impl Signal {
    /// Sends the signal.
    ///
    /// # Errors
    /// The process or signal is unknown, or permission is denied.
    pub fn send(&self) -> Result<(), Failure> {
        signal::send(&self.0).map_err(|reason| Failure::new(&reason))
    }
}

/// A startup failure, with nats-server's output and exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Text for standard error, without the final newline.
    pub message: String,
    /// Text for standard output, printed verbatim.
    pub output: String,
    pub exit_code: u8,
}

impl Failure {
    pub fn new(reason: &str) -> Self {
        Self {
            message: format!("nats-server: {reason}"),
            output: String::new(),
            exit_code: 1,
        }
    }

    /// An invalid flag. As in nats-server, this prints the error and the usage text, and exits with 0.
    fn usage(reason: String) -> Self {
        Self {
            message: reason,
            output: help::USAGE.to_owned(),
            exit_code: 0,
        }
    }

    /// Prints both texts and returns the exit code.
    pub fn print(&self) -> ExitCode {
        // A closed pipe must not change the exit code.
        let _ = writeln!(std::io::stderr(), "{}", self.message);
        let _ = write!(std::io::stdout(), "{}", self.output);
        ExitCode::from(self.exit_code)
    }
}

/// Parses the arguments (without the program name) and the configuration file that they name.
///
/// # Errors
/// The message and exit code that nats-server would produce.
pub fn parse(args: &[OsString]) -> Result<Command, Failure> {
    let flags = flags::parse(args).map_err(Failure::usage)?;
    if flags.is_on("version") {
        return Ok(Command::Print(help::VERSION.to_owned(), 0));
    }
    if flags.is_on("help") {
        return Ok(Command::Print(help::USAGE.to_owned(), 0));
    }
    if flags.is_on("help_tls") {
        return Ok(Command::Print(help::tls(), 0));
    }
    match flags.rest.first().map(|word| (word, word.to_lowercase())) {
        Some((_, word)) if word == "version" => return Ok(Command::Print(help::VERSION.to_owned(), 0)),
        Some((_, word)) if word == "help" => return Ok(Command::Print(help::USAGE.to_owned(), 0)),
        Some((word, _)) => return Err(Failure::new(&format!("unrecognized command: {word:?}"))),
        None => {}
    }
    match flags.text("signal") {
        Some(request) if !request.is_empty() => return Ok(Command::Signal(Signal(request.to_owned()))),
        _ => {}
    }
    if flags.is_on("test") {
        let line = test_config(&flags).map_err(|reason| Failure::new(&reason))?;
        let options = load(&flags, args).map_err(|reason| Failure::new(&reason))?;
        return Ok(Command::TestConfig(line, Box::new(options)));
    }
    let options = load(&flags, args).map_err(|reason| Failure::new(&reason))?;
    Ok(Command::Run(Box::new(options)))
}

/// Rereads a running server's configuration file, and reapplies its original flags.
///
/// # Errors
/// The file's errors, one per line, each with its location.
pub fn reload(options: &Options) -> Result<Options, String> {
    let flags = flags::parse(&options.command_line)?;
    load(&flags, &options.command_line).map_err(|reason| reason.trim_end().to_owned())
}

/// A parsed configuration file, with its digest and diagnostics.
struct File {
    draft: Draft,
    digest: String,
    report: Report,
}

fn read_file(flags: &Flags, path: &str) -> Result<File, String> {
    let file = nats_conf::parse_file(path, &files::Disk).map_err(|error| error.to_string())?;
    let mut draft = Draft::default();
    let mut report = Report::default();
    flags.apply(&mut draft);
    if file.is_empty() {
        report
            .warnings
            .push(format!("{path}: config has no values or is empty"));
    }
    directives::read(&mut draft, &file, &mut report);
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, file.canonical_json().as_bytes());
    let digest: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(File {
        draft,
        digest: format!("sha256:{digest}"),
        report,
    })
}

/// Formats warnings and then errors, one per line.
fn format_diagnostics(report: &Report) -> String {
    report
        .warnings
        .iter()
        .chain(&report.errors)
        .map(|line| format!("{line}\n"))
        .collect()
}

fn config_path(flags: &Flags) -> Option<&str> {
    flags.text("config").filter(|path| !path.is_empty())
}

/// Implements `-t`, for which warnings count as errors.
fn test_config(flags: &Flags) -> Result<String, String> {
    let Some(path) = config_path(flags) else {
        return Err("must specify [-c, --config] option to check configuration file syntax".into());
    };
    let File { digest, report, .. } = read_file(flags, path)?;
    if !report.errors.is_empty() || !report.warnings.is_empty() {
        return Err(format_diagnostics(&report));
    }
    Ok(format!(
        "nats-server: configuration file {path} is valid ({digest})"
    ))
}

fn load(flags: &Flags, args: &[OsString]) -> Result<Options, String> {
    flags.check_secrets()?;
    let mut draft = Draft::default();
    let mut digest = None;
    let mut warnings = Vec::new();
    let path = config_path(flags);
    if let Some(path) = path {
        let file = read_file(flags, path)?;
        if !file.report.errors.is_empty() {
            return Err(format_diagnostics(&file.report));
        }
        draft = file.draft;
        digest = Some(file.digest);
        warnings.extend(file.report.warnings);
        warnings.extend(file.report.notices);
    }
    flags.apply(&mut draft);
    warnings.extend(flags.unsupported_warnings());
    let options = resolve::resolve_options(draft)?;
    warnings.extend(options.warnings);
    Ok(Options {
        config_file: path.map(Into::into),
        config_digest: digest,
        command_line: args.to_vec(),
        warnings,
        ..options
    })
}
