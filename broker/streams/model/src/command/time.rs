//! The command that corrects a group's time after a clock was wrong.

use mainstem_record::{Reader, Writer as _};

use super::InvalidCommand;

/// A correction of a group's time. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeChange {
    /// Sets the time back. Messages with later timestamps count as stored now.
    Rewind { to_ns: u64 },
    /// Sets the time forward. Messages with timestamps in the half-open range `late_ns` were stamped by a clock that was behind,
    /// and count as stored now.
    Advance { to_ns: u64, late_ns: (u64, u64) },
    /// Records the leader's doubt, so that any later leader can correct the timestamps. `None` withdraws it.
    Doubt(Option<Doubt>),
}

/// The leader issues the timestamps in the half-open range `late_ns` while its system clock is `step_ns` ahead of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub late_ns: (u64, u64),
    pub step_ns: u64,
}

const REWIND: u8 = 0;
const ADVANCE: u8 = 1;
const DOUBT: u8 = 2;
const NO_DOUBT: u8 = 3;

impl TimeChange {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Rewind { to_ns } => {
                out.put_u8(REWIND);
                out.put_varint(to_ns);
            }
            Self::Advance { to_ns, late_ns } => {
                out.put_u8(ADVANCE);
                out.put_varint(to_ns);
                out.put_varint(late_ns.0);
                out.put_varint(late_ns.1);
            }
            Self::Doubt(Some(doubt)) => {
                out.put_u8(DOUBT);
                out.put_varint(doubt.late_ns.0);
                out.put_varint(doubt.late_ns.1);
                out.put_varint(doubt.step_ns);
            }
            Self::Doubt(None) => out.put_u8(NO_DOUBT),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        match reader.u8()? {
            REWIND => Ok(Self::Rewind {
                to_ns: reader.varint()?,
            }),
            ADVANCE => Ok(Self::Advance {
                to_ns: reader.varint()?,
                late_ns: (reader.varint()?, reader.varint()?),
            }),
            DOUBT => Ok(Self::Doubt(Some(Doubt {
                late_ns: (reader.varint()?, reader.varint()?),
                step_ns: reader.varint()?,
            }))),
            NO_DOUBT => Ok(Self::Doubt(None)),
            _ => Err(InvalidCommand::Value),
        }
    }
}
