//! The commands of tiered storage, and the description of an object. Format 7.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use mainstem_record::{Reader, Writer};

use super::InvalidCommand;
use super::moving::{get_ranges, put_ranges};

/// Identifies an object. It displays as the object's key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The random ID of the stream's directory in the bucket.
    pub tier: u64,
    /// The sequence that follows the previous object.
    pub first_seq: u64,
    /// Random for each upload, so that a late PUT never replaces another object.
    pub nonce: u64,
}

/// A part of an object that is downloaded as a whole. It covers the sequences after the previous block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockInfo {
    pub last_seq: u64,
    /// The timestamp of the block's last message.
    pub last_ns: u64,
    pub len: u32,
}

/// What the replicas know of an object. That is enough to count and locate its messages without the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierObject {
    pub name: ObjectName,
    /// The timestamp of the first message.
    pub first_ns: u64,
    /// The accounted size of the messages.
    pub bytes: u64,
    /// The subject of all messages, if they share one.
    pub subject: Option<Bytes>,
    pub blocks: Vec<BlockInfo>,
    /// The ascending inclusive ranges of sequences that have no message, such as transaction markers. None are adjacent.
    pub gaps: Vec<(u64, u64)>,
}

/// An object that no reader needs, and that is deleted after a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetiredObject {
    pub name: ObjectName,
    pub retired_ns: u64,
}

/// A change to a stream's tier, which its leader proposes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierStep {
    /// Announces an upload, so that its object is deleted unless it is committed. Abandons any earlier one.
    Begin { name: ObjectName, last_seq: u64 },
    /// Adds the object of the announced upload. Refused unless it has exactly the stream's next messages.
    Commit(TierObject),
    /// Removes the local copies of the uploaded messages below `below_seq`.
    Evict { below_seq: u64 },
    /// Retires an unfinished upload, and the objects without a retained message.
    Retire,
    /// Forgets retired objects that have been deleted.
    Deleted(Vec<RetiredObject>),
    /// Retires a damaged object and all later ones, so that their messages are uploaded again. Refused unless all those
    /// messages are still local. Format 8.
    Withdraw(ObjectName),
}

const BEGIN: u8 = 1;
const COMMIT: u8 = 2;
const EVICT: u8 = 3;
const RETIRE: u8 = 4;
const DELETED: u8 = 5;
const WITHDRAW: u8 = 6;

impl ObjectName {
    pub fn directory(tier: u64) -> String {
        format!("{tier:016x}")
    }

    /// Returns the name that displays as exactly this key, if there is one.
    pub fn from_key(key: &str) -> Option<Self> {
        let (tier, rest) = key.split_once('/')?;
        let (first_seq, nonce) = rest.split_once('-')?;
        let name = Self {
            tier: u64::from_str_radix(tier, 16).ok()?,
            first_seq: first_seq.parse().ok()?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        };
        (name.to_string() == key).then_some(name)
    }

    /// The key without the nonce. It sorts just before the key.
    pub fn stem(&self) -> String {
        format!("{}/{:020}", Self::directory(self.tier), self.first_seq)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.tier);
        out.put_varint(self.first_seq);
        out.put_u64(self.nonce);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            tier: reader.u64()?,
            first_seq: reader.varint()?,
            nonce: reader.u64()?,
        })
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:016x}", self.stem(), self.nonce)
    }
}

impl TierObject {
    pub fn last_seq(&self) -> u64 {
        self.blocks
            .last()
            .map_or(self.name.first_seq.saturating_sub(1), |block| block.last_seq)
    }

    /// The sequence of the last message. It precedes [`last_seq`](Self::last_seq) if the object ends with a gap.
    pub fn last_message_seq(&self) -> u64 {
        let last_seq = self.last_seq();
        self.gap_at(last_seq).map_or(last_seq, |gap| gap.start() - 1)
    }

    pub fn last_ns(&self) -> u64 {
        self.blocks.last().map_or(0, |block| block.last_ns)
    }

    /// The object's size in the bucket.
    pub fn size(&self) -> u64 {
        self.blocks.iter().map(|block| u64::from(block.len)).sum()
    }

    pub fn msgs(&self) -> u64 {
        self.count_below(u64::MAX)
    }

    /// The number of messages with a sequence below `seq`.
    pub fn count_below(&self, seq: u64) -> u64 {
        let end = seq.min(self.last_seq() + 1);
        let gaps = self.gaps.iter().take_while(|(first, _)| *first < end);
        let missing: u64 = gaps.map(|(first, last)| end.min(last + 1) - first).sum();
        end.saturating_sub(self.name.first_seq + missing)
    }

    /// The range of missing sequences that contains `seq`.
    pub fn gap_at(&self, seq: u64) -> Option<RangeInclusive<u64>> {
        let (first, last) = *self
            .gaps
            .get(self.gaps.partition_point(|(_, last)| *last < seq))?;
        (first <= seq).then_some(first..=last)
    }

