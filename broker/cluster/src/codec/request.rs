//! A link's control requests and their responses.

use bytes::Bytes;

use super::VERSION;
use super::decode::{Malformed, Reader};
use super::encode::put_varint;

/// A control request to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Opens the sender's link. Its full interest follows, and replaces what the receiver knew.
    Open {
        /// The sender's name.
        name: String,
        /// The sender does not know the receiver's interest, so the receiver should check its own link with a fence.
        needs_interest: bool,
    },
    /// Requests a response once all `count` messages sent since the link opened have been handled.
    Fence { count: u64 },
}

/// The response to a control request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Accepted,
    /// The receiver is missing messages, so the link must be reopened.
    Resync,
    /// The receiver cannot decode the sender's messages.
    Refused,
    /// The receiver cannot reach the sender, so it has no use for its interest yet. The sender should retry.
    NotReady,
}

const OPEN: u8 = 1;
const FENCE: u8 = 2;

impl Request {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        match self {
            Self::Open { name, needs_interest } => {
                bytes.push(OPEN);
                bytes.push(u8::from(*needs_interest));
                put_varint(&mut bytes, name.len() as u64);
                bytes.extend_from_slice(name.as_bytes());
            }
            Self::Fence { count } => {
                bytes.push(FENCE);
                put_varint(&mut bytes, *count);
            }
        }
        Bytes::from(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes)?;
        let request = match reader.byte()? {
            OPEN => Self::Open {
                needs_interest: reader.byte()? != 0,
                name: reader.text()?.to_owned(),
            },
            FENCE => Self::Fence {
                count: reader.varint()?,
            },
            kind => return Err(Malformed::UnknownKind(kind)),
        };
        if reader.is_empty() {
            Ok(request)
        } else {
            Err(Malformed::TrailingBytes)
        }
    }
}

impl Status {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Accepted => &[VERSION, 0],
            Self::Resync => &[VERSION, 1],
            Self::Refused => &[VERSION, 2],
            Self::NotReady => &[VERSION, 3],
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes)?;
        match reader.byte()? {
            0 => Ok(Self::Accepted),
            1 => Ok(Self::Resync),
            2 => Ok(Self::Refused),
            3 => Ok(Self::NotReady),
            kind => Err(Malformed::UnknownKind(kind)),
        }
    }
}
