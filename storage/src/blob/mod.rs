//! Blobs: files that hold the frames of large commits, so that their bytes are written once.
//!
//! A segment has at most one blob. Each commit is one [record], which is durable after one fsync of the blob. RocksDB gets a
//! [`Pointer`] under each frame's key, without an fsync of its own, so recovery [scans](Blobs::scan) the active segment's blob for
//! frames whose pointers were lost. A blob is never changed or reused.

mod record;
mod writer;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSliceMut, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use rustix::io::Errno;

pub use self::record::{Header, Listed, POINTER_BYTES, Pointer};
pub use self::writer::BlobWriter;
use crate::data_dir::{DataDir, evicted_error, io_error, is_unreadable, write_error};
use crate::files::concurrent_blob_reads;
use crate::frame::Frame;
use crate::log::StorageError;

const EXTENSION: &str = "blob";

/// A blob record that recovery found on disk, but whose frame pointers are missing from RocksDB.
#[derive(Clone, Debug)]
pub struct Adopted {
    pub header: Header,
    /// The frames whose checksums recovery has verified.
    pub intact: Vec<Listed>,
}

/// A store's blob files. A file is open only during a read, so any number of blobs needs few descriptors.
pub struct Blobs {
    dir: DataDir,
    /// The log segments that have a blob file, or a RocksDB row that describes one.
    segments: Mutex<BTreeSet<u64>>,
    /// The log segments whose blob file is deleted, but whose RocksDB row for it is not yet.
    deleted: Mutex<Vec<u64>>,
    /// A semaphore that limits concurrent blob reads: each read in progress has a message in the channel.
    reads: (Sender<()>, Receiver<()>),
}

impl Blobs {
    /// Lists the blobs of a data directory.
    pub fn open(dir: &DataDir) -> Result<Blobs, StorageError> {
        let path = dir.blobs();
        let names = match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            files => files.and_then(|files| files.map(|file| Ok(file?.path())).collect()),
        };
        let names = names.map_err(|error| classify(&path, 0, &error))?;
        Ok(Blobs {
            dir: dir.clone(),
            segments: Mutex::new(names.iter().filter_map(|name| segment_of(name)).collect()),
            deleted: Mutex::default(),
            reads: bounded(concurrent_blob_reads()),
        })
    }

    pub fn path(&self, segment: u64) -> PathBuf {
        self.dir.blobs().join(format!("{segment:012}.{EXTENSION}"))
    }

    /// The size of a segment's blob; 0 if it has none. It opens the file, so it fails if reads would.
    pub fn size(&self, segment: u64) -> Result<u64, StorageError> {
        let path = self.path(segment);
        match File::open(&path).and_then(|file| file.metadata()) {
            Ok(file) => Ok(file.len()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(classify(&path, 0, &error)),
        }
    }

    pub fn contains(&self, segment: u64) -> bool {
        self.segments.lock().contains(&segment)
    }

    /// Records that a segment has a blob file or its RocksDB row, which must be [deleted](Self::delete) with the segment.
    pub fn insert(&self, segment: u64) {
        self.segments.lock().insert(segment);
    }

    /// Reads and verifies frames that follow each other directly, with one system call.
    pub fn frames(&self, segment: u64, adjacent: &[Listed]) -> Result<Vec<Frame>, StorageError> {
        let path = self.path(segment);
        let offset = adjacent.first().map_or(0, |frame| frame.pointer.offset);
        let lengths = adjacent.iter().map(|frame| frame.pointer.length as usize);
        // Both ends of the channel are held, so neither call can fail.
        let _ = self.reads.0.send(());
        let values = read_at(&path, offset, lengths);
        let _ = self.reads.1.recv();
        let values = values.map_err(|error| classify(&path, offset, &error))?;
        let decode = |(frame, value): (&Listed, Bytes)| {
            Frame::decode(frame.group, frame.first, value).map_err(|detail| StorageError::Damaged {
                file: path.clone(),
                offset: frame.pointer.offset,
                detail: format!("{detail}: group {}, index {}", frame.group.0, frame.first),
            })
        };
        adjacent.iter().zip(values).map(decode).collect()
    }

    /// Reads and verifies one frame.
    pub fn frame(&self, segment: u64, frame: Listed) -> Result<Frame, StorageError> {
        Ok(self.frames(segment, &[frame])?.swap_remove(0))
    }

    /// Returns the headers of the records from `offset` on, up to the first invalid or incomplete one. It reads no frame.
    pub fn scan(&self, segment: u64, mut offset: u64) -> Result<Vec<Header>, StorageError> {
        let path = self.path(segment);
        let size = self.size(segment)?;
        let read = |offset: u64, length: u64| {
            if offset.saturating_add(length) > size {
                return Ok(None);
            }
            let read = read_at(&path, offset, [length as usize]);
            read.map(|mut bytes| bytes.pop())
                .map_err(|error| classify(&path, offset, &error))
        };
        let mut headers = Vec::new();
        while let Some(count) = read(offset, record::COUNT_BYTES as u64)?
            && let Some(count) = count.first_chunk().copied().map(u32::from_le_bytes)
            && let Some(bytes) = read(offset, Header::length(count))?
            && let Some(header) =
                Header::decode(segment, offset, &bytes).filter(|header| header.end() <= size)
        {
            offset = header.end();
            headers.push(header);
        }
        Ok(headers)
    }

    /// Makes recovered records durable by rewriting them in place. An fsync alone would skip the pages of an earlier failed
    /// fsync, which stay readable in the page cache.
    pub fn rewrite(&self, segment: u64, records: &[Adopted]) -> Result<(), StorageError> {
        let path = self.path(segment);
        let failed = |error| write_error(&path, &error);
        let file = File::options().write(true).open(&path).map_err(failed)?;
        for Adopted { header, intact } in records {
            let start = header.start();
            file.write_all_at(&header.encode(segment, start), start)
                .map_err(failed)?;
            for frame in intact {
                let Pointer { offset, length, .. } = frame.pointer;
                let value = read_at(&path, offset, [length as usize])
                    .map_err(failed)?
                    .swap_remove(0);
                Frame::decode(frame.group, frame.first, value.clone()).map_err(|_| evicted_error(&path))?;
                file.write_all_at(&value, offset).map_err(failed)?;
            }
        }
        file.sync_all().map_err(failed)?;
        self.sync_names()
    }

    /// Makes the creation and deletion of blobs durable.
    pub fn sync_names(&self) -> Result<(), StorageError> {
        sync(&self.dir.blobs())
    }

    /// Deletes the blobs of the segments that `is_dead` selects. Returns whether there were any.
    pub fn delete(&self, is_dead: impl Fn(u64) -> bool) -> Result<bool, StorageError> {
        let dead: Vec<u64> = self
            .segments
            .lock()
            .iter()
            .copied()
            .filter(|segment| is_dead(*segment))
            .collect();
        for &segment in &dead {
            let path = self.path(segment);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(io_error(&path, &error)),
                _ => self.segments.lock().remove(&segment),
            };
            self.deleted.lock().push(segment);
        }
        Ok(!dead.is_empty())
    }

    /// Takes the segments whose blobs were deleted, so that their RocksDB rows can go. A leftover row is found at the next start.
    pub fn take_deleted(&self) -> Vec<u64> {
        std::mem::take(&mut self.deleted.lock())
    }
}

