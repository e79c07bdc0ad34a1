//! The compression codecs of record batches.

use std::io::{self, Read, Write as _};

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

/// Magic bytes of snappy-java's framing, a series of length-prefixed blocks. Other producers write a single raw block.
const SNAPPY_JAVA_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The magic bytes followed by two version numbers.
const SNAPPY_JAVA_HEADER_BYTES: usize = 16;
/// A block that decompresses to more than this is treated as corrupt. Producers write 32 KiB blocks, or one block for the whole
/// batch.
const MAX_BLOCK_BYTES: usize = 64 << 20;
const MAX_SNAPPY_RATIO: usize = 22;

impl Compression {
    /// Returns the codec in a batch's attributes, or `None` if it is unknown.
    pub(crate) fn from_attributes(attributes: i16) -> Option<Self> {
        Some(match attributes & 7 {
            0 => Self::None,
            1 => Self::Gzip,
            2 => Self::Snappy,
            3 => Self::Lz4,
            4 => Self::Zstd,
            _ => return None,
        })
    }

    /// Appends the compressed form of `plain`. Only gzip and zstd have levels; `None` selects the default.
    pub(crate) fn compress(self, plain: &[u8], level: Option<i32>, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::None => out.extend_from_slice(plain),
            Self::Gzip => {
                let level = level.filter(|level| (1..=9).contains(level)).unwrap_or(6);
                let mut encoder = GzEncoder::new(out, flate2::Compression::new(level as u32));
                encoder.write_all(plain)?;
                encoder.finish()?;
            }
            Self::Snappy => {
                out.extend_from_slice(SNAPPY_JAVA_MAGIC);
                out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
                let mut encoder = snap::raw::Encoder::new();
                for block in plain.chunks(32 << 10) {
                    let block = encoder.compress_vec(block)?;
                    out.extend_from_slice(&(block.len() as u32).to_be_bytes());
                    out.extend(block);
                }
            }
            Self::Lz4 => {
                let mut encoder =
                    FrameEncoder::with_frame_info(FrameInfo::new().block_size(BlockSize::Max64KB), out);
                encoder.write_all(plain)?;
                encoder.finish()?;
            }
            // Higher levels take seconds and hundreds of megabytes for a large batch.
            Self::Zstd => out.extend(zstd::bulk::compress(plain, level.unwrap_or(3).min(12))?),
        }
        Ok(())
    }

    /// Checks that LZ4 data is exactly one complete frame of independent blocks. Our decoder tolerates other framing, but
    /// clients' decoders do not. Always true for other codecs.
    pub(crate) fn is_well_framed(self, compressed: &[u8]) -> bool {
        self != Self::Lz4 || after_lz4_frame(compressed).is_some_and(<[u8]>::is_empty)
    }

    pub(crate) fn decompress<'a>(self, compressed: &'a [u8]) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::None => Box::new(compressed),
            Self::Gzip => Box::new(MultiGzDecoder::new(compressed)),
            Self::Snappy => Box::new(Snappy::new(compressed)),
            Self::Lz4 => Box::new(FrameDecoder::new(compressed)),
            Self::Zstd => Box::new(zstd::Decoder::with_buffer(compressed)?),
        })
    }
}

/// Returns the bytes after a complete LZ4 frame. `None` unless its blocks are independent, as the Java client requires.
fn after_lz4_frame(compressed: &[u8]) -> Option<&[u8]> {
    let ([flags, _], rest) = compressed
        .strip_prefix(&[0x04, 0x22, 0x4d, 0x18])?
        .split_first_chunk()?;
    let field = |bit: u8, bytes: usize| usize::from(flags >> bit & 1) * bytes;
    // Skip the rest of the frame header: optional content size, optional dictionary ID, and header checksum.
    let mut rest = rest
        .get(field(3, 8) + field(0, 4) + 1..)
        .filter(|_| flags & 0x20 != 0)?;
    loop {
        let (header, block) = rest.split_first_chunk()?;
        match u32::from_le_bytes(*header) {
            0 => return block.get(field(2, 4)..),
            header => rest = block.get((header & 0x7fff_ffff) as usize + field(4, 4)..)?,
        }
    }
}

/// Decompresses Snappy, either raw or in snappy-java's framing.
struct Snappy<'a> {
    rest: &'a [u8],
    is_framed: bool,
    block: io::Cursor<Vec<u8>>,
}

impl<'a> Snappy<'a> {
    fn new(compressed: &'a [u8]) -> Self {
        let is_framed =
            compressed.starts_with(SNAPPY_JAVA_MAGIC) && compressed.len() >= SNAPPY_JAVA_HEADER_BYTES;
        Self {
            rest: &compressed[if is_framed { SNAPPY_JAVA_HEADER_BYTES } else { 0 }..],
            is_framed,
            block: io::Cursor::default(),
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let corrupt = || io::Error::from(io::ErrorKind::InvalidData);
        let compressed = if self.is_framed {
            let (length, rest) = self.rest.split_first_chunk().ok_or_else(corrupt)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (block, rest) = rest.split_at_checked(length).ok_or_else(corrupt)?;
            self.rest = rest;
            block
        } else {
            std::mem::take(&mut self.rest)
        };
        if snap::raw::decompress_len(compressed)? > MAX_BLOCK_BYTES.min(MAX_SNAPPY_RATIO * compressed.len()) {
            return Err(corrupt());
        }
        self.block = io::Cursor::new(snap::raw::Decoder::new().decompress_vec(compressed)?);
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.block.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.rest.is_empty() {
                return Ok(count);
            }
            self.next_block()?;
        }
    }
}
