//! Process exit codes from sysexits.h, and fatal error messages.

use std::io;
use std::process::ExitCode;

use crate::errln;

/// Process exit code, numbered as in sysexits.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Ok = 0,
    /// Generic failure; nats-server uses this code for every error.
    General = 1,
    /// `mainstem apply --check` found that the broker differs from the files.
    Drift = 2,
    /// Invalid command line.
    Usage = 64,
    /// An input file or directory does not exist.
    NoInput = 66,
    /// A port or a store is in use, or a server cannot be reached.
    Unavailable = 69,
    /// Internal error: a bug in the program.
    Software = 70,
    /// An unexpected operating system error, such as a failure to create a thread or socket.
    OsError = 71,
    /// A file or directory cannot be created.
    CannotCreate = 73,
    /// Reading or writing failed.
    IoError = 74,
    /// Permission denied, for example to bind a port below 1024.
    NoPermission = 77,
    /// Invalid configuration.
    Config = 78,
}

/// A fatal error: an exit code and a message for standard error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .lines.join("\n"))]
pub struct Failure {
    pub exit: Exit,
    /// Message lines, without trailing newlines.
    pub lines: Vec<String>,
}

impl Exit {
    /// The exit code for a failure to bind a socket.
    pub fn from_bind_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::AddrInUse => Self::Unavailable,
            io::ErrorKind::PermissionDenied => Self::NoPermission,
            // No such address on this machine, or a name that does not resolve.
            io::ErrorKind::AddrNotAvailable | io::ErrorKind::InvalidInput => Self::Config,
            _ => Self::OsError,
        }
    }
}

/// Terminates the process without running exit handlers, which would destroy RocksDB's static objects while its threads still
/// use them. The data on disk is consistent at any moment.
pub fn terminate_now(exit: Exit) -> ! {
    // SAFETY: `_exit` takes no pointers and does not return.
    unsafe { libc::_exit(exit as i32) }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Failure {
    pub fn new(exit: Exit, line: impl Into<String>) -> Self {
        Self {
            exit,
            lines: vec![line.into()],
        }
    }

    /// Prints the lines to standard error and returns the code.
    pub fn print(&self) -> ExitCode {
        for line in &self.lines {
            errln!("{line}");
        }
        self.exit.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_errors_have_their_codes() {
        for (kind, code) in [
            (io::ErrorKind::AddrInUse, 69),
            (io::ErrorKind::PermissionDenied, 77),
            (io::ErrorKind::AddrNotAvailable, 78),
            (io::ErrorKind::OutOfMemory, 71),
        ] {
            assert_eq!(Exit::from_bind_error(&kind.into()) as u8, code);
        }
    }
}
