//! Topology requests between nodes, and their encoding.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};

use crate::row::read_str;

/// First byte of each request, which distinguishes it from those of other services.
const SERVICE_TAG: u8 = mainstem_streams::Service::Topology as u8;
const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopologyRequest {
    /// Completes once the receiving node has applied the row at `seq` or has lost its lease.
    WaitApplied { seq: u64 },
    /// Returns the stream's position and grants `node` a lease.
    RenewLease { node: u64 },
    /// Returns the remaining milliseconds of `node`'s lease.
    LeaseRemaining { node: u64 },
    /// Reads a page of rows starting at `from`.
    Read { from: u64 },
}

impl TopologyRequest {
    pub(crate) fn encode(self, account: &str) -> Bytes {
        let (kind, number) = match self {
            Self::WaitApplied { seq } => (0, seq),
            Self::RenewLease { node } => (1, node),
            Self::LeaseRemaining { node } => (2, node),
            Self::Read { from } => (3, from),
        };
        let mut out = vec![SERVICE_TAG, VERSION, kind];
        out.put_bytes(account.as_bytes());
        out.put_varint(number);
        out.into()
    }

    pub(crate) fn decode(request: &[u8]) -> Result<(&str, Self), Truncated> {
        let mut reader = Reader::new(request);
        let (SERVICE_TAG, VERSION, kind) = (reader.u8()?, reader.u8()?, reader.u8()?) else {
            return Err(Truncated);
        };
        let account = read_str(&mut reader)?;
        let number = reader.varint()?;
        let request = match kind {
            0 => Self::WaitApplied { seq: number },
            1 => Self::RenewLease { node: number },
            2 => Self::LeaseRemaining { node: number },
            3 => Self::Read { from: number },
            _ => return Err(Truncated),
        };
        Ok((account, request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip() {
        let requests = [
            TopologyRequest::WaitApplied { seq: u64::MAX },
            TopologyRequest::RenewLease { node: 3 },
            TopologyRequest::LeaseRemaining { node: 0 },
            TopologyRequest::Read { from: 300 },
        ];
        for request in requests {
            let bytes = request.encode("A");
            assert_eq!(bytes[0], b'T');
            assert_eq!(TopologyRequest::decode(&bytes), Ok(("A", request)));
            assert!(TopologyRequest::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
