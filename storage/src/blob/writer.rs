//! Writes records to the active segment's blob.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, IoSlice, Seek as _, SeekFrom, Write as _};
use std::sync::Arc;
use std::thread::JoinHandle;

use super::policy::{ActiveSegment, Policy};
use super::prepare::{Preparer, Task};
use super::record::{Salt, encode_preamble};
use super::spares::Spare;
use super::{Blobs, Header, is_out_of_descriptors};
use crate::env::Clock;
use crate::options::Options;
use crate::rocks::error::abort;
use crate::rocks::frame_builder::NewFrame;

/// An overwrite is padded to the end of its last block. Otherwise the kernel would first read that block, unless it is cached.
const BLOCK_BYTES: usize = 4 << 10;

/// The blob of the active segment, which is created with its first record.
pub struct BlobWriter {
    active: ActiveBlob,
    policy: Policy,
    clock: Arc<dyn Clock>,
    preparer: Option<JoinHandle<Option<usize>>>,
    /// Whether this process has marked the data directory as having blobs, and as having recycled ones.
    has_marked_blobs: bool,
    has_marked_recycled: bool,
}

#[derive(Default)]
struct ActiveBlob {
    file: Option<File>,
    /// The spare that becomes the blob with the first record.
    spare: Option<Spare>,
    /// Set if the file was a spare.
    salt: Option<Salt>,
    /// The size that the file had as a spare, within which records overwrite.
    spare_size: u64,
    /// The end offset of the last record, even if its write failed: the record may still be complete on disk.
    end: u64,
    /// Whether a blob write failed, in which case the rest of the segment goes to the WAL.
    has_failed: bool,
}

impl BlobWriter {
    pub fn new(options: &Options) -> BlobWriter {
        BlobWriter {
            active: ActiveBlob::default(),
            policy: Policy::new(options.blob_bytes),
            clock: Arc::clone(&options.env.clock),
            preparer: None,
            has_marked_blobs: false,
            has_marked_recycled: false,
        }
    }

    /// The end offset of the blob's last record, or `None` if there are no records.
    pub fn end(&self) -> Option<u64> {
        (self.active.end > 0).then_some(self.active.end)
    }

    /// Closes the blob file. The next record creates the blob of another segment.
    pub fn close(&mut self, blobs: &Blobs, segment: ActiveSegment) {
        let closed = std::mem::take(&mut self.active);
        if closed.spare_size > 0 {
            // Padding may have extended the file.
            let size = closed.spare_size.next_multiple_of(BLOCK_BYTES as u64);
            blobs.tails.record(segment.number, closed.end, size);
        }
        self.policy.on_segment_closed(segment);
        blobs.spares.on_segment_closed(self.clock.now_ns(), segment);
        self.prepare_if_needed(blobs, segment);
    }

    /// Whether a commit of this size should go to the blob. If so, the caller must [append](Self::append) it.
    pub fn accepts(&mut self, blobs: &Blobs, segment: ActiveSegment, bytes: usize) -> bool {
        self.policy.count_commit(bytes);
        let active = &mut self.active;
        let is_unused = active.end == 0 && !active.has_failed;
        // A spare that is taken late in a segment would mostly be wasted.
        if is_unused
            && segment.bytes <= segment.slack()
            && self.policy.may_take_spare(bytes)
            && let Some(spare) = blobs.spares.take()
        {
            active.spare = Some(spare);
            self.prepare_if_needed(blobs, segment);
            return true;
        }
        self.policy.may_append(bytes) || (active.end < active.spare_size && self.policy.may_overwrite(bytes))
    }

    /// Starts to measure the append threshold or to fill a spare, if the next segment will need that.
    fn prepare_if_needed(&mut self, blobs: &Blobs, segment: ActiveSegment) {
        if let Some(preparer) = self.preparer.take_if(|preparer| preparer.is_finished())
            && let Ok(Some(threshold)) = preparer.join()
        {
            self.policy.set_measured_threshold(threshold);
        }
        if self.preparer.is_some() || !self.policy.wants_prepared {
            return;
        }
        let Some(fill_time) = blobs.spares.shortage() else {
            return;
        };
        let task = if self.policy.is_measured() {
            Task::Fill {
                size: segment.limit,
                time: fill_time / 2,
            }
        } else {
            Task::Measure
        };
        let preparer = Preparer {
            spares: Arc::clone(&blobs.spares),
            clock: Arc::clone(&self.clock),
        };
        match preparer.spawn(task) {
            Ok(preparer) => self.preparer = Some(preparer),
            Err(error) => tracing::warn!("cannot start a thread to prepare a blob file: {error}"),
        }
    }

