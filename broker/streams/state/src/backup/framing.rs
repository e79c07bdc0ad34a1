//! Records, `[kind u8][length u32][body]`, in Snappy's framing format, which the `nats` CLI decompresses to show progress.
//!
//! Each frame has a CRC-32C. The last record is the SHA-256 of all others, so missing and reordered frames are detected too.

use std::io::{Read as _, Write as _};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Buf as _, Bytes, BytesMut};
use snap::read::FrameDecoder;
use snap::write::FrameEncoder;

use super::{BackupError, ensure};

const STREAM_IDENTIFIER: &[u8] = b"\xff\x06\0\0sNaPpY";
const MAGIC: &[u8] = b"MAINSTEM-BACKUP1";
const FRAME_HEADER_BYTES: usize = 4;
const MAX_FRAME_BYTES: usize = 80 << 10;
const RECORD_HEADER_BYTES: usize = 5;
/// A record must fit in a request between nodes.
const MAX_RECORD_BYTES: usize = mainstem_rpc::MAX_BODY_BYTES - (4 << 20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Header = 1,
    Manifest = 2,
    Command = 3,
    Digest = 4,
    Directory = 5,
    Omitted = 6,
}

pub struct Encoder {
    frames: FrameEncoder<Vec<u8>>,
    digest: Context,
}

// Writing to a vector cannot fail.
impl Default for Encoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Encoder {
    pub fn new() -> Self {
        let mut frames = FrameEncoder::new(Vec::new());
        let _ = frames.write_all(MAGIC);
        Self {
            frames,
            digest: Context::new(&SHA256),
        }
    }

    pub fn push(&mut self, kind: Kind, body: &[u8]) {
        let [a, b, c, d] = (body.len() as u32).to_le_bytes();
        for part in [&[kind as u8, a, b, c, d][..], body] {
            self.digest.update(part);
            let _ = self.frames.write_all(part);
        }
    }

    /// Takes the frames completed since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(self.frames.get_mut())
    }

    /// Appends the digest and returns the rest of the archive.
    pub fn finish(mut self) -> Vec<u8> {
        let digest = self.digest.clone().finish();
        self.push(Kind::Digest, digest.as_ref());
        let _ = self.frames.flush();
        self.take()
    }
}

/// Incremental archive decoder. Decompresses only as much as the next record needs.
pub(super) struct Decoder {
    input: BytesMut,
    decompressed: BytesMut,
    has_identifier: bool,
    has_magic: bool,
    digest: Context,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            input: BytesMut::new(),
            decompressed: BytesMut::new(),
            has_identifier: false,
            has_magic: false,
            digest: Context::new(&SHA256),
        }
    }
}

impl Decoder {
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.input.is_empty() && self.decompressed.is_empty()
    }

    /// Returns the next record, or `None` if more input is needed.
    pub(super) fn next(&mut self) -> Result<Option<(Kind, Bytes)>, BackupError> {
        loop {
            self.has_magic = self.has_magic || consume_prefix(&mut self.decompressed, MAGIC)?;
            if self.has_magic
                && let Some(take_record) = self.take_record()?
            {
                return Ok(Some(take_record));
            }
            self.has_identifier = self.has_identifier || consume_prefix(&mut self.input, STREAM_IDENTIFIER)?;
            if !self.has_identifier || !self.decompress_frame()? {
                return Ok(None);
            }
        }
    }

    fn take_record(&mut self) -> Result<Option<(Kind, Bytes)>, BackupError> {
        let Some(&[tag, a, b, c, d]) = self.decompressed.first_chunk::<RECORD_HEADER_BYTES>() else {
            return Ok(None);
        };
        let kind = [
            Kind::Header,
            Kind::Manifest,
            Kind::Command,
            Kind::Digest,
            Kind::Directory,
            Kind::Omitted,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == tag);
        let kind = kind.ok_or(BackupError::Damaged("unknown record type"))?;
        let len = RECORD_HEADER_BYTES + u32::from_le_bytes([a, b, c, d]) as usize;
        ensure(len <= MAX_RECORD_BYTES, "a record is too large")?;
        if self.decompressed.len() < len {
            return Ok(None);
        }
        let take_record = self.decompressed.split_to(len).freeze();
        let body = take_record.slice(RECORD_HEADER_BYTES..);
        ensure(
            kind != Kind::Digest || self.digest.clone().finish().as_ref() == &body[..],
            "SHA-256 checksum mismatch",
        )?;
        self.digest.update(&take_record);
        Ok(Some((kind, body)))
    }

    fn decompress_frame(&mut self) -> Result<bool, BackupError> {
        let Some(&[tag, a, b, c]) = self.input.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(false);
        };
        let len = FRAME_HEADER_BYTES + u32::from_le_bytes([a, b, c, 0]) as usize;
        ensure(
            tag <= 1 && (2 * FRAME_HEADER_BYTES..=MAX_FRAME_BYTES).contains(&len),
            "invalid frame header",
        )?;
        if self.input.len() < len {
            return Ok(false);
        }
        let frame = self.input.split_to(len);
        let mut decompressed = Vec::new();
        let read = FrameDecoder::new(std::io::Read::chain(STREAM_IDENTIFIER, &frame[..]))
            .read_to_end(&mut decompressed);
        ensure(read.is_ok_and(|len| len > 0), "frame checksum mismatch")?;
        self.decompressed.extend_from_slice(&decompressed);
        Ok(true)
    }
}

/// Consumes a required prefix. Returns `false` if more input is needed.
fn consume_prefix(buffer: &mut BytesMut, prefix: &[u8]) -> Result<bool, BackupError> {
    if buffer.starts_with(prefix) {
        buffer.advance(prefix.len());
        return Ok(true);
    }
    prefix
        .starts_with(buffer)
        .then_some(false)
        .ok_or(BackupError::Foreign)
}
