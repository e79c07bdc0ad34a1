//! Topology requests between nodes, and their encoding.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};

use crate::row::text;

/// First byte of each request, which distinguishes it from those of other services.
const MARK: u8 = mainstem_streams::Service::Topology as u8;
const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Completes once the receiving node has applied the row at `seq` or has lost its lease.
    Routes { seq: u64 },
    /// Returns the stream's position and grants `node` a lease.
    Confirm { node: u64 },
    /// Returns the remaining milliseconds of `node`'s lease.
    Left { node: u64 },
    /// Reads a page of rows starting at `from`.
    Read { from: u64 },
}

impl Question {
    pub(crate) fn encode(self, account: &str) -> Bytes {
        let (kind, number) = match self {
            Self::Routes { seq } => (0, seq),
            Self::Confirm { node } => (1, node),
            Self::Left { node } => (2, node),
            Self::Read { from } => (3, from),
        };
        let mut out = vec![MARK, VERSION, kind];
        out.put_bytes(account.as_bytes());
        out.put_varint(number);
        out.into()
    }

    pub(crate) fn decode(question: &[u8]) -> Result<(&str, Self), Truncated> {
        let mut reader = Reader::new(question);
        let (MARK, VERSION, kind) = (reader.u8()?, reader.u8()?, reader.u8()?) else {
            return Err(Truncated);
        };
        let (account, number) = (text(&mut reader)?, reader.varint()?);
        let question = match kind {
            0 => Self::Routes { seq: number },
            1 => Self::Confirm { node: number },
            2 => Self::Left { node: number },
            3 => Self::Read { from: number },
            _ => return Err(Truncated),
        };
        Ok((account, question))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_come_back() {
        let questions = [
            Question::Routes { seq: u64::MAX },
            Question::Confirm { node: 3 },
            Question::Left { node: 0 },
            Question::Read { from: 300 },
        ];
        for question in questions {
            let bytes = question.encode("A");
            assert_eq!(bytes[0], b'T');
            assert_eq!(Question::decode(&bytes), Ok(("A", question)));
            assert!(Question::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