    /// The first message at or after `seq`.
    pub fn next_message(&self, seq: u64) -> Option<u64> {
        let seq = seq.max(self.name.first_seq);
        let seq = self.gap_at(seq).map_or(seq, |gap| gap.end() + 1);
        (seq <= self.last_seq()).then_some(seq)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.name.encode(out);
        out.put_varint(self.first_ns);
        out.put_varint(self.bytes);
        out.put_bytes(self.subject.as_deref().unwrap_or_default());
        out.put_varint(self.blocks.len() as u64);
        let mut previous_seq = self.name.first_seq;
        let mut previous_ns = self.first_ns;
        for block in &self.blocks {
            out.put_varint(block.last_seq.wrapping_sub(previous_seq));
            out.put_varint(block.last_ns.wrapping_sub(previous_ns));
            out.put_varint(block.len.into());
            previous_seq = block.last_seq;
            previous_ns = block.last_ns;
        }
        put_ranges(out, &self.gaps);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        let name = ObjectName::decode(reader)?;
        let first_ns = reader.varint()?;
        let bytes = reader.varint()?;
        let subject = reader.bytes()?;
        let mut blocks = Vec::new();
        let mut last_seq = name.first_seq;
        let mut last_ns = first_ns;
        for _ in 0..reader.varint()? {
            last_seq = last_seq.wrapping_add(reader.varint()?);
            last_ns = last_ns.wrapping_add(reader.varint()?);
            let len = u32::try_from(reader.varint()?).map_err(|_| InvalidCommand::Value)?;
            blocks.push(BlockInfo {
                last_seq,
                last_ns,
                len,
            });
        }
        Ok(Self {
            name,
            first_ns,
            bytes,
            subject: (!subject.is_empty()).then(|| Bytes::copy_from_slice(subject)),
            blocks,
            gaps: get_ranges(reader)?,
        })
    }
}

impl RetiredObject {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.name.encode(out);
        out.put_varint(self.retired_ns);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            name: ObjectName::decode(reader)?,
            retired_ns: reader.varint()?,
        })
    }
}

impl TierStep {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin { name, last_seq } => {
                out.put_u8(BEGIN);
                name.encode(out);
                out.put_varint(*last_seq);
            }
            Self::Commit(object) => {
                out.put_u8(COMMIT);
                object.encode(out);
            }
            Self::Evict { below_seq } => {
                out.put_u8(EVICT);
                out.put_varint(*below_seq);
            }
            Self::Retire => out.put_u8(RETIRE),
            Self::Deleted(objects) => {
                out.put_u8(DELETED);
                out.put_varint(objects.len() as u64);
                objects.iter().for_each(|object| object.encode(out));
            }
            Self::Withdraw(name) => {
                out.put_u8(WITHDRAW);
                name.encode(out);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(match reader.u8()? {
            BEGIN => Self::Begin {
                name: ObjectName::decode(reader)?,
                last_seq: reader.varint()?,
            },
            COMMIT => Self::Commit(TierObject::decode(reader)?),
            EVICT => Self::Evict {
                below_seq: reader.varint()?,
            },
            RETIRE => Self::Retire,
            DELETED => {
                let objects = (0..reader.varint()?).map(|_| RetiredObject::decode(reader));
                Self::Deleted(objects.collect::<Result<_, _>>()?)
            }
            WITHDRAW => Self::Withdraw(ObjectName::decode(reader)?),
            other => return Err(InvalidCommand::Kind(other)),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn steps_round_trip(numbers: [u64; 5], subject in "[a-z]{0,3}", blocks: Vec<(u64, u64, u32)>, gaps: Vec<(u64, u64)>) {
            let [tier, first_seq, nonce, first_ns, bytes] = numbers;
            let name = ObjectName { tier, first_seq, nonce };
            let object = TierObject {
                name, first_ns, bytes, gaps,
                subject: (!subject.is_empty()).then(|| subject.into()),
                blocks: blocks.into_iter().map(|(last_seq, last_ns, len)| BlockInfo { last_seq, last_ns, len }).collect(),
            };
            for step in [
                TierStep::Begin { name, last_seq: bytes },
                TierStep::Commit(object),
                TierStep::Evict { below_seq: bytes },
                TierStep::Retire,
                TierStep::Withdraw(name),
                TierStep::Deleted(vec![RetiredObject { name, retired_ns: first_ns }]),
            ] {
                let mut out = Vec::new();
                step.encode(&mut out);
                prop_assert_eq!(TierStep::decode(&mut Reader::new(&out)), Ok(step));
            }
        }
    }

    #[test]
    fn only_the_exact_key_of_an_object_is_a_name() {
        let name = ObjectName {
            tier: 0xab,
            first_seq: 10,
            nonce: 2,
        };
        let key = name.to_string();
        assert_eq!(ObjectName::from_key(&key), Some(name));
        for other in [
            key.to_uppercase(),
            format!("{key}.bak"),
            name.stem(),
            "ab/10-2".to_owned(),
        ] {
            assert_eq!(ObjectName::from_key(&other), None, "{other}");
        }
    }

    #[test]
    fn gaps_are_neither_counted_nor_found() {
        let object = TierObject {
            name: ObjectName {
                tier: 1,
                first_seq: 10,
                nonce: 2,
            },
            blocks: vec![BlockInfo {
                last_seq: 20,
                last_ns: 0,
                len: 1,
            }],
            gaps: vec![(10, 11), (15, 15), (19, 20)],
            ..TierObject::default()
        };
        assert_eq!(
            [0, 11, 13, 16, 17, 20, 99].map(|seq| object.count_below(seq)),
            [0, 0, 1, 3, 4, 6, 6]
        );
        assert_eq!(
            [0, 14, 15, 19].map(|seq| object.next_message(seq)),
            [Some(12), Some(14), Some(16), None]
        );
        assert_eq!(
            object.name.to_string(),
            "0000000000000001/00000000000000000010-0000000000000002"
        );
    }
}
