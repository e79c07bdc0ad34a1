//! A link's control requests and their responses.

use bytes::Bytes;

use super::decode::{Malformed, Reader};
use super::encode::put_number;
use super::{VERSION, WEBSOCKET_URLS};

/// A control request to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Opens the sender's link. Its full interest follows, and replaces what the receiver knew.
    Open {
        /// The sender's name.
        name: String,
        /// The sender does not know the receiver's interest, so the receiver should check its own link with a fence.
        asks: bool,
    },
    /// Requests a response once all `count` messages sent since the link opened have been handled.
    Fence { count: u64 },
}

/// The response to a control request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Good,
    /// The receiver is missing messages, so the link must be reopened.
    Again,
    /// The receiver cannot decode the sender's messages.
    Refused,
    /// The receiver cannot reach the sender, so it has no use for its interest yet. The sender should retry.
    Unready,
}

/// Encodes [`Status::Accepted`] for [`Request::Open`], with an extra byte that announces support for WebSocket URLs. Older nodes
/// omit the byte and reject unknown records.
pub(crate) fn opened() -> Bytes {
    Bytes::from_static(&[VERSION, 0, WEBSOCKET_URLS])
}

/// Whether a peer's response to [`Request::Open`] announces support for WebSocket URLs.
pub(crate) fn takes_websocket_urls(answer: &[u8]) -> bool {
    answer.get(2).is_some_and(|newest| *newest >= WEBSOCKET_URLS)
}

const OPEN: u8 = 1;
const FENCE: u8 = 2;

impl Request {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        match self {
            Self::Open { name, asks } => {
                bytes.push(OPEN);
                bytes.push(u8::from(*asks));
                put_number(&mut bytes, name.len() as u64);
                bytes.extend_from_slice(name.as_bytes());
            }
            Self::Fence { count } => {
                bytes.push(FENCE);
                put_number(&mut bytes, *count);
            }
        }
        Bytes::from(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes)?;
        let request = match reader.byte()? {
            OPEN => Self::Open {
                asks: reader.byte()? != 0,
                name: reader.text()?.to_owned(),
            },
            FENCE => Self::Fence {
                count: reader.number()?,
            },
            kind => return Err(Malformed::Kind(kind)),
        };
        match reader.is_empty() {
            true => Ok(request),
            false => Err(Malformed::More),
        }
    }
}

impl Status {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Good => &[VERSION, 0],
            Self::Again => &[VERSION, 1],
            Self::Refused => &[VERSION, 2],
            Self::Unready => &[VERSION, 3],
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes)?;
        match reader.byte()? {
            0 => Ok(Self::Good),
            1 => Ok(Self::Again),
            2 => Ok(Self::Refused),
            3 => Ok(Self::Unready),
            kind => Err(Malformed::Kind(kind)),
        }
    }
}
