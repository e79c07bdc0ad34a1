//! Appends records to the active segment's blob.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, Write as _};

use super::{Blobs, Header, is_out_of_descriptors};
use crate::rocks::error::abort;
use crate::rocks::frame_builder::NewFrame;

/// The blob of the active segment, which is created with its first record.
#[derive(Default)]
pub struct BlobWriter {
    file: Option<File>,
    /// The end offset of the last record, even if its write failed: the record may still be complete on disk.
    end: u64,
    /// Whether a blob write failed, in which case the rest of the segment goes to the WAL.
    has_failed: bool,
    /// Whether the data directory has been prepared for blobs.
    is_prepared: bool,
}

impl BlobWriter {
    /// The end offset of the blob's last record, or `None` if there are no records.
    pub fn end(&self) -> Option<u64> {
        (self.end > 0).then_some(self.end)
    }

    /// Closes the blob file. The next record creates the blob of another segment.
    pub fn close(&mut self) {
        (self.file, self.end, self.has_failed) = (None, 0, false);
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
        if self.has_failed {
            return None;
        }
        let list = |NewFrame { group, run, parts }: &NewFrame| {
            (
                *group,
                run.first,
                (run.last - run.first + 1) as u32,
                parts.size() as u32,
            )
        };
        let offset = self.end;
        let header = Header::new(offset, sequence, frames.iter().map(list));
        let written = self.open(blobs, segment).and_then(|mut file| {
            self.end = header.end();
            let head = header.encode(segment, offset);
            debug_assert_eq!(
                header.frames.first().map(|frame| frame.pointer.offset),
                Some(offset + head.len() as u64),
                "a record's first frame must directly follow its header"
            );
            let slices = frames.iter().flat_map(|frame| frame.parts.slices());
            write_all(&mut file, std::iter::once(&head[..]).chain(slices))?;
            file.sync_data()?;
            Ok(file)
        });
        match written {
            Ok(file) => {
                self.file = Some(file);
                Some(header)
            }
            Err(error) => {
                let message = format!("cannot write {}: {error}", blobs.path(segment).display());
                let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
                if !is_full && !is_out_of_descriptors(&error) {
                    abort(&message);
                }
                tracing::warn!("{message}; using the write-ahead log instead");
                self.has_failed = true;
                None
            }
        }
    }

    /// Takes the open file, or creates it durably.
    fn open(&mut self, blobs: &Blobs, segment: u64) -> io::Result<File> {
        if let Some(file) = self.file.take() {
            return Ok(file);
        }
        let dir = blobs.dir.blobs();
        if !self.is_prepared {
            fs::create_dir_all(&dir)?;
            blobs.dir.mark_blobs()?;
            self.is_prepared = true;
        }
        blobs.insert(segment);
        let file = File::create_new(blobs.path(segment))?;
        File::open(dir)?.sync_all()?;
        Ok(file)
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
