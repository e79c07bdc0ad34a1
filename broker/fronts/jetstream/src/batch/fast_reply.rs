//! The reply subject of a fast batch: `PREFIX.ID.FLOW.GAP.SEQUENCE.OPERATION.$FI`.

use super::parse_number;

const DEFAULT_FLOW: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Append,
    Commit,
    /// Commits without storing this message.
    End,
    /// Requests an acknowledgement. Carries the sequence of the last message sent.
    Ping,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FastBatchReply<'a> {
    pub(super) id: &'a [u8],
    /// The largest number of messages per acknowledgement that the client accepts.
    pub(super) max_ack_interval: u64,
    pub(super) allows_gaps: bool,
    pub(super) seq: u64,
    pub(super) operation: Operation,
}

impl<'a> FastBatchReply<'a> {
    pub(super) fn parse(reply: &'a [u8]) -> Option<Self> {
        let mut tokens = reply.rsplit(|byte| *byte == b'.').skip(1);
        let operation = parse_number(tokens.next()?)?;
        let seq = parse_number(tokens.next()?)?;
        let operation = match (operation, seq) {
            (_, 0 | u64::MAX) => return None,
            (0, 1) | (1, 2..) => Operation::Append,
            (2, _) => Operation::Commit,
            (3, 2..) => Operation::End,
            (4, _) => Operation::Ping,
            _ => return None,
        };
        let allows_gaps = match tokens.next()? {
            b"ok" => true,
            b"fail" => false,
            _ => return None,
        };
        let flow = parse_number(tokens.next()?)
            .filter(|flow| *flow > 0)
            .unwrap_or(DEFAULT_FLOW);
        let id = tokens.next()?;
        let _prefix = tokens.next()?;
        Some(Self {
            id,
            max_ack_interval: flow,
            allows_gaps,
            seq,
            operation,
        })
    }
}
