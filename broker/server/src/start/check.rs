//! Preflight checks for startup failures other than an invalid configuration. They open no port and write nothing.

use std::io;
use std::path::Path;

use mainstem_config::options::Options;
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::{StartError, streams};

/// Checks the files and directories that startup writes to.
///
/// # Errors
/// One of them is not writable.
pub fn check(options: &Options) -> Result<(), StartError> {
    let files = [
        ("the log file", &options.log.file),
        ("the PID file", &options.pid_file),
    ];
    for (what, file) in files {
        let Some(file) = file else { continue };
        let writable = match file.exists() {
            true if file.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            true => may(file, Access::WRITE_OK),
            false => may_fill(file.parent().unwrap_or(file)),
        };
        writable.map_err(|source| not_writable(what, file, source))?;
    }
    if options.streams.enabled {
        let folder = streams::folder(options);
        may_make(&folder).map_err(|source| not_writable("the data directory", &folder, source))?;
    }
    super::fixtures::check(options)
}

fn not_writable(what: &str, path: &Path, source: io::Error) -> StartError {
    StartError::File {
        what: format!("cannot write to {what} {}", path.display()),
        source,
    }
}

/// Checks that files can be created in `dir`, or that `dir` itself can be created.
fn may_make(folder: &Path) -> io::Result<()> {
    // A dangling symlink counts as existing.
    let there = folder.ancestors().find(|part| part.symlink_metadata().is_ok());
    may_fill(there.unwrap_or(Path::new("")))
}

/// Checks that files can be created in the existing directory `dir`.
fn may_fill(folder: &Path) -> io::Result<()> {
    let folder = match folder.as_os_str().is_empty() {
        true => Path::new("."),
        false => folder,
    };
    if !folder.metadata()?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    may(folder, Access::WRITE_OK | Access::EXEC_OK)
}

fn may(path: &Path, access: Access) -> io::Result<()> {
    Ok(accessat(CWD, path, access, AtFlags::EACCESS)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use mainstem_config::options::LogOptions;

    #[test]
    fn folders_are_made_where_they_can_be() {
        let folder = tempfile::tempdir().unwrap();
        let check = |data_dir: &Path| {
            check(&Options {
                data_dir: data_dir.to_owned(),
                ..Options::default()
            })
        };
        assert!(check(folder.path()).is_ok() && check(Path::new("not/there")).is_ok());
        let deep = folder.path().join("a/b");
        assert!(check(&deep).is_ok() && !folder.path().join("a").exists());
        let file = folder.path().join("file");
        std::fs::write(&file, "").unwrap();
        let nowhere = folder.path().join("link");
        symlink(folder.path().join("gone"), &nowhere).unwrap();
        for bad in [file.join("a"), nowhere] {
            let error = check(&bad).unwrap_err().to_string();
            assert!(error.contains(&bad.display().to_string()), "{error}");
        }
    }

    #[test]
    fn the_folder_of_the_log_has_to_be_there() {
        let folder = tempfile::tempdir().unwrap();
        let check = |file: &str| {
            check(&Options {
                data_dir: folder.path().to_owned(),
                log: LogOptions {
                    file: Some(folder.path().join(file)),
                    ..LogOptions::default()
                },
                ..Options::default()
            })
        };
        assert!(check("log").is_ok());
        assert!(check("gone/log").is_err());
        // The log path names the directory itself.
        assert!(check("").is_err());
    }
}
