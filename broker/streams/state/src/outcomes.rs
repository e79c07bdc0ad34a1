//! The encoding of outcomes, in responses to other nodes and in receipts.

use mainstem_record::{Reader, Truncated, Writer};

use crate::command::{InvalidCommand, Outcome};
use crate::error::Error;

pub fn encode(outcomes: &[Outcome], out: &mut Vec<u8>) {
    out.put_varint(outcomes.len() as u64);
    for outcome in outcomes {
        let (kind, number) = match outcome {
            Outcome::Stored { seq } => (0, *seq),
            Outcome::Duplicate { seq } => (1, *seq),
            Outcome::Done { removed } => (2, *removed),
            Outcome::Partial { removed } => (3, *removed),
            Outcome::RollingUp { seq } => (10, *seq),
            // It belongs to no command, so no peer waits for it.
            Outcome::Entry(_) => (2, 0),
            Outcome::Counted { seq, total } => {
                out.put_u8(9);
                out.put_varint(*seq);
                out.put_bytes(total.as_bytes());
                continue;
            }
            Outcome::Receipt(receipt) => {
                out.put_u8(11);
                out.put_bytes(receipt);
                continue;
            }
            Outcome::Refused(error) => {
                out.put_u8(4);
                put_error(out, error);
                continue;
            }
        };
        out.put_u8(kind);
        out.put_varint(number);
    }
}

pub fn decode(bytes: &mut Reader<'_>) -> Result<Vec<Outcome>, InvalidCommand> {
    let count = bytes.varint()?;
    let one = |bytes: &mut Reader<'_>| {
        Ok(match bytes.u8()? {
            0 => Outcome::Stored { seq: bytes.varint()? },
            1 => Outcome::Duplicate { seq: bytes.varint()? },
            2 => Outcome::Done {
                removed: bytes.varint()?,
            },
            3 => Outcome::Partial {
                removed: bytes.varint()?,
            },
            4 => Outcome::Refused(get_error(bytes)?),
            10 => Outcome::RollingUp { seq: bytes.varint()? },
            9 => Outcome::Counted {
                seq: bytes.varint()?,
                total: String::from_utf8_lossy(bytes.bytes()?).into(),
            },
            11 => Outcome::Receipt(bytes.bytes()?.into()),
            other => return Err(InvalidCommand::Kind(other)),
        })
    };
    (0..count).map(|_| one(bytes)).collect()
}

pub fn put_error(out: &mut Vec<u8>, error: &Error) {
    // Serializing an enum of numbers and strings cannot fail.
    let json = serde_json::to_vec(error).unwrap_or_default();
    out.put_bytes(&json);
}

/// Decodes an error. An unknown one from a newer node becomes `NotAvailable`.
pub fn get_error(bytes: &mut Reader<'_>) -> Result<Error, Truncated> {
    let json = bytes.bytes()?;
    Ok(serde_json::from_slice(json).unwrap_or(Error::NotAvailable))
}
