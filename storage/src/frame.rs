//! Frames: entries of one group that were written together, stored as one RocksDB value or in a [blob](crate::blob).
//!
//! ```text
//! key    segment u64 BE, group u32 BE, first index u64 BE
//! value  version u8 = 1, 0 u8, 0 u16, count u32, count x end u32, data, CRC32C u32        (little-endian)
//! ```
//!
//! Entry `first + k` is the data between end offsets `k - 1` and `k`. Bit 31 of an end offset marks an entry that was cleaned
//! away. The checksum also covers the group and the first index, so a frame stored under the wrong key is detected.

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use crate::log::GroupId;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 8;
pub const CHECKSUM_BYTES: usize = 4;
const ABSENT_FLAG: u32 = 1 << 31;

pub const KEY_BYTES: usize = 20;

/// Bytes per entry in a frame, in addition to its data.
pub const ENTRY_OVERHEAD: usize = 4;

/// Approximate bytes per frame on disk, in addition to its entries.
pub const FRAME_OVERHEAD: usize = HEADER_BYTES + CHECKSUM_BYTES + KEY_BYTES + 32;

/// Builds a frame's key. Keys sort by segment, group and first index.
pub fn key(segment: u64, group: GroupId, first: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&segment.to_be_bytes());
    key[8..12].copy_from_slice(&group.0.to_be_bytes());
    key[12..].copy_from_slice(&first.to_be_bytes());
    key
}

/// Parses a key into segment, group and first index. Returns `None` if it is malformed.
pub fn parse_key(key: &[u8]) -> Option<(u64, GroupId, u64)> {
    let segment = u64::from_be_bytes(key.get(..8)?.try_into().ok()?);
    let group = u32::from_be_bytes(key.get(8..12)?.try_into().ok()?);
    let first = u64::from_be_bytes(key.get(12..KEY_BYTES)?.try_into().ok()?);
    (key.len() == KEY_BYTES).then_some((segment, GroupId(group), first))
}

/// The CRC-32C of a frame's identity and of its `body`, which is given in parts.
fn checksum<'a>(group: GroupId, first: u64, body: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(&group.0.to_le_bytes());
    digest.update(&first.to_le_bytes());
    body.into_iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// Encodes a frame into `out`, replacing its contents. The entries must total less than 2 GiB.
pub fn encode(group: GroupId, first: u64, entries: &[Option<Bytes>], out: &mut Vec<u8>) {
    Parts::new(group, first, entries.to_vec()).copy_to(out);
}

/// An encoded frame whose entries are still in their own buffers.
pub struct Parts {
    head: Vec<u8>,
    entries: Vec<Option<Bytes>>,
    checksum: [u8; CHECKSUM_BYTES],
    size: usize,
}

impl Parts {
    /// The entries must total less than 2 GiB.
    pub fn new(group: GroupId, first: u64, entries: Vec<Option<Bytes>>) -> Parts {
        let mut head = Vec::with_capacity(HEADER_BYTES + entries.len() * ENTRY_OVERHEAD);
        head.extend_from_slice(&[VERSION, 0, 0, 0]);
        head.extend_from_slice(&(entries.len() as u32).to_le_bytes());
        let mut end = 0u32;
        for entry in &entries {
            let end_offset = match entry {
                Some(data) => {
                    end += data.len() as u32;
                    end
                }
                None => end | ABSENT_FLAG,
            };
            head.extend_from_slice(&end_offset.to_le_bytes());
        }
        let data = entries.iter().flatten().map(|data| &data[..]);
        let sum = checksum(group, first, std::iter::once(&head[..]).chain(data));
        Parts {
            size: head.len() + end as usize + CHECKSUM_BYTES,
            head,
            entries,
            checksum: sum.to_le_bytes(),
        }
    }

    /// The length of the encoding.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The last bytes of the encoding.
    pub fn checksum(&self) -> [u8; CHECKSUM_BYTES] {
        self.checksum
    }

    /// The encoding, in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.entries.iter().flatten().map(|data| &data[..]);
        std::iter::once(&self.head[..])
            .chain(entries)
            .chain([&self.checksum[..]])
    }

    /// Replaces the contents of `out` with the encoding.
    pub fn copy_to(&self, out: &mut Vec<u8>) {
        out.clear();
        out.reserve(self.size);
        self.slices().for_each(|slice| out.extend_from_slice(slice));
        debug_assert_eq!(out.len(), self.size, "a frame must have its computed size");
    }
}

