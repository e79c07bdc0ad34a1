//! Frees a deleted file's space incrementally.
//!
//! A file system frees all of a file's blocks at once, which stalls concurrent fsyncs. An open file keeps its blocks after
//! deletion, so it can be truncated in small steps instead.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

const PIECE_BYTES: u64 = 2 << 20;

/// Delay between truncation steps, which lets pending fsyncs proceed.
const PAUSE: Duration = Duration::from_millis(3);

/// Maximum files held open. Any others are freed at once.
const MAX_FILES: usize = 8;

/// Open handles of files that are about to be deleted.
#[derive(Default)]
pub struct Held(Vec<(PathBuf, File)>);

impl Held {
    /// Opens these files. Any that cannot be opened will be freed at once on deletion.
    pub fn open(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let open = |path: PathBuf| {
            let file = File::options().write(true).open(&path).ok()?;
            Some((path, file))
        };
        let room = MAX_FILES - self.0.len();
        self.0.extend(paths.into_iter().filter_map(open).take(room));
    }

    /// Truncates the files that have been deleted, and keeps the others: RocksDB delays deleting a file that a flush or reader
    /// may use. Blocks.
    pub fn shrink(&mut self) {
        for (_, file) in self.0.extract_if(.., |(path, _)| !path.exists()) {
            if let Err(error) = shrink(&file) {
                tracing::debug!("cannot truncate a deleted log file incrementally: {error}");
            }
        }
    }
}

fn shrink(file: &File) -> io::Result<()> {
    let about = file.metadata()?;
    // Another hard link, such as a backup, still uses the file.
    if about.nlink() > 0 {
        return Ok(());
    }
    for pieces in (1..about.len().div_ceil(PIECE_BYTES)).rev() {
        file.set_len(pieces * PIECE_BYTES)?;
        #[expect(clippy::disallowed_methods, reason = "cleaning has a thread of its own")]
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_file_without_any_name_is_cut() {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["deleted", "kept", "linked"].map(|name| folder.path().join(name));
        let files = paths.each_ref().map(|path| File::create(path).unwrap());
        let whole = 3 * PIECE_BYTES + 1;
        files.iter().for_each(|file| file.set_len(whole).unwrap());
        let [deleted, kept, linked] = &paths;
        fs::hard_link(linked, folder.path().join("backup")).unwrap();

        let mut held = Held::default();
        held.open(paths.clone());
        fs::remove_file(deleted).unwrap();
        fs::remove_file(linked).unwrap();
        held.shrink();

        let lengths = || files.each_ref().map(|file| file.metadata().unwrap().len());
        assert_eq!(lengths(), [PIECE_BYTES, whole, whole]);

        fs::remove_file(kept).unwrap();
        held.shrink();
        assert_eq!(lengths(), [PIECE_BYTES, PIECE_BYTES, whole]);
        assert!(held.0.is_empty());
    }
}
