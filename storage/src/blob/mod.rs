//! Blobs: files that hold the frames of large commits, so that their bytes are written once.
//!
//! A segment has at most one blob. Each commit is one [record], which is durable after one fsync of the blob. RocksDB gets a
//! [`Pointer`] under each frame's key, without an fsync of its own, so recovery [scans](Blobs::scan) the active segment's blob for
//! frames whose pointers were lost. A record is never changed, but the file of a dead blob can be [recycled](spares).

mod policy;
mod prepare;
mod probe;
mod read;
mod record;
mod spares;
mod tails;
mod writer;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crossbeam::channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use rustix::io::Errno;

pub use self::policy::ActiveSegment;
use self::read::read_range;
pub use self::read::span_bytes;
pub use self::record::{Header, Listed, POINTER_BYTES, Pointer};
use self::record::{PREAMBLE_BYTES, Salt, decode_preamble};
pub use self::spares::Spares;
pub use self::tails::Tails;
pub use self::writer::BlobWriter;
use crate::data_dir::{DataDir, evicted_error, io_error, is_unreadable, write_error};
use crate::files::concurrent_blob_reads;
use crate::frame::{CHECKSUM_BYTES, Frame};
use crate::log::{Blocking, StorageError};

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
    pub spares: Arc<Spares>,
    pub tails: Tails,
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
            spares: Arc::new(Spares::new(path)),
            tails: Tails::default(),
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

    /// Returns the headers of the records from `offset` on, up to the first invalid or incomplete one. It verifies no frame.
    pub fn scan(&self, segment: u64, mut offset: u64) -> Result<Vec<Header>, StorageError> {
        let size = self.size(segment)?;
        if offset >= size || size < PREAMBLE_BYTES {
            return Ok(Vec::new());
        }
        let path = self.path(segment);
        let file = File::open(&path).map_err(|error| classify(&path, 0, &error))?;
        let preamble = read_range(&file, 0, PREAMBLE_BYTES, Blocking::Allowed)
            .map_err(|error| classify(&path, 0, &error))?;
        let scanned = ScannedFile {
            file,
            segment,
            size,
            salt: decode_preamble(&preamble),
        };
        if scanned.salt.is_some() {
            offset = offset.max(PREAMBLE_BYTES);
        }
        let mut headers = Vec::new();
        while let Some(header) = scanned
            .header_at(offset)
            .map_err(|error| classify(&path, offset, &error))?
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
        let file = File::options()
            .read(true)
            .write(true)
            .open(&path)
            .map_err(failed)?;
        for Adopted { header, intact } in records {
            file.write_all_at(&header.encode(segment), header.start())
                .map_err(failed)?;
            for frame in intact {
                let Pointer { offset, length, .. } = frame.pointer;
                let value = read_range(&file, offset, length.into(), Blocking::Allowed).map_err(failed)?;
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

    /// Deletes the blobs of the segments that `is_dead` selects, or keeps their files as spares while there is room for them.
    /// Returns whether there were any.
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
            if !self.spares.recycle(&path) {
                remove_file(&path)?;
            }
            self.segments.lock().remove(&segment);
            self.tails.forget(segment);
            self.deleted.lock().push(segment);
        }
        Ok(!dead.is_empty())
    }

    /// Takes the segments whose blobs were deleted, so that their RocksDB rows can go. A leftover row is found at the next start.
    pub fn take_deleted(&self) -> Vec<u64> {
        std::mem::take(&mut self.deleted.lock())
    }
}

/// A blob whose record headers are being read.
struct ScannedFile {
    file: File,
    segment: u64,
    size: u64,
    salt: Option<Salt>,
}

impl ScannedFile {
    /// Returns `None` unless a record was written at `offset`, and the file is long enough for it.
    fn header_at(&self, offset: u64) -> io::Result<Option<Header>> {
        let mut count = [0; record::COUNT_BYTES];
        if offset + count.len() as u64 > self.size {
            return Ok(None);
        }
        self.file.read_exact_at(&mut count, offset)?;
        let length = Header::length(u32::from_le_bytes(count));
        if offset + length > self.size {
            return Ok(None);
        }
        let bytes = read_range(&self.file, offset, length, Blocking::Allowed)?;
        let Some(mut header) = Header::parse(offset, &bytes).filter(|header| header.end() <= self.size)
        else {
            return Ok(None);
        };
        if let Some(salt) = self.salt {
            header.seal.extend(salt);
            for frame in &header.frames {
                let mut checksum = [0; CHECKSUM_BYTES];
                self.file
                    .read_exact_at(&mut checksum, frame.pointer.end() - CHECKSUM_BYTES as u64)?;
                header.seal.extend(checksum);
            }
        }
        Ok((header.encode(self.segment) == bytes).then_some(header))
    }
}

/// Deletes a file, unless it is already gone.
fn remove_file(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error(path, &error)),
        _ => Ok(()),
    }
}

fn segment_of(path: &Path) -> Option<u64> {
    path.extension().filter(|extension| *extension == EXTENSION)?;
    path.file_stem()?.to_str()?.parse().ok()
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
