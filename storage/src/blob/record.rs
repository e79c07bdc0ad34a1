//! The encoding of a blob's records, and of the pointers to their frames. Integers are little-endian.
//!
//! ```text
//! preamble 0 u32, salt u64                                                                      (only in a recycled file)
//! record   count u32, sequence u64, count x (group u32, first index u64, entries u32, length u32), CRC32C u32, frames
//! pointer  version u8 = 2, entries u32, offset u64, length u32
//! ```
//!
//! The checksum covers the header, and the record's segment and offset. Each frame has a checksum of its own. `sequence` is
//! RocksDB's sequence number of the last synced write before the record.
//!
//! A torn write in a recycled file exposes earlier contents, which publishers chose. There the checksum also covers a *seal*:
//! the file's random salt, so that no payload can pose as a record, and the frames' checksums, so that none can pose as a frame.

use bytes::{Buf, BufMut};

use crate::log::GroupId;

/// The first byte of a blob pointer. An inline frame has its version there, so this byte distinguishes the two.
const POINTER_VERSION: u8 = 2;
pub const POINTER_BYTES: usize = 17;

/// Length of a header's first field, which determines the length of the header.
pub const COUNT_BYTES: usize = 4;
pub const PREAMBLE_BYTES: u64 = 12;
const FIXED_BYTES: u64 = 16;
const BYTES_PER_FRAME: u64 = 20;

/// Frames are read together if at most this much lies between them: a record's header, or unwanted frames.
const MAX_GAP_BYTES: u64 = 8 << 10;

/// The random number that distinguishes one use of a recycled file from the others.
pub type Salt = [u8; 8];

pub fn encode_preamble(salt: Salt) -> Vec<u8> {
    [&[0; COUNT_BYTES][..], &salt].concat()
}

/// Returns the salt if a file's first bytes are a preamble. A record cannot start like one, because it has at least one frame.
pub fn decode_preamble(bytes: &[u8]) -> Option<Salt> {
    bytes.strip_prefix(&[0; COUNT_BYTES])?.try_into().ok()
}

/// The location of a frame in its segment's blob. It is stored under the frame's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub entries: u32,
    pub offset: u64,
    pub length: u32,
}

impl Pointer {
    /// Decodes a RocksDB value as a blob pointer. Returns `None` for any other value, such as an inline frame.
    pub fn decode(value: &[u8]) -> Option<Pointer> {
        let (&version, mut fields) = value.split_first()?;
        if version != POINTER_VERSION || value.len() != POINTER_BYTES {
            return None;
        }
        let pointer = Pointer {
            entries: fields.get_u32_le(),
            offset: fields.get_u64_le(),
            length: fields.get_u32_le(),
        };
        (pointer.entries > 0).then_some(pointer)
    }

    pub fn encode(self) -> [u8; POINTER_BYTES] {
        let mut value = [POINTER_VERSION; POINTER_BYTES];
        let mut fields = &mut value[1..];
        fields.put_u32_le(self.entries);
        fields.put_u64_le(self.offset);
        fields.put_u32_le(self.length);
        value
    }

    pub fn end(self) -> u64 {
        self.offset.saturating_add(self.length.into())
    }
}

/// A frame as listed in a blob record's header: its Raft group, first log index and location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub group: GroupId,
    pub first: u64,
    pub pointer: Pointer,
}

impl Listed {
    /// The index after the frame's last entry.
    pub fn next(&self) -> u64 {
        self.first.saturating_add(self.pointer.entries.into())
    }

    /// Whether `next` lies so closely behind this frame in the blob that one read should fetch both.
    pub fn is_followed_by(&self, next: &Listed) -> bool {
        let gap = next.pointer.offset.checked_sub(self.pointer.end());
        gap.is_some_and(|gap| gap <= MAX_GAP_BYTES)
    }
}

/// The header of a record, which has at least one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub sequence: u64,
    pub frames: Vec<Listed>,
    /// In a recycled file, the salt and each frame's checksum. The header's checksum covers them, but they are not stored in it.
    pub seal: Vec<u8>,
}

impl Header {
    /// Lays out a record at `offset`. A frame is given as its group, first index, number of entries and length.
    pub fn new(
        offset: u64,
        sequence: u64,
        frames: impl ExactSizeIterator<Item = (GroupId, u64, u32, u32)>,
    ) -> Header {
        let mut offset = offset + Header::length(frames.len() as u32);
        let place = |(group, first, entries, length)| {
            let pointer = Pointer {
                entries,
                offset,
                length,
            };
            offset = pointer.end();
            Listed {
                group,
                first,
                pointer,
            }
        };
        Header {
            sequence,
            frames: frames.map(place).collect(),
            seal: Vec::new(),
        }
    }

