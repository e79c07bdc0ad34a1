//! Log entries: batches of commands.
//!
//! The layout is `[version u8][flags u8][0 u16][count u32][timestamp ns u64][commands ...][offsets: count x u32]`,
//! little-endian. Each offset is the start of a command, relative to the start of the entry. A command is a one-byte kind and a
//! body, and ends where the next one starts. An empty command was removed by [`strip`]. A command is addressed by its *ordinal*,
//! which stripping does not change.

use std::ops::Range;

use bytes::Bytes;

const VERSION: u8 = 1;
/// The flag of a [stepped](EntryReader::is_stepped) entry.
const STEPPED: u8 = 1;
const HEADER_BYTES: usize = 16;
const OFFSET_BYTES: usize = 4;
const SPARE_CAPACITY_BYTES: usize = 32;

/// Fixed overhead of an entry. Each command adds four more bytes for its offset.
pub const ENTRY_OVERHEAD: usize = HEADER_BYTES;

/// An entry decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEntry {
    #[error("unknown entry version {0}")]
    Version(u8),
    #[error("invalid command table in entry")]
    Table,
}

/// Collects commands into an entry.
#[derive(Debug)]
pub struct EntryBuilder {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
}

impl EntryBuilder {
    /// Starts an entry. The timestamp, in nanoseconds since the Unix epoch, applies to all its messages.
    pub fn new(timestamp_ns: u64) -> Self {
        Self::with_capacity(timestamp_ns, 0)
    }

    /// Like [`new`](Self::new), with capacity for `bytes` bytes of commands.
    pub fn with_capacity(timestamp_ns: u64, bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_BYTES + bytes);
        buffer.resize(HEADER_BYTES, 0);
        buffer[0] = VERSION;
        buffer[8..].copy_from_slice(&timestamp_ns.to_le_bytes());
        Self {
            bytes: buffer,
            offsets: Vec::new(),
        }
    }

    /// Starts an entry with the commands in the concatenation of `pieces`, where they end at the offsets `ends`. Finishing it
    /// does not reallocate.
    pub fn from_pieces(timestamp_ns: u64, pieces: &[Bytes], ends: &[u32]) -> Self {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        let mut entry = Self::with_capacity(
            timestamp_ns,
            bytes + ends.len() * OFFSET_BYTES + SPARE_CAPACITY_BYTES,
        );
        pieces
            .iter()
            .for_each(|piece| entry.bytes.extend_from_slice(piece));
        let starts = [0].iter().chain(ends).take(ends.len());
        entry.offsets = starts.map(|start| HEADER_BYTES as u32 + start).collect();
        entry
    }

    /// Sets whether the entry is [stepped](EntryReader::is_stepped).
    #[must_use]
    pub fn stepped(mut self, is_stepped: bool) -> Self {
        self.bytes[1] = if is_stepped { STEPPED } else { 0 };
        self
    }

    /// Adds a command that is already encoded.
    pub fn push(&mut self, command: &[u8]) {
        self.push_with(|out| out.extend_from_slice(command));
    }

    /// Adds a command that `encode` appends to the buffer.
    pub fn push_with(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.offsets.push(self.bytes.len() as u32);
        encode(&mut self.bytes);
    }

    /// Number of commands added so far.
    pub fn count(&self) -> usize {
        self.offsets.len()
    }

    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Size of the entry if it were finished now.
    pub fn entry_bytes(&self) -> usize {
        self.bytes.len() + self.offsets.len() * OFFSET_BYTES
    }

    /// Returns the encoded entry. Its buffer has `SPARE_CAPACITY_BYTES` to spare, so that the log can append to it without
    /// reallocating.
    pub fn finish(mut self) -> Bytes {
        self.bytes[4..8].copy_from_slice(&(self.offsets.len() as u32).to_le_bytes());
        self.bytes
            .reserve_exact(self.offsets.len() * OFFSET_BYTES + SPARE_CAPACITY_BYTES);
        for offset in &self.offsets {
            self.bytes.extend_from_slice(&offset.to_le_bytes());
        }
        self.bytes.into()
    }
}

/// Random access to the commands of an encoded entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryReader<'a> {
    bytes: &'a [u8],
    count: usize,
    /// Position of the offset table.
    table: usize,
}

