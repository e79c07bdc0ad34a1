//! The folder of a node of a cluster that is damaged: it is set aside, whole, and the process begins anew with an empty one and
//! another number. Its peers have what it held. Nothing is ever deleted here.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use super::remembered;

/// Stands in the name of what was set aside.
const ASIDE: &str = "damaged";

/// The file that says that the node lost its folder: it never begins a cluster, and waits to be taken in.
const REJOINS: &str = "rejoins";

/// Folders that are set aside at most. More of them are a broken disk, and somebody has to look.
const MOST: usize = 16;

/// Puts all that is in the folder into another one next to it, or, where that can not be (the folder is a disk of its own),
/// below it. Returns where it is now.
///
/// # Errors
/// It can not be moved, or there are too many already.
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
    // The mark comes first: a node that stops in between does not begin a cluster either.
    let new = with_suffix(folder, "new");
    let made = fs::create_dir_all(&new).and_then(|()| mark(&new));
    let renamed = made.and_then(|()| {
        // It finds the others by that; where it is lost as well, they come by themselves.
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
            // Nothing is in it but the mark and a copy.
            let _ = fs::remove_dir_all(&new);
            move_below(folder)
        }
    }
}

/// Ends what [`set_aside`] was at when the process stopped.
pub(in crate::start) fn recover(folder: &Path) -> io::Result<()> {
    let new = with_suffix(folder, "new");
    match folder.exists() || !new.join(REJOINS).exists() {
        true => Ok(()),
        false => fs::rename(new, folder),
    }
}

/// The node lost its folder, and is not part of its cluster again yet.
pub(in crate::start) fn is_rejoining(folder: &Path) -> bool {
    folder.join(REJOINS).exists()
}

/// The node is part of its cluster again.
///
/// # Errors
/// The mark can not be removed.
pub(in crate::start) fn rejoined(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(REJOINS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Replaces this process by a new one with the same arguments, under the same process number. Returns only when that fails.
pub(in crate::start) fn begin_anew() -> io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(replaced(program)).arg0(name).args(args).exec(),
        Err(error) => error,
    }
}

/// The program that stands where this one stood: the system says ` (deleted)` behind its name after an upgrade.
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

/// A free name next to the folder, and how many of them are taken.
fn beside(folder: &Path) -> (PathBuf, usize) {
    let prefix = with_suffix(folder, ASIDE);
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
    let count = count(parent.unwrap_or(Path::new(".")), &prefix);
    (with_suffix(folder, &format!("{ASIDE}-{}", now())), count)
}

/// A free name below the folder, and how many of them are taken.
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

/// `data` and `new`: `data.new`.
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
