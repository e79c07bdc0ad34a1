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
        let writable = if !file.exists() {
            check_writable_dir(file.parent().unwrap_or(file))
        } else if file.is_dir() {
            Err(io::ErrorKind::IsADirectory.into())
        } else {
            check_access(file, Access::WRITE_OK)
        };
        writable.map_err(|source| not_writable(what, file, source))?;
    }
    if options.streams.enabled {
        let dir = streams::store_dir(options);
        check_creatable_dir(&dir).map_err(|source| not_writable("the data directory", &dir, source))?;
    }
    mainstem_identity::PreparedIssuers::load(&options.auth.issuers).map_err(StartError::Issuer)?;
    super::fixtures::check(options)
}

fn not_writable(what: &str, path: &Path, source: io::Error) -> StartError {
    StartError::File {
        what: format!("cannot write to {what} {}", path.display()),
        source,
    }
}

/// Checks that files can be created in `dir`, or that `dir` itself can be created.
fn check_creatable_dir(dir: &Path) -> io::Result<()> {
    // A dangling symlink counts as existing.
    let existing = dir.ancestors().find(|part| part.symlink_metadata().is_ok());
    check_writable_dir(existing.unwrap_or(Path::new("")))
}

/// Checks that files can be created in the existing directory `dir`.
fn check_writable_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    if !dir.metadata()?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    check_access(dir, Access::WRITE_OK | Access::EXEC_OK)
}

fn check_access(path: &Path, access: Access) -> io::Result<()> {
    Ok(accessat(CWD, path, access, AtFlags::EACCESS)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use mainstem_config::options::LogOptions;

    #[test]
    fn data_dir_must_exist_or_be_creatable() {
        let dir = tempfile::tempdir().unwrap();
        let check = |data_dir: &Path| {
            check(&Options {
                data_dir: data_dir.to_owned(),
                ..Options::default()
            })
        };
        assert!(check(dir.path()).is_ok() && check(Path::new("not/there")).is_ok());
        let deep = dir.path().join("a/b");
        assert!(check(&deep).is_ok() && !dir.path().join("a").exists());
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        let dangling = dir.path().join("link");
        symlink(dir.path().join("gone"), &dangling).unwrap();
        for bad in [file.join("a"), dangling] {
            let error = check(&bad).unwrap_err().to_string();
            assert!(error.contains(&bad.display().to_string()), "{error}");
        }
    }

    #[test]
    fn log_directory_must_exist() {
        let dir = tempfile::tempdir().unwrap();
        let check = |file: &str| {
            check(&Options {
                data_dir: dir.path().to_owned(),
                log: LogOptions {
                    file: Some(dir.path().join(file)),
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