    /// Writes and syncs a record. `sequence` is RocksDB's sequence number of its last synced write.
    ///
    /// Returns `None` if disk space or file descriptors run out: the frames must then go to the WAL, whose writes can wait for
    /// both. Any other failure aborts the process.
    pub fn append(
        &mut self,
        blobs: &Blobs,
        segment: u64,
        sequence: u64,
        frames: &[NewFrame],
    ) -> Option<Header> {
        if self.active.has_failed {
            return None;
        }
        let written = self.open(blobs, segment).and_then(|mut file| {
            let header = self.active.write(&mut file, segment, sequence, frames)?;
            self.active.file = Some(file);
            Ok(header)
        });
        match written {
            Ok(header) => Some(header),
            Err(error) => {
                let message = format!("cannot write {}: {error}", blobs.path(segment).display());
                let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
                if !is_full && !is_out_of_descriptors(&error) {
                    abort(&message);
                }
                tracing::warn!("{message}; using the write-ahead log instead");
                self.active.has_failed = true;
                if let Some(spare) = self.active.spare.take() {
                    blobs.spares.discard(spare.path);
                }
                None
            }
        }
    }

    /// Takes the open file, or durably gives a spare or a new file the blob's name.
    fn open(&mut self, blobs: &Blobs, segment: u64) -> io::Result<File> {
        if let Some(file) = self.active.file.take() {
            return Ok(file);
        }
        let dir = blobs.dir.blobs();
        if !self.has_marked_blobs {
            fs::create_dir_all(&dir)?;
            blobs.dir.mark_blobs()?;
            self.has_marked_blobs = true;
        }
        if self.active.spare.is_some() && !self.has_marked_recycled {
            blobs.dir.mark_recycled_blobs()?;
            self.has_marked_recycled = true;
        }
        blobs.insert(segment);
        if let Some(spare) = &self.active.spare {
            fs::rename(&spare.path, blobs.path(segment))?;
            self.active.spare_size = spare.size;
            self.active.salt = Some(RandomState::new().hash_one(segment).to_le_bytes());
        }
        let file = match self.active.spare.take() {
            Some(spare) => spare.file,
            None => File::create_new(blobs.path(segment))?,
        };
        File::open(dir)?.sync_all()?;
        Ok(file)
    }
}

impl Drop for BlobWriter {
    /// Waits for the preparer, which must not write to the data directory after its lock is released.
    fn drop(&mut self) {
        if let Some(preparer) = self.preparer.take() {
            // The measurement is no longer needed.
            let _ = preparer.join();
        }
    }
}

impl ActiveBlob {
    fn write(
        &mut self,
        file: &mut File,
        segment: u64,
        sequence: u64,
        frames: &[NewFrame],
    ) -> io::Result<Header> {
        let position = self.end;
        let preamble = match self.salt {
            Some(salt) if position == 0 => encode_preamble(salt),
            _ => Vec::new(),
        };
        let list = |NewFrame { group, run, parts }: &NewFrame| {
            (
                *group,
                run.first,
                (run.last - run.first + 1) as u32,
                parts.size() as u32,
            )
        };
        let mut header = Header::new(
            position + preamble.len() as u64,
            sequence,
            frames.iter().map(list),
        );
        self.end = header.end();
        let mut padding: &[u8] = &[];
        if let Some(salt) = self.salt {
            header.seal.extend(salt);
            header
                .seal
                .extend(frames.iter().flat_map(|frame| frame.parts.checksum()));
            if self.end < self.spare_size {
                let length = self.end.next_multiple_of(BLOCK_BYTES as u64) - self.end;
                padding = &[0; BLOCK_BYTES][..length as usize];
            }
            // The previous record's padding has moved the file position.
            file.seek(SeekFrom::Start(position))?;
        }
        let head = header.encode(segment);
        let body = frames.iter().flat_map(|frame| frame.parts.slices());
        write_all(
            file,
            [&preamble[..], &head].into_iter().chain(body).chain([padding]),
        )?;
        file.sync_data()?;
        Ok(header)
    }
}

fn write_all<'a>(file: &mut File, slices: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = slices.map(IoSlice::new).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => IoSlice::advance_slices(&mut rest, count),
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
