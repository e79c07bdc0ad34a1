//! Locates the broker binary under test, and an older one.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

/// Environment variable with the path of the broker under test. If unset, the binary that cargo built beside the tests is used.
pub const BROKER_VARIABLE: &str = "MAINSTEM_BIN";

/// Environment variable with the path of an older broker, for upgrade tests.
pub const PREVIOUS_VARIABLE: &str = "MAINSTEM_PREVIOUS";

/// Returns the broker under test: `$MAINSTEM_BIN`, or else `mainstem` in this test executable's profile directory
/// (`target/release/deps/x-123` looks for `target/release/mainstem`).
///
/// # Errors
/// The file does not exist. Cargo builds another package's binary only on request.
pub fn broker() -> Result<PathBuf> {
    let path = match std::env::var_os(BROKER_VARIABLE) {
        Some(path) => PathBuf::from(path),
        None => beside_this_executable()?,
    };
    ensure!(
        path.is_file(),
        "no broker at {}: run `cargo build --release -p mainstem` first, or set {BROKER_VARIABLE}",
        path.display()
    );
    Ok(path)
}

/// Returns the older broker at `$MAINSTEM_PREVIOUS`.
///
/// # Errors
/// The variable is unset, or the file does not exist.
pub fn previous() -> Result<PathBuf> {
    let path = std::env::var_os(PREVIOUS_VARIABLE).map(PathBuf::from);
    let path =
        path.with_context(|| format!("{PREVIOUS_VARIABLE} names no older binary: run `make upgrade`"))?;
    ensure!(path.is_file(), "no older broker at {}", path.display());
    Ok(path)
}

fn beside_this_executable() -> Result<PathBuf> {
    let executable = std::env::current_exe().context("where is this executable?")?;
    let dir = executable.parent().context("an executable lies in a folder")?;
    let profile = if dir.ends_with("deps") {
        dir.parent().unwrap_or(dir)
    } else {
        dir
    };
    Ok(profile.join("mainstem"))
}