    /// The encoded length of a header with `count` frames.
    pub fn length(count: u32) -> u64 {
        FIXED_BYTES + u64::from(count) * BYTES_PER_FRAME
    }

    /// The offset of this record.
    pub fn start(&self) -> u64 {
        let length = Header::length(self.frames.len() as u32);
        self.frames
            .first()
            .map_or(0, |frame| frame.pointer.offset - length)
    }

    /// The offset of the next record.
    pub fn end(&self) -> u64 {
        self.frames.last().map_or(0, |frame| frame.pointer.end())
    }

    pub fn encode(&self, segment: u64) -> Vec<u8> {
        let count = self.frames.len() as u32;
        let mut out = Vec::with_capacity(Header::length(count) as usize);
        out.put_u32_le(count);
        out.put_u64_le(self.sequence);
        for frame in &self.frames {
            out.put_u32_le(frame.group.0);
            out.put_u64_le(frame.first);
            out.put_u32_le(frame.pointer.entries);
            out.put_u32_le(frame.pointer.length);
        }
        let place = [segment.to_le_bytes(), self.start().to_le_bytes()];
        let covered = [place.as_flattened(), &out, &self.seal];
        out.put_u32_le(crc_fast::crc32_iscsi(&covered.concat()));
        out
    }

    /// Parses a record header without verifying it. It is valid if, with its seal, it [encodes](Self::encode) to the same bytes.
    pub fn parse(offset: u64, bytes: &[u8]) -> Option<Header> {
        let mut fields = bytes;
        let count = fields.try_get_u32_le().ok()?;
        if count == 0 || Header::length(count) != bytes.len() as u64 {
            return None;
        }
        let sequence = fields.get_u64_le();
        let frames = (0..count).map(|_| {
            let group = GroupId(fields.get_u32_le());
            (
                group,
                fields.get_u64_le(),
                fields.get_u32_le(),
                fields.get_u32_le(),
            )
        });
        Some(Header::new(offset, sequence, frames))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header(offset: u64) -> impl Strategy<Value = Header> {
        let frame = (
            any::<u32>().prop_map(GroupId),
            any::<u64>(),
            1..u32::MAX,
            any::<u32>(),
        );
        (any::<u64>(), prop::collection::vec(frame, 1..8))
            .prop_map(move |(sequence, frames)| Header::new(offset, sequence, frames.into_iter()))
    }

    fn decode(segment: u64, offset: u64, seal: &[u8], bytes: &[u8]) -> Option<Header> {
        let mut header = Header::parse(offset, bytes)?;
        header.seal = seal.to_vec();
        (header.encode(segment) == bytes).then_some(header)
    }

    proptest! {
        #[test]
        fn header_is_valid_only_where_it_was_written(header in header(700)) {
            let bytes = header.encode(3);
            prop_assert_eq!(header.frames[0].pointer.offset, 700 + bytes.len() as u64);
            prop_assert_eq!(header.start(), 700);
            prop_assert_eq!(decode(4, 700, b"", &bytes), None);
            prop_assert_eq!(decode(3, 701, b"", &bytes), None);
            for frame in &header.frames {
                prop_assert_eq!(Pointer::decode(&frame.pointer.encode()), Some(frame.pointer));
            }
            prop_assert_eq!(decode(3, 700, b"", &bytes), Some(header));
        }

        #[test]
        fn header_is_valid_only_with_its_seal(mut header in header(12), salt: Salt) {
            header.seal = salt.to_vec();
            let bytes = header.encode(3);
            let mut other = salt;
            other[0] ^= 1;
            prop_assert_eq!(decode(3, 12, &other, &bytes), None);
            prop_assert_eq!(decode_preamble(&bytes[..PREAMBLE_BYTES as usize]), None);
            prop_assert_eq!(decode_preamble(&encode_preamble(salt)), Some(salt));
            prop_assert_eq!(decode(3, 12, &salt, &bytes), Some(header));
        }

        #[test]
        fn flipped_bit_is_detected(header in header(0), at: prop::sample::Index, bit in 0u32..8) {
            let mut bytes = header.encode(3);
            *at.get_mut(&mut bytes) ^= 1u8 << bit;
            prop_assert_eq!(decode(3, 0, b"", &bytes), None);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = (decode(3, 0, b"", &bytes), Pointer::decode(&bytes), decode_preamble(&bytes));
        }
    }
}
