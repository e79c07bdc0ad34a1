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

use super::peer_file;

/// Part of the name of every quarantined directory.
const QUARANTINE_PREFIX: &str = "damaged";

/// Marker file of a node that lost its data. Such a node never bootstraps a cluster, and waits to be added.
const REJOIN_MARKER: &str = "rejoins";

/// Maximum number of quarantined directories. More indicate a failing disk, which needs an operator.
const MAX_QUARANTINED: usize = 16;

/// Moves the data directory's contents to a sibling directory or, if that fails (as for a mount point), to a subdirectory.
/// Returns the new location.
///
/// # Errors
/// The data cannot be moved, or there are too many quarantined directories.
pub(in crate::start) fn quarantine_dir(dir: &Path) -> io::Result<PathBuf> {
    if let Some(taken) = [sibling_target(dir), nested_target(dir)]
        .into_iter()
        .find(|(_, count)| *count >= MAX_QUARANTINED)
    {
        let (example, _) = taken;
        return Err(io::Error::other(format!(
            "{MAX_QUARANTINED} damaged data directories are already quarantined, such as {}: check the disk and move \
             them elsewhere",
            example.display()
        )));
    }
    // Write the marker first, so that a node that crashes midway does not bootstrap a cluster either.
    let new = with_suffix(dir, "new");
    let created = mainstem_storage::create_data_dir(&new).and_then(|()| write_rejoin_marker(&new));
    let renamed = created.and_then(|()| {
        // Copy the peer addresses for finding the cluster. If they are lost too, the peers will connect to this node.
        let _ = peer_file::write(&new, &peer_file::read(dir));
        let (target, _) = sibling_target(dir);
        fs::rename(dir, &target)?;
        fs::rename(&new, dir)?;
        sync_parent(dir)?;
        Ok(target)
    });
    match renamed {
        Ok(target) => Ok(target),
        Err(_) => {
            // The new directory only holds the marker and the copied peer file.
            let _ = fs::remove_dir_all(&new);
            move_to_subdirectory(dir)
        }
    }
}

/// Completes a [`quarantine_dir`] that a crash interrupted.
pub(in crate::start) fn complete_interrupted(dir: &Path) -> io::Result<()> {
    let new = with_suffix(dir, "new");
    if dir.exists() || !new.join(REJOIN_MARKER).exists() {
        Ok(())
    } else {
        fs::rename(new, dir)
    }
}

/// Whether the node lost its data and has not yet rejoined its cluster.
pub(in crate::start) fn is_rejoining(dir: &Path) -> bool {
    dir.join(REJOIN_MARKER).exists()
}

/// Removes the marker once the node has rejoined its cluster.
///
/// # Errors
/// The marker cannot be removed.
pub(in crate::start) fn clear_rejoin_marker(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(REJOIN_MARKER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Re-executes the program with the same arguments and process ID. Returns only on failure.
pub(in crate::start) fn restart_process() -> io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(current_program(program))
            .arg0(name)
            .args(args)
            .exec(),
        Err(error) => error,
    }
}

/// Strips the ` (deleted)` suffix that the kernel appends to the executable's path after an upgrade has replaced it.
fn current_program(program: PathBuf) -> PathBuf {
    match program.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
        Some(path) if !program.exists() => OsStr::from_bytes(path).into(),
        _ => program,
    }
}

fn move_to_subdirectory(dir: &Path) -> io::Result<PathBuf> {
    write_rejoin_marker(dir)?;
    let (target, _) = nested_target(dir);
    fs::create_dir(&target)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_kept = name == REJOIN_MARKER
            || name == peer_file::PEERS_FILE
            || name == crate::start::http::AUDIT_DIRECTORY
            || name == crate::start::identity::KEY_CACHE_DIRECTORY
            || name.to_string_lossy().starts_with(QUARANTINE_PREFIX);
        if !is_kept {
            fs::rename(entry.path(), target.join(name))?;
        }
    }
    File::open(dir)?.sync_all()?;
    Ok(target)
}