fn segment_of(path: &Path) -> Option<u64> {
    path.extension().filter(|extension| *extension == EXTENSION)?;
    path.file_stem()?.to_str()?.parse().ok()
}

/// Reads consecutive ranges. Each gets a buffer of its own, because the cache evicts them one by one.
fn read_at(path: &Path, offset: u64, lengths: impl IntoIterator<Item = usize>) -> io::Result<Vec<Bytes>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut buffers: Vec<Vec<u8>> = lengths.into_iter().map(buffer).collect();
    let mut slices: Vec<IoSliceMut<'_>> = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.read_vectored(rest) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => IoSliceMut::advance_slices(&mut rest, count),
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(error) => return Err(error),
        }
    }
    Ok(buffers.into_iter().map(Bytes::from).collect())
}

/// Allocates a buffer, and zeroes it here: jemalloc would do so by unmapping its pages, which the read must then fault in again.
fn buffer(length: usize) -> Vec<u8> {
    let mut buffer = std::hint::black_box(Vec::with_capacity(length));
    buffer.resize(length, 0);
    buffer
}

fn sync(path: &Path) -> Result<(), StorageError> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| write_error(path, &error))
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Converts a blob read's I/O error to a storage error. A missing, truncated or unreadable file counts as damage.
fn classify(path: &Path, offset: u64, error: &io::Error) -> StorageError {
    let detail = match error.kind() {
        ErrorKind::NotFound => "the file is missing".to_owned(),
        ErrorKind::UnexpectedEof => "the file is truncated".to_owned(),
        _ if is_unreadable(error) => error.to_string(),
        _ if is_out_of_descriptors(error) => {
            return StorageError::TooManyOpenFiles(format!("{}: {error}", path.display()));
        }
        _ => return io_error(path, error),
    };
    StorageError::Damaged {
        file: path.into(),
        offset,
        detail,
    }
}
