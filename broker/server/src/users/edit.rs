//! Atomic edits of the users file: readers see either the complete old file or the complete new one.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

/// Mode of a newly created file, which contains secrets.
const NEW_FILE_MODE: u32 = 0o600;

/// Replaces the file's contents with the result of `change`. Concurrent edits are serialized. The file keeps its owner and mode;
/// a missing file counts as empty, and is created.
///
/// # Errors
/// The file cannot be read or written, or `change` fails.
pub fn edit<E: From<io::Error>>(
    path: &Path,
    change: impl FnOnce(String) -> Result<String, E>,
) -> Result<(), E> {
    // Resolve symlinks, so that the target is replaced and not the link.
    let path = match path.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => path.to_owned(),
        path => path?,
    };
    let dir = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    let dir = File::open(dir)?;
    // Lock the directory, because each edit replaces the file's inode. Closing the directory releases the lock.
    flock(&dir, FlockOperation::LockExclusive).map_err(io::Error::from)?;
    let old = match mainstem_config::users::file::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        text => Some((text?, fs::metadata(&path)?)),
    };
    let (text, metadata) = old.unzip();
    let text = change(text.unwrap_or_default())?;
    let mut temporary = path.clone().into_os_string();
    temporary.push(".new");
    let temporary = Path::new(&temporary);
    // Remove any leftover from a crash, which may have a different owner.
    let _ = fs::remove_file(temporary);
    let written =
        write(temporary, text.as_bytes(), metadata.as_ref()).and_then(|()| fs::rename(temporary, &path));
    if let Err(error) = written {
        let _ = fs::remove_file(temporary);
        return Err(error.into());
    }
    dir.sync_all()?;
    Ok(())
}

/// Creates a file with the owner and mode of the file that it will replace.
fn write(path: &Path, bytes: &[u8], old: Option<&Metadata>) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(NEW_FILE_MODE)
        .open(path)?;
    file.write_all(bytes)?;
    if let Some(old) = old {
        let new = file.metadata()?;
        if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
            chown(path, Some(old.uid()), Some(old.gid()))?;
        }
        file.set_permissions(Permissions::from_mode(old.mode() & 0o777))?;
    }
    file.sync_all()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::thread;

    use super::*;

    fn append(path: &Path, line: &str) {
        edit::<io::Error>(path, |text| Ok(text + line + "\n")).unwrap();
    }

    #[test]
    fn edit_preserves_mode_and_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = ["users", "link"].map(|name| dir.path().join(name));
        append(&file, "a");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink("users", &link).unwrap();
        append(&link, "b");
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&file).unwrap(), "a\nb\n");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_change_that_fails_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        append(&file, "a");
        let failed = edit(&file, |_| Err(io::Error::other("no")));
        assert_eq!(failed.unwrap_err().to_string(), "no");
        assert_eq!(fs::read_to_string(&file).unwrap(), "a\n");
    }

    #[test]
    fn concurrent_edits_are_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        thread::scope(|scope| {
            for writer in 0..4 {
                let file = &file;
                scope.spawn(move || (0..20).for_each(|number| append(file, &format!("{writer}-{number}"))));
            }
        });
        assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 80);
    }
}