fn write_rejoin_marker(dir: &Path) -> io::Result<()> {
    File::create(dir.join(REJOIN_MARKER))?.sync_all()?;
    File::open(dir)?.sync_all()
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    match dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) => File::open(parent)?.sync_all(),
        None => File::open(".")?.sync_all(),
    }
}

/// Returns an unused quarantine path next to `dir`, and the number of existing ones.
fn sibling_target(dir: &Path) -> (PathBuf, usize) {
    let prefix = with_suffix(dir, QUARANTINE_PREFIX);
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let count = count_with_prefix(parent.unwrap_or(Path::new(".")), &prefix);
    (
        with_suffix(dir, &format!("{QUARANTINE_PREFIX}-{}", now_ms())),
        count,
    )
}

/// Returns an unused quarantine path inside `dir`, and the number of existing ones.
fn nested_target(dir: &Path) -> (PathBuf, usize) {
    let count = count_with_prefix(dir, &dir.join(QUARANTINE_PREFIX));
    (dir.join(format!("{QUARANTINE_PREFIX}-{}", now_ms())), count)
}

fn count_with_prefix(within: &Path, prefix: &Path) -> usize {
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
fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_os_string();
    name.push(".");
    name.push(suffix);
    dir.with_file_name(name)
}

/// Milliseconds since the Unix epoch.
fn now_ms() -> u128 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_millis()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn data_dir() -> (tempfile::TempDir, PathBuf) {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("node"), "7").unwrap();
        (parent, dir)
    }

    #[test]
    fn quarantine_keeps_the_data_and_marks_the_node_as_rejoining() {
        let (_parent, dir) = data_dir();
        assert!(!is_rejoining(&dir));
        let target = quarantine_dir(&dir).unwrap();
        assert_eq!(fs::read(target.join("node")).unwrap(), b"7");
        assert!(!dir.join("node").exists());
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        assert!(is_rejoining(&dir));
        clear_rejoin_marker(&dir).unwrap();
        assert!(!is_rejoining(&dir));
        clear_rejoin_marker(&dir).unwrap();
    }

    #[test]
    fn fallback_moves_the_data_to_a_subdirectory() {
        let (_parent, dir) = data_dir();
        let target = move_to_subdirectory(&dir).unwrap();
        assert_eq!(fs::read(target.join("node")).unwrap(), b"7");
        assert!(target.starts_with(&dir) && is_rejoining(&dir));
        assert!(!dir.join("node").exists());
    }

    #[test]
    fn quarantine_is_refused_at_the_limit() {
        let (_parent, dir) = data_dir();
        for number in 0..MAX_QUARANTINED {
            fs::create_dir(with_suffix(&dir, &format!("{QUARANTINE_PREFIX}-{number}"))).unwrap();
        }
        assert!(quarantine_dir(&dir).is_err());
        assert!(dir.join("node").exists());
    }

    #[test]
    fn restart_after_an_upgrade_runs_the_new_executable() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("mainstem");
        let mut deleted = program.clone().into_os_string();
        deleted.push(" (deleted)");
        assert_eq!(current_program(deleted.clone().into()), program);
        fs::write(&deleted, "").unwrap();
        assert_eq!(current_program(deleted.clone().into()), PathBuf::from(deleted));
        assert_eq!(current_program(program.clone()), program);
    }

    #[test]
    fn a_quarantine_interrupted_by_a_crash_is_completed() {
        let (_parent, dir) = data_dir();
        let new = with_suffix(&dir, "new");
        fs::create_dir(&new).unwrap();
        write_rejoin_marker(&new).unwrap();
        complete_interrupted(&dir).unwrap();
        assert!(!is_rejoining(&dir), "the folder is there");
        fs::rename(&dir, with_suffix(&dir, "damaged-1")).unwrap();
        complete_interrupted(&dir).unwrap();
        assert!(is_rejoining(&dir));
    }
}
