//! The command that corrects a Raft group's replicated time after a node's clock was wrong.

use mainstem_record::{Reader, Writer as _};

use super::InvalidCommand;

/// A correction of a Raft group's replicated time. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeChange {
    /// Sets the time back. Messages with later timestamps count as stored now.
    Rewind { to_ns: u64 },
    /// Sets the time forward. Messages with timestamps in the half-open range `late_ns` were stamped by a clock that was behind,
    /// and count as stored now.
    Advance { to_ns: u64, late_ns: (u64, u64) },
    /// Records an unconfirmed step of the leader's clock, so that any later leader can correct the timestamps. `None` withdraws it.
    UnconfirmedStep(Option<UnconfirmedStep>),
}

/// A forward step of the leader's system clock that is not accepted yet. The leader issues the timestamps in the half-open range
/// `late_ns` while its system clock is `step_ns` ahead of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnconfirmedStep {
    pub late_ns: (u64, u64),
    pub step_ns: u64,
}

const REWIND: u8 = 0;
const ADVANCE: u8 = 1;
const UNCONFIRMED_STEP: u8 = 2;
const NO_UNCONFIRMED_STEP: u8 = 3;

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
            Self::UnconfirmedStep(Some(step)) => {
                out.put_u8(UNCONFIRMED_STEP);
                out.put_varint(step.late_ns.0);
                out.put_varint(step.late_ns.1);
                out.put_varint(step.step_ns);
            }
            Self::UnconfirmedStep(None) => out.put_u8(NO_UNCONFIRMED_STEP),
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
            UNCONFIRMED_STEP => Ok(Self::UnconfirmedStep(Some(UnconfirmedStep {
                late_ns: (reader.varint()?, reader.varint()?),
                step_ns: reader.varint()?,
            }))),
            NO_UNCONFIRMED_STEP => Ok(Self::UnconfirmedStep(None)),
            _ => Err(InvalidCommand::Value),
        }
    }
}