impl<'a> EntryReader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Result<Self, InvalidEntry> {
        if bytes.len() < HEADER_BYTES {
            return Err(InvalidEntry::Table);
        }
        if bytes[0] != VERSION {
            return Err(InvalidEntry::Version(bytes[0]));
        }
        let count = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]) as usize;
        let table = count
            .checked_mul(OFFSET_BYTES)
            .and_then(|table_bytes| bytes.len().checked_sub(table_bytes))
            .filter(|table| *table >= HEADER_BYTES)
            .ok_or(InvalidEntry::Table)?;
        Ok(Self { bytes, count, table })
    }

    /// Number of commands, including stripped ones.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether the entry's commands may leave part of a large removal to later entries.
    pub fn is_stepped(&self) -> bool {
        self.bytes[1] & STEPPED != 0
    }

    pub fn timestamp_ns(&self) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.bytes[8..16]);
        u64::from_le_bytes(bytes)
    }

    /// The byte range of a command: empty if it was stripped, `None` if the ordinal or its offsets are out of range.
    #[inline]
    pub fn range(&self, ordinal: usize) -> Option<Range<usize>> {
        let from = self.offset(ordinal)?;
        let to = self.offset(ordinal + 1).unwrap_or(self.table);
        (from >= HEADER_BYTES && from <= to && to <= self.table).then_some(from..to)
    }

    /// The bytes of a command: empty if it was stripped, `None` if the ordinal or its offsets are out of range.
    #[inline]
    pub fn command(&self, ordinal: usize) -> Option<&'a [u8]> {
        self.range(ordinal).map(|range| &self.bytes[range])
    }

    #[inline]
    fn offset(&self, ordinal: usize) -> Option<usize> {
        if ordinal >= self.count {
            return None;
        }
        let at = self.table + ordinal * OFFSET_BYTES;
        let bytes = self.bytes.get(at..at + OFFSET_BYTES)?;
        Some(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize)
    }
}

/// Rebuilds an entry with only the commands that `is_needed` accepts, preserving ordinals. Returns `None` if it accepts none.
pub fn strip(
    entry: &[u8],
    mut is_needed: impl FnMut(usize, &[u8]) -> bool,
) -> Result<Option<Bytes>, InvalidEntry> {
    let reader = EntryReader::new(entry)?;
    let mut builder = EntryBuilder::new(reader.timestamp_ns());
    let mut needed = false;
    for ordinal in 0..reader.count() {
        let command = reader.command(ordinal).ok_or(InvalidEntry::Table)?;
        if !command.is_empty() && is_needed(ordinal, command) {
            builder.push(command);
            needed = true;
        } else {
            builder.push(&[]);
        }
    }
    Ok(needed.then(|| builder.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn build(commands: &[Vec<u8>], timestamp_ns: u64) -> Bytes {
        let mut builder = EntryBuilder::new(timestamp_ns);
        for command in commands {
            builder.push(command);
        }
        let bytes = builder.entry_bytes();
        let entry = builder.finish();
        assert_eq!(entry.len(), bytes);
        entry
    }

    proptest! {
        #[test]
        fn commands_are_found_by_ordinal(commands: Vec<Vec<u8>>, timestamp_ns: u64) {
            let entry = build(&commands, timestamp_ns);
            let reader = EntryReader::new(&entry).unwrap();
            prop_assert_eq!(reader.timestamp_ns(), timestamp_ns);
            prop_assert_eq!(reader.count(), commands.len());
            for (ordinal, command) in commands.iter().enumerate() {
                prop_assert_eq!(reader.command(ordinal), Some(&command[..]));
            }
            prop_assert_eq!(reader.command(commands.len()), None);
        }

        #[test]
        fn from_pieces_equals_repeated_push(commands: Vec<Vec<u8>>, cut in 0..20_usize) {
            let (first, rest) = commands.split_at(cut.min(commands.len()));
            let ends = commands.iter().scan(0, |end, command| {
                *end += command.len() as u32;
                Some(*end)
            });
            let pieces = [first.concat().into(), rest.concat().into()];
            let builder = EntryBuilder::from_pieces(3, &pieces, &ends.collect::<Vec<_>>());
            let at = builder.bytes.as_ptr();
            let entry = builder.finish();
            prop_assert_eq!(entry.as_ptr(), at);
            prop_assert_eq!(entry, build(&commands, 3));
        }

        #[test]
        fn stripping_preserves_ordinals(commands: Vec<(Vec<u8>, bool)>) {
            let all: Vec<_> = commands.iter().map(|(command, _)| command.clone()).collect();
            let entry = build(&all, 7);
            let stripped = strip(&entry, |ordinal, _| commands[ordinal].1).unwrap();
            let needed = commands.iter().any(|(command, needed)| *needed && !command.is_empty());
            prop_assert_eq!(stripped.is_some(), needed);
            if let Some(stripped) = stripped {
                let reader = EntryReader::new(&stripped).unwrap();
                prop_assert_eq!(reader.timestamp_ns(), 7);
                for (ordinal, (command, needed)) in commands.iter().enumerate() {
                    let expected = if *needed { &command[..] } else { &[] };
                    prop_assert_eq!(reader.command(ordinal), Some(expected));
                }
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>, ordinal in 0..20_usize) {
            if let Ok(reader) = EntryReader::new(&bytes) {
                let _ = reader.command(ordinal);
            }
            let _ = strip(&bytes, |_, _| true);
        }
    }

    #[test]
    fn an_entry_is_stepped_only_if_marked() {
        let is_stepped = |builder: EntryBuilder| EntryReader::new(&builder.finish()).unwrap().is_stepped();
        assert!(!is_stepped(EntryBuilder::new(u64::MAX)));
        assert!(is_stepped(EntryBuilder::new(0).stepped(true)));
    }

    #[test]
    fn an_unknown_version_is_reported() {
        let mut entry = build(&[], 0).to_vec();
        entry[0] = 9;
        assert_eq!(EntryReader::new(&entry).unwrap_err(), InvalidEntry::Version(9));
    }
}