/// A frame with a verified checksum.
#[derive(Clone, Debug)]
pub struct Frame {
    first: u64,
    count: u32,
    value: Bytes,
}

impl Frame {
    /// Verifies a stored value's checksum and structure.
    pub fn decode(group: GroupId, first: u64, value: Bytes) -> Result<Frame, &'static str> {
        let (body, sum) = value.split_last_chunk().ok_or("truncated frame")?;
        if *sum != checksum(group, first, [body]).to_le_bytes() {
            return Err("frame checksum mismatch");
        }
        Frame::from_verified(first, value)
    }

    /// Verifies only the structure, of a value that another checksum has covered together with its key.
    pub fn from_verified(first: u64, value: Bytes) -> Result<Frame, &'static str> {
        let body_len = value.len().saturating_sub(CHECKSUM_BYTES);
        if body_len < HEADER_BYTES {
            return Err("truncated frame");
        }
        if value[0] != VERSION {
            return Err("unknown frame version");
        }
        let frame = Frame {
            first,
            count: read_u32(&value, 4),
            value,
        };
        let data = HEADER_BYTES + frame.count as usize * ENTRY_OVERHEAD;
        let length = body_len
            .checked_sub(data)
            .ok_or("entries exceed the frame length")?;
        let mut end = 0;
        for position in 0..frame.count {
            let next = frame.end_offset(position) & !ABSENT_FLAG;
            if next < end || next as usize > length {
                return Err("entries exceed the frame length");
            }
            end = next;
        }
        Ok(frame)
    }

    pub fn first(&self) -> u64 {
        self.first
    }

    /// One past the frame's last index.
    pub fn next(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Approximate memory usage in bytes.
    pub fn size(&self) -> usize {
        self.value.len() + FRAME_OVERHEAD
    }

    pub fn covers(&self, index: u64) -> bool {
        (self.first..self.next()).contains(&index)
    }

    /// Returns an entry without copying it, or `None` if it is absent.
    pub fn get(&self, index: u64) -> Option<Bytes> {
        if !self.covers(index) {
            return None;
        }
        let position = (index - self.first) as u32;
        let end = self.end_offset(position);
        if end & ABSENT_FLAG != 0 {
            return None;
        }
        let start = if position == 0 {
            0
        } else {
            self.end_offset(position - 1) & !ABSENT_FLAG
        };
        let data = HEADER_BYTES + self.count as usize * ENTRY_OVERHEAD;
        Some(self.value.slice(data + start as usize..data + end as usize))
    }

    fn end_offset(&self, position: u32) -> u32 {
        read_u32(&self.value, HEADER_BYTES + position as usize * ENTRY_OVERHEAD)
    }
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = Option<Bytes>> {
        prop::option::weighted(
            0.9,
            prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from),
        )
    }

    proptest! {
        #[test]
        fn round_trip(first in 0..u64::MAX / 2, entries in prop::collection::vec(entry(), 0..40)) {
            let mut value = Vec::new();
            encode(GroupId(7), first, &entries, &mut value);
            let frame = Frame::decode(GroupId(7), first, value.into()).unwrap();
            prop_assert_eq!(frame.next() - first, entries.len() as u64);
            for (position, entry) in entries.iter().enumerate() {
                prop_assert_eq!(&frame.get(first + position as u64), entry);
            }
            prop_assert_eq!(frame.get(frame.next()), None);
        }

        #[test]
        fn flipped_bit_is_detected(entries in prop::collection::vec(entry(), 1..20), at: prop::sample::Index, bit in 0u32..8) {
            let mut value = Vec::new();
            encode(GroupId(7), 3, &entries, &mut value);
            let at = at.index(value.len());
            value[at] ^= 1u8 << bit;
            prop_assert!(Frame::decode(GroupId(7), 3, value.into()).is_err());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(value in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Frame::decode(GroupId(7), 3, value.into());
        }

        #[test]
        fn keys_round_trip(segment: u64, group: u32, first: u64) {
            prop_assert_eq!(parse_key(&key(segment, GroupId(group), first)), Some((segment, GroupId(group), first)));
        }
    }

    #[test]
    fn frame_under_the_wrong_key_is_detected() {
        let mut value = Vec::new();
        encode(GroupId(7), 3, &[Some(Bytes::from_static(b"x"))], &mut value);
        assert!(Frame::decode(GroupId(8), 3, value.clone().into()).is_err());
        assert!(Frame::decode(GroupId(7), 4, value.into()).is_err());
    }
}
