//! Standard output and standard error for commands whose reader may leave early, as `head` does.
//!
//! A closed pipe must neither interrupt a command's work nor change its exit code, so the commands avoid `print!` and
//! `eprint!`, which panic on one.

use std::io::{self, ErrorKind, StdoutLock, Write};

use crate::exit::{Exit, Failure};

/// Prints a line to standard error. Unlike `eprintln!`, it ignores a failed write, which cannot be reported anywhere.
#[macro_export]
macro_rules! errln {
    ($($argument:tt)+) => {
        $crate::output::error_line(format_args!($($argument)+))
    };
}

/// The implementation of [`errln!`].
pub fn error_line(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Locks standard output, and discards what is written after its reader has left. A command that follows messages uses
/// [`io::stdout`] instead, so that the error ends it.
pub fn stdout() -> impl Write {
    DiscardIfClosed(io::stdout().lock())
}

/// Writes `text` to [`stdout`].
///
/// # Errors
/// The write failed, for example on a full disk.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = stdout();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| Failure::new(Exit::IoError, format!("cannot write to standard output: {error}")))
}

struct DiscardIfClosed(StdoutLock<'static>);

impl Write for DiscardIfClosed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}
