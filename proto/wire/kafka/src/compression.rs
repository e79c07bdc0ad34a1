//! Unpacking what producers compressed, a piece at a time.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;
use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// Begins what snappy-java writes: blocks with their lengths. Others write one block and nothing else.
const BLOCKS: &[u8] = b"\x82SNAPPY\0";
/// Behind it stand two versions.
const BLOCKS_HEADER_BYTES: usize = 16;
/// A block that unpacks to more is taken for damage. Producers make blocks of 32 KiB, or one of the whole batch.
const MAX_BLOCK_BYTES: usize = 64 << 20;

impl Compression {
    /// What a batch with these attributes has; `None`: none that is known.
    pub(crate) fn of(attributes: i16) -> Option<Self> {
        Some(match attributes & 7 {
            0 => Self::None,
            1 => Self::Gzip,
            2 => Self::Snappy,
            3 => Self::Lz4,
            4 => Self::Zstd,
            _ => return None,
        })
    }

    /// By the format's highest compression ratio, or by its block headers.
    pub(crate) fn max_unpacked_bytes(self, packed: &[u8]) -> usize {
        let by_ratio = |ratio| packed.len().saturating_mul(ratio);
        match self {
            Self::None => packed.len(),
            Self::Gzip => by_ratio(1032),
            Self::Snappy => by_ratio(22),
            Self::Lz4 => lz4_bound(packed).unwrap_or(usize::MAX).min(by_ratio(255)),
            Self::Zstd => zstd_bound(packed).unwrap_or(usize::MAX),
        }
    }

    pub(crate) fn unpack<'a>(self, packed: &'a [u8]) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::None => Box::new(packed),
            Self::Gzip => Box::new(MultiGzDecoder::new(packed)),
            Self::Snappy => Box::new(Snappy::new(packed)),
            Self::Lz4 => Box::new(FrameDecoder::new(packed)),
            Self::Zstd => Box::new(StreamingDecoder::new(packed).map_err(io::Error::other)?),
        })
    }
}

/// `None` unless it is exactly one frame.
fn lz4_bound(packed: &[u8]) -> Option<usize> {
    let ([flags, descriptor], rest) = packed
        .strip_prefix(&[0x04, 0x22, 0x4d, 0x18])?
        .split_first_chunk()?;
    let field = |bit: u8, bytes: usize| usize::from(flags >> bit & 1) * bytes;
    // Content size, dictionary ID and header checksum.
    let (mut rest, mut bound) = (rest.get(field(3, 8) + field(0, 4) + 1..)?, 0_usize);
    loop {
        let (header, block) = rest.split_first_chunk()?;
        match u32::from_le_bytes(*header) {
            0 => return (block.len() == field(2, 4)).then_some(bound),
            header => rest = block.get((header & 0x7fff_ffff) as usize + field(4, 4)..)?,
        }
        bound = bound.saturating_add(1 << (8 + 2 * (descriptor >> 4 & 7)));
    }
}

/// Of the first frame, which is all that the decoder reads (RFC 8878, section 3.1.1).
fn zstd_bound(packed: &[u8]) -> Option<usize> {
    const RLE: usize = 1;
    const COMPRESSED: usize = 2;
    const BLOCK_BYTES: usize = 128 << 10;
    let header = |bytes: &[u8]| {
        bytes
            .first_chunk()
            .map(|&[low, middle, high]| u32::from_le_bytes([low, middle, high, 0]) as usize)
    };
    let (&flags, rest) = packed.strip_prefix(&[0x28, 0xb5, 0x2f, 0xfd])?.split_first()?;
    let (flags, single_segment) = (usize::from(flags), usize::from(flags >> 5 & 1));
    // Window descriptor, dictionary ID and content size.
    let mut rest =
        rest.get(1 - single_segment + [0, 1, 2, 4][flags & 3] + [single_segment, 2, 4, 8][flags >> 6]..)?;
    let mut bound = 0_usize;
    loop {
        let (block, content) = (header(rest)?, rest.get(3..)?);
        let (kind, size) = (block >> 1 & 3, block >> 3);
        // The decoder does not hold run-length literals to the block limit.
        let literals = header(content)
            .filter(|literals| literals & 15 == 13)
            .map_or(0, |literals| literals >> 4);
        bound = bound.saturating_add(if kind == COMPRESSED {
            BLOCK_BYTES + literals
        } else {
            size
        });
        if block & 1 == 1 {
            return Some(bound);
        }
        rest = content.get(if kind == RLE { 1 } else { size }..)?;
    }
}

/// Reads both forms of Snappy.
struct Snappy<'a> {
    rest: &'a [u8],
    in_blocks: bool,
    block: io::Cursor<Vec<u8>>,
}

impl<'a> Snappy<'a> {
    fn new(packed: &'a [u8]) -> Self {
        let in_blocks = packed.starts_with(BLOCKS) && packed.len() >= BLOCKS_HEADER_BYTES;
        Self {
            rest: &packed[if in_blocks { BLOCKS_HEADER_BYTES } else { 0 }..],
            in_blocks,
            block: io::Cursor::default(),
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let damaged = || io::Error::from(io::ErrorKind::InvalidData);
        let packed = match self.in_blocks {
            true => {
                let (length, rest) = self.rest.split_first_chunk().ok_or_else(damaged)?;
                let length = u32::from_be_bytes(*length) as usize;
                let (block, rest) = rest.split_at_checked(length).ok_or_else(damaged)?;
                self.rest = rest;
                block
            }
            false => std::mem::take(&mut self.rest),
        };
        if snap::raw::decompress_len(packed)?
            > MAX_BLOCK_BYTES.min(Compression::Snappy.max_unpacked_bytes(packed))
        {
            return Err(damaged());
        }
        self.block = io::Cursor::new(snap::raw::Decoder::new().decompress_vec(packed)?);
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

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    #[test]
    fn size_bounds_hold_and_block_formats_are_tight() {
        let text: Vec<u8> = (0..200_000_u32)
            .flat_map(|number| number.to_string().into_bytes())
            .collect();
        for plain in [vec![1], vec![0; 3_000_000], text] {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            let blocks = lz4_flex::frame::FrameInfo::new()
                .block_size(lz4_flex::frame::BlockSize::Max64KB)
                .block_checksums(true);
            let mut lz4 = lz4_flex::frame::FrameEncoder::with_frame_info(blocks, Vec::new());
            gzip.write_all(&plain).unwrap();
            lz4.write_all(&plain).unwrap();
            for (compression, packed, slack) in [
                (Compression::Gzip, gzip.finish().unwrap(), usize::MAX),
                (
                    Compression::Snappy,
                    snap::raw::Encoder::new().compress_vec(&plain).unwrap(),
                    usize::MAX,
                ),
                (Compression::Lz4, lz4.finish().unwrap(), 64 << 10),
                (
                    Compression::Zstd,
                    compress_to_vec(&plain[..], CompressionLevel::Fastest),
                    128 << 10,
                ),
            ] {
                let excess = compression.max_unpacked_bytes(&packed).checked_sub(plain.len());
                assert!(
                    excess.is_some_and(|excess| excess <= slack),
                    "{compression:?}: {excess:?}"
                );
                for length in 0..packed.len().min(40) {
                    compression.max_unpacked_bytes(&packed[..length]);
                }
            }
        }
    }
}
