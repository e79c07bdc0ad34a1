//! Quarantines a cluster node's damaged data directory. The process then restarts with an empty directory and a new node ID, and
//! resynchronizes from its peers. No data is ever deleted here.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use super::remembered;

/// Part of the name of every quarantined directory.
const ASIDE: &str = "damaged";

/// Marker file of a node that lost its data. Such a node never bootstraps a cluster, and waits to be added.
const REJOINS: &str = "rejoins";

/// Maximum number of quarantined directories. More indicate a failing disk, which needs an operator.
const MOST: usize = 16;

/// Moves the data directory's contents to a sibling directory or, if that fails (as for a mount point), to a subdirectory.
/// Returns the new location.
///
/// # Errors
/// The data cannot be moved, or there are too many quarantined directories.
pub(in crate::start) fn set_aside(folder: &Path) -> io::Result<PathBuf> {
    if let Some(taken) = [beside(folder), below(folder)]
        .into_iter()
        .find(|(_, count)| *count >= MOST)
    {
        let (place, _) = taken;
        return Err(io::Error::other(format!(
            "{MOST} damaged data directories are already quarantined, such as {}: check the disk and move \
             them elsewhere",
            place.display()
        )));
    }
    // Write the marker first, so that a node that crashes midway does not bootstrap a cluster either.
    let new = with_suffix(folder, "new");
    let made = fs::create_dir_all(&new).and_then(|()| mark(&new));
    let renamed = made.and_then(|()| {
        // Copy the peer addresses for finding the cluster. If they are lost too, the peers will connect to this node.
        let _ = remembered::write(&new, &remembered::read(folder));
        let (aside, _) = beside(folder);
        fs::rename(folder, &aside)?;
        fs::rename(&new, folder)?;
        sync_parent(folder)?;
        Ok(aside)
    });
    match renamed {
        Ok(aside) => Ok(aside),
        Err(_) => {
            // The new directory only holds the marker and the copied peer file.
            let _ = fs::remove_dir_all(&new);
            move_below(folder)
        }
    }
}

/// Completes a [`quarantine_dir`] that a crash interrupted.
pub(in crate::start) fn recover(folder: &Path) -> io::Result<()> {
    let new = with_suffix(folder, "new");
    match folder.exists() || !new.join(REJOINS).exists() {
        true => Ok(()),
        false => fs::rename(new, folder),
    }
}

/// Whether the node lost its data and has not yet rejoined its cluster.
pub(in crate::start) fn is_rejoining(folder: &Path) -> bool {
    folder.join(REJOINS).exists()
}

/// Removes the marker once the node has rejoined its cluster.
///
/// # Errors
/// The marker cannot be removed.
pub(in crate::start) fn rejoined(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(REJOINS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Re-executes the program with the same arguments and process ID. Returns only on failure.
pub(in crate::start) fn begin_anew() -> io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(replaced(program)).arg0(name).args(args).exec(),
        Err(error) => error,
    }
}

/// Strips the ` (deleted)` suffix that the kernel appends to the executable's path after an upgrade has replaced it.
fn replaced(program: PathBuf) -> PathBuf {
    match program.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
        Some(path) if !program.exists() => OsStr::from_bytes(path).into(),
        _ => program,
    }
}

fn move_below(folder: &Path) -> io::Result<PathBuf> {
    mark(folder)?;
    let (aside, _) = below(folder);
    fs::create_dir(&aside)?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_kept = name == REJOINS
            || name == remembered::FILE
            || name == crate::start::http::AUDIT_DIRECTORY
            || name.to_string_lossy().starts_with(ASIDE);
        if !is_kept {
            fs::rename(entry.path(), aside.join(name))?;
        }
    }
    File::open(folder)?.sync_all()?;
    Ok(aside)
}

fn mark(folder: &Path) -> io::Result<()> {
    File::create(folder.join(REJOINS))?.sync_all()?;
    File::open(folder)?.sync_all()
}

fn sync_parent(folder: &Path) -> io::Result<()> {
    match folder.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) => File::open(parent)?.sync_all(),
        None => File::open(".")?.sync_all(),
    }
}

/// Returns an unused quarantine path next to `dir`, and the number of existing ones.
fn beside(folder: &Path) -> (PathBuf, usize) {
    let prefix = with_suffix(folder, ASIDE);
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
    let count = count(parent.unwrap_or(Path::new(".")), &prefix);
    (with_suffix(folder, &format!("{ASIDE}-{}", now())), count)
}

/// Returns an unused quarantine path inside `dir`, and the number of existing ones.
fn below(folder: &Path) -> (PathBuf, usize) {
    let count = count(folder, &folder.join(ASIDE));
    (folder.join(format!("{ASIDE}-{}", now())), count)
}

fn count(within: &Path, prefix: &Path) -> usize {
    let prefix = prefix
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let entries = fs::read_dir(within).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .count()
}

/// Appends a suffix to the last path component: `data` and `new` give `data.new`.
fn with_suffix(folder: &Path, suffix: &str) -> PathBuf {
    let mut name = folder.file_name().unwrap_or_default().to_os_string();
    name.push(".");
    name.push(suffix);
    folder.with_file_name(name)
}

/// Milliseconds since the Unix epoch.
fn now() -> u128 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> (tempfile::TempDir, PathBuf) {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("node"), "7").unwrap();
        (parent, folder)
    }

    #[test]
    fn all_of_it_is_kept() {
        let (_parent, folder) = folder();
        assert!(!is_rejoining(&folder));
        let aside = set_aside(&folder).unwrap();
        assert_eq!(fs::read(aside.join("node")).unwrap(), b"7");
        assert!(!folder.join("node").exists());
        assert!(is_rejoining(&folder));
        rejoined(&folder).unwrap();
        assert!(!is_rejoining(&folder));
        rejoined(&folder).unwrap();
    }

    #[test]
    fn where_it_can_not_be_renamed_it_is_moved_below() {
        let (_parent, folder) = folder();
        let aside = move_below(&folder).unwrap();
        assert_eq!(fs::read(aside.join("node")).unwrap(), b"7");
        assert!(aside.starts_with(&folder) && is_rejoining(&folder));
        assert!(!folder.join("node").exists());
    }

    #[test]
    fn a_disk_that_breaks_again_and_again_is_left_alone() {
        let (_parent, folder) = folder();
        for number in 0..MOST {
            fs::create_dir(with_suffix(&folder, &format!("{ASIDE}-{number}"))).unwrap();
        }
        assert!(set_aside(&folder).is_err());
        assert!(folder.join("node").exists());
    }

    #[test]
    fn after_an_upgrade_the_new_program_begins() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("mainstem");
        let mut gone = program.clone().into_os_string();
        gone.push(" (deleted)");
        assert_eq!(replaced(gone.clone().into()), program);
        fs::write(&gone, "").unwrap();
        assert_eq!(replaced(gone.clone().into()), PathBuf::from(gone));
        assert_eq!(replaced(program.clone()), program);
    }

    #[test]
    fn a_crash_in_between_is_ended() {
        let (_parent, folder) = folder();
        let new = with_suffix(&folder, "new");
        fs::create_dir(&new).unwrap();
        mark(&new).unwrap();
        recover(&folder).unwrap();
        assert!(!is_rejoining(&folder), "the folder is there");
        fs::rename(&folder, with_suffix(&folder, "damaged-1")).unwrap();
        recover(&folder).unwrap();
        assert!(is_rejoining(&folder));
    }
}
