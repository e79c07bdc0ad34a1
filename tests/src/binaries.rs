//! Locates the broker binary under test, and an older one.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

/// Environment variable with the path of the broker under test.
pub const BROKER_VARIABLE: &str = "MAINSTEM_BIN";

/// Environment variable with the path of an older broker, for upgrade tests.
pub const PREVIOUS_VARIABLE: &str = "MAINSTEM_PREVIOUS";

/// Returns the broker under test: `$MAINSTEM_BIN`, or else the newer of the checkout's `bin/mainstem` and the binary that cargo
/// built beside this test program.
///
/// # Errors
/// There is no such file. Cargo builds another package's binary only on request.
pub fn broker() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(BROKER_VARIABLE).map(PathBuf::from) {
        ensure!(
            path.is_file(),
            "no broker at {} ({BROKER_VARIABLE}): run `make build`",
            path.display()
        );
        // Brokers run in their own directories.
        return Ok(std::path::absolute(path)?);
    }
    let candidates = [
        crate::package_dir().with_file_name("bin/mainstem"),
        beside_this_executable()?,
    ];
    let newest = candidates
        .iter()
        .filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)))
        .max();
    let (_, path) = newest.with_context(|| {
        format!("no broker at {candidates:?}: run `make build`, or set {BROKER_VARIABLE}")
    })?;
    Ok(path.clone())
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
