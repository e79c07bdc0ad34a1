//! The rows that store a stream's unfinished removals, one row per removal. Added in format 6.

use mainstem_record::{Reader, Writer};

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix, with_number};
use crate::command::{ConsumerId, StreamId};

/// What remains of a removal that is too large for one log entry. Ranges of sequences are inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Enforces `max_msgs` and `max_bytes`.
    Limits,
    /// Enforces `max_msgs_per_subject`, in subject order starting at `from`.
    SubjectLimits {
        from: Box<[u8]>,
    },
    Purge(Purge),
    /// Removes the messages of an interest stream that no consumer needs.
    Unwanted {
        from: u64,
        to: u64,
    },
    /// Removes the acknowledged work-queue messages that were retained only for `hold`, a deleted consumer with these filters.
    Released {
        hold: ConsumerId,
        from: u64,
        to: u64,
        filters: Vec<Box<[u8]>>,
    },
    /// Removes the messages that a subject rollup replaces. A subject has at most one such job: a later rollup
    /// covers an earlier one.
    Rollup(Purge),
}

/// Removes the matching messages below `below_seq`, except the newest `keep` of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Purge {
    pub(crate) filter: Box<[u8]>,
    pub(crate) below_seq: u64,
    pub(crate) keep: u64,
    /// The subject at which the purge's next step resumes.
    pub(crate) from: Box<[u8]>,
}

// Jobs run in the order of these tags, which is the order in which a stream update takes effect.
const LIMITS: u8 = 1;
const SUBJECT_LIMITS: u8 = 2;
const PURGE: u8 = 3;
const UNWANTED: u8 = 4;
const RELEASED: u8 = 5;
const ROLLUP: u8 = 6;

pub(crate) fn rollup_key(group: u32, stream: StreamId, subject: &[u8]) -> Vec<u8> {
    [&stream_prefix(group, Kind::Job, stream)[..], &[ROLLUP], subject].concat()
}

impl Job {
    fn tag(&self) -> u8 {
        match self {
            Self::Limits => LIMITS,
            Self::SubjectLimits { .. } => SUBJECT_LIMITS,
            Self::Purge(_) => PURGE,
            Self::Unwanted { .. } => UNWANTED,
            Self::Released { .. } => RELEASED,
            Self::Rollup(_) => ROLLUP,
        }
    }

    /// Returns the job's row key. Jobs that can be merged have the same key.
    pub(crate) fn key(&self, group: u32, stream: StreamId) -> Vec<u8> {
        let mut key = stream_prefix(group, Kind::Job, stream);
        key.push(self.tag());
        match self {
            Self::Purge(purge) => {
                let mut key = with_number(with_number(key, purge.below_seq), purge.keep);
                key.extend_from_slice(&purge.filter);
                key
            }
            Self::Released { hold, .. } => with_number(key, hold.0),
            Self::Rollup(purge) => rollup_key(group, stream, &purge.filter),
            Self::Limits | Self::SubjectLimits { .. } | Self::Unwanted { .. } => key,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_u8(self.tag());
        match self {
            Self::Limits => {}
            Self::SubjectLimits { from } => out.put_bytes(from),
            Self::Purge(purge) | Self::Rollup(purge) => {
                out.put_bytes(&purge.filter);
                out.put_varint(purge.below_seq);
                out.put_varint(purge.keep);
                out.put_bytes(&purge.from);
            }
            Self::Unwanted { from, to } => {
                out.put_varint(*from);
                out.put_varint(*to);
            }
            Self::Released {
                hold,
                from,
                to,
                filters,
            } => {
                for number in [hold.0, *from, *to, filters.len() as u64] {
                    out.put_varint(number);
                }
                for filter in filters {
                    out.put_bytes(filter);
                }
            }
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(match reader.u8()? {
            LIMITS => Self::Limits,
            SUBJECT_LIMITS => Self::SubjectLimits {
                from: read_bytes(reader)?,
            },
            PURGE => Self::Purge(read_purge(reader)?),
            UNWANTED => Self::Unwanted {
                from: reader.varint()?,
                to: reader.varint()?,
            },
            RELEASED => Self::Released {
                hold: ConsumerId(reader.varint()?),
                from: reader.varint()?,
                to: reader.varint()?,
                filters: {
                    let count = reader.varint()?;
                    (0..count).map(|_| read_bytes(reader)).collect::<Result<_, _>>()?
                },
            },
            ROLLUP => Self::Rollup(read_purge(reader)?),
            _ => return Err(InvalidRow::Value),
        })
    }
}

fn read_purge(reader: &mut Reader<'_>) -> Result<Purge, InvalidRow> {
    Ok(Purge {
        filter: read_bytes(reader)?,
        below_seq: reader.varint()?,
        keep: reader.varint()?,
        from: read_bytes(reader)?,
    })
}

fn read_bytes(reader: &mut Reader<'_>) -> Result<Box<[u8]>, InvalidRow> {
    Ok(reader.bytes()?.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trips(numbers: [u64; 3], one: Box<[u8]>, other: Box<[u8]>) {
            let [hold, from, to] = numbers;
            let purge = Purge { filter: one.clone(), below_seq: from, keep: to, from: other.clone() };
            let jobs = [
                Job::Limits,
                Job::SubjectLimits { from: one.clone() },
                Job::Purge(purge.clone()),
                Job::Unwanted { from, to },
                Job::Released { hold: ConsumerId(hold), from, to, filters: vec![one, other] },
                Job::Rollup(purge),
            ];
            prop_assert!(jobs.is_sorted_by_key(|job| job.key(1, StreamId(2))));
            for job in jobs {
                prop_assert_eq!(Job::decode(&job.encode()), Ok(job));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(tag in 0..8_u8, bytes: Vec<u8>) {
            let _ = Job::decode(&[&[1, tag][..], &bytes].concat());
        }
    }
}
