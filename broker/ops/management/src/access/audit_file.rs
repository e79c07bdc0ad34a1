//! A node's audit entries as JSON lines, in a few rotated files.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// File name suffixes, newest file first.
const SUFFIXES: [&str; 4] = ["jsonl", "1.jsonl", "2.jsonl", "3.jsonl"];

#[derive(Clone)]
pub(super) struct AuditFile {
    pub(super) directory: PathBuf,
    pub(super) name: &'static str,
    /// A file is rotated once it has this size.
    pub(super) max_bytes: u64,
}

impl AuditFile {
    fn paths(&self) -> [PathBuf; 4] {
        SUFFIXES.map(|suffix| self.directory.join(format!("{}.{suffix}", self.name)))
    }

    pub(super) fn append(&self, records: &[impl Serialize]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        fs::create_dir_all(&self.directory)?;
        let paths = self.paths();
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o640)
            .open(&paths[0])?;
        let length = file.metadata()?.len();
        let mut lines = Vec::new();
        let mut last = *b"\n";
        // A crash or a full disk may have left half a line.
        if file.read_at(&mut last, length.saturating_sub(1))? == 1 && last != *b"\n" {
            lines.push(b'\n');
        }
        for record in records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        file.write_all(&lines)?;
        // The lines of a failed fsync may turn into zeros, which would also spoil the line after them.
        file.sync_all().inspect_err(|_| drop(file.set_len(length)))?;
        if length + lines.len() as u64 >= self.max_bytes {
            for pair in paths.windows(2).rev() {
                ignore_not_found(fs::rename(&pair[0], &pair[1]))?;
            }
        }
        if length == 0 {
            fs::File::open(&self.directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Returns up to `limit` matching entries, newest first. Skips damaged lines.
    pub(super) fn newest<T: DeserializeOwned>(
        &self,
        limit: usize,
        matches: impl Fn(&T) -> bool,
    ) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        for path in self.paths() {
            let bytes = ignore_not_found(fs::read(path))?;
            let records = bytes
                .rsplit(|byte| *byte == b'\n')
                .filter_map(|line| serde_json::from_slice::<T>(line).ok());
            found.extend(records.filter(&matches).take(limit - found.len()));
            if found.len() == limit {
                break;
            }
        }
        Ok(found)
    }
}

fn ignore_not_found<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_entries_and_skips_only_a_torn_line() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = AuditFile {
            directory: directory.path().into(),
            name: "audit",
            max_bytes: 6,
        };
        for number in 10..21 {
            file.append(&[number])?;
        }
        assert_eq!(file.newest(99, |_: &u32| true)?, [20, 19, 18, 17, 16, 15, 14]);
        fs::write(directory.path().join("audit.jsonl"), "20\n{\"to")?;
        file.append(&[22])?;
        assert_eq!(file.newest(3, |number: &u32| *number != 19)?, [22, 20, 18]);
        Ok(())
    }
}
