//! Reads and verifies the frames of a blob.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use super::{Blobs, Listed, classify};
use crate::frame::Frame;
use crate::log::{Blocking, StorageError};

impl Blobs {
    /// Reads frames, with one system call for each span of [nearby](Listed::is_followed_by) ones. Returns them up to the first
    /// one that cannot be read and verified, and the error if that is the first.
    pub fn frames(
        &self,
        segment: u64,
        listed: &[Listed],
        blocking: Blocking,
    ) -> Result<Vec<Frame>, StorageError> {
        let path = self.path(segment);
        let start = listed.first().map_or(0, |first| first.pointer.offset);
        let mut frames = Vec::with_capacity(listed.len());
        // Both ends of the channel are held, so only `try_send` can fail.
        match blocking {
            Blocking::Allowed => drop(self.reads.0.send(())),
            Blocking::Never => self.reads.0.try_send(()).map_err(|_| StorageError::NotCached)?,
        }
        let opened = open(&path, blocking).map_err(|error| classify(&path, start, &error));
        let read = opened.and_then(|file| {
            let mut spans = listed.chunk_by(Listed::is_followed_by);
            spans.try_for_each(|span| read_span(&file, &path, span, blocking, &mut frames))
        });
        let _ = self.reads.1.recv();
        match read {
            Err(error) if frames.is_empty() => Err(error),
            _ => Ok(frames),
        }
    }

    /// Reads and verifies one frame.
    pub fn frame(&self, segment: u64, frame: Listed) -> Result<Frame, StorageError> {
        Ok(self.frames(segment, &[frame], Blocking::Allowed)?.swap_remove(0))
    }
}

/// Opens a file for reading. Both an uncached path and an update of the access time could wait for the disk.
fn open(path: &Path, blocking: Blocking) -> io::Result<File> {
    if blocking == Blocking::Allowed {
        return File::open(path);
    }
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOATIME;
    Ok(openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED)?.into())
}

/// Reads a span of nearby frames, and whatever lies between them, into one buffer. Appends each frame that it verifies.
fn read_span(
    file: &File,
    path: &Path,
    span: &[Listed],
    blocking: Blocking,
    frames: &mut Vec<Frame>,
) -> Result<(), StorageError> {
    let start = span.first().map_or(0, |first| first.pointer.offset);
    let bytes =
        read_range(file, start, span_bytes(span), blocking).map_err(|error| classify(path, start, &error))?;
    for Listed {
        group,
        first,
        pointer,
    } in span
    {
        let value = bytes.slice((pointer.offset - start) as usize..(pointer.end() - start) as usize);
        let frame = Frame::decode(*group, *first, value).map_err(|detail| StorageError::Damaged {
            file: path.to_owned(),
            offset: pointer.offset,
            detail: format!("{detail}: group {}, index {first}", group.0),
        })?;
        frames.push(frame);
    }
    Ok(())
}

/// Reads into uninitialized memory. `read_exact_at` needs a zeroed buffer, which costs as much as the read. `read_to_end` starts
/// with 8 KiB, and so made five system calls for 100 KiB. rustix would bypass libc, where the tests inject read errors.
pub(super) fn read_range(file: &File, offset: u64, length: u64, blocking: Blocking) -> io::Result<Bytes> {
    let length = length as usize;
    let flags = match blocking {
        Blocking::Allowed => 0,
        Blocking::Never => libc::RWF_NOWAIT,
    };
    let mut bytes = Vec::<u8>::with_capacity(length);
    while bytes.len() < length {
        let position = libc::off_t::try_from(offset + bytes.len() as u64).map_err(io::Error::other)?;
        let missing = length - bytes.len();
        let spare = &mut bytes.spare_capacity_mut()[..missing];
        let buffer = libc::iovec {
            iov_base: spare.as_mut_ptr().cast(),
            iov_len: spare.len(),
        };
        // SAFETY: `buffer` describes `spare`, which is valid for writes.
        let count = unsafe { libc::preadv2(file.as_raw_fd(), &raw const buffer, 1, position, flags) };
        match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            // SAFETY: `preadv2` has initialized the first `count` bytes of `spare`.
            Ok(count) => unsafe { bytes.set_len(bytes.len() + count) },
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes.into())
}

/// The size of the buffer that a span of nearby frames shares.
pub fn span_bytes(span: &[Listed]) -> u64 {
    match (span.first(), span.last()) {
        (Some(first), Some(last)) => last.pointer.end() - first.pointer.offset,
        _ => 0,
    }
}
