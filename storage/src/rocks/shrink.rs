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

const STEP_BYTES: u64 = 2 << 20;

/// Delay between truncation steps, which lets pending fsyncs proceed.
const STEP_DELAY: Duration = Duration::from_millis(3);

/// Maximum files held open. Any others are freed at once.
const MAX_FILES: usize = 8;

/// Open handles of files that are about to be deleted.
#[derive(Default)]
pub struct FileShrinker(Vec<(PathBuf, File)>);

impl FileShrinker {
    /// Opens these files. Any that cannot be opened will be freed at once on deletion.
    pub fn open(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let open = |path: PathBuf| {
            let file = File::options().write(true).open(&path).ok()?;
            Some((path, file))
        };
        let free_slots = MAX_FILES - self.0.len();
        self.0.extend(paths.into_iter().filter_map(open).take(free_slots));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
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
    let metadata = file.metadata()?;
    // Another hard link, such as a backup, still uses the file.
    if metadata.nlink() > 0 {
        return Ok(());
    }
    truncate_in_steps(file, metadata.len(), STEP_BYTES)
}

/// Truncates a file of `size` bytes to `length`. Blocks.
pub fn truncate_in_steps(file: &File, mut size: u64, length: u64) -> io::Result<()> {
    while size > length {
        size = size.saturating_sub(STEP_BYTES).max(length);
        file.set_len(size)?;
        #[expect(clippy::disallowed_methods, reason = "cleaning has a thread of its own")]
        thread::sleep(STEP_DELAY);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_fully_unlinked_files_are_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["deleted", "kept", "linked"].map(|name| dir.path().join(name));
        let files = paths.each_ref().map(|path| File::create(path).unwrap());
        let full_length = 3 * STEP_BYTES + 1;
        files.iter().for_each(|file| file.set_len(full_length).unwrap());
        let [deleted, kept, linked] = &paths;
        fs::hard_link(linked, dir.path().join("backup")).unwrap();

        let mut shrinker = FileShrinker::default();
        shrinker.open(paths.clone());
        fs::remove_file(deleted).unwrap();
        fs::remove_file(linked).unwrap();
        shrinker.shrink();

        let lengths = || files.each_ref().map(|file| file.metadata().unwrap().len());
        assert_eq!(lengths(), [STEP_BYTES, full_length, full_length]);

        fs::remove_file(kept).unwrap();
        shrinker.shrink();
        assert_eq!(lengths(), [STEP_BYTES, STEP_BYTES, full_length]);
        assert!(shrinker.0.is_empty());
    }
}
