//! Decodes link messages into records.

use bytes::Bytes;
use mainstem_core::{Entry, PeerInterest, PeerMessage, PeerOrigin, PeerRun, Run, Span};

use super::{
    ACCOUNT, FORWARD, INTEREST, INTEREST_COMPLETE, LEAF_URLS, NO_RESPONDERS, RUN, URLS, VERSION,
    WEBSOCKET_URLS, flag,
};

/// One decoded record from a peer.
pub(crate) enum Record<'a> {
    Message(PeerMessage<'a>),
    /// The peer's client URLs.
    Urls(Vec<String>),
    /// The peer's WebSocket client URLs.
    WebsocketUrls(Vec<String>),
    /// The addresses of the peer's leaf port.
    LeafUrls(Vec<String>),
    /// The peer has sent its full interest since opening the link.
    InterestComplete,
}

/// The reason that a peer's message could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("peer uses protocol version {0}, but this node uses {VERSION}")]
    Version(u8),
    #[error("unexpected end of data")]
    Truncated,
    #[error("integer out of range")]
    IntegerRange,
    #[error("name is not valid UTF-8")]
    InvalidUtf8,
    #[error("unknown record type {0}")]
    UnknownKind(u8),
    #[error("header length exceeds the body length")]
    HeaderLength,
    #[error("unexpected trailing bytes")]
    TrailingBytes,
}

/// Bodies of at least this size are not copied: recipients hold references into the received message.
const LARGE_BODY_BYTES: usize = 16 << 10;
/// Maximum elements preallocated for a count supplied by a peer.
const MAX_PREALLOCATED: usize = 1024;

/// Passes each record of a message to `on_record`, stopping at the first malformed one.
pub(crate) fn decode(message: &Bytes, on_record: &mut dyn FnMut(Record<'_>)) -> Result<(), Malformed> {
    let mut reader = Reader::new(message)?;
    let mut account = "";
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let record = match reader.byte()? {
            ACCOUNT => {
                account = reader.text()?;
                continue;
            }
            INTEREST => Record::Message(PeerMessage::Interest(reader.interest(account)?)),
            RUN => Record::Message(PeerMessage::Run(reader.run(account, message, &mut entries)?)),
            FORWARD => {
                let channel = reader.byte()?;
                let flags = reader.byte()?;
                let origin = reader.origin(flags)?;
                let run = reader.messages(message, &mut entries)?;
                Record::Message(PeerMessage::Forward {
                    channel,
                    account,
                    origin,
                    run,
                })
            }
            NO_RESPONDERS => Record::Message(PeerMessage::NoResponders {
                origin: reader.required_origin()?,
                subject: reader.string()?,
                reply: reader.string()?,
            }),
            URLS => Record::Urls(reader.urls()?),
            WEBSOCKET_URLS => Record::WebsocketUrls(reader.urls()?),
            LEAF_URLS => Record::LeafUrls(reader.urls()?),
            INTEREST_COMPLETE => Record::InterestComplete,
            kind => return Err(Malformed::UnknownKind(kind)),
        };
        on_record(record);
    }
    Ok(())
}

/// Reads what [`super::encode`] writes.
pub(super) struct Reader<'a> {
    input: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    /// Checks the version byte and positions the reader after it.
    pub(super) fn new(input: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Self { input, position: 0 };
        match reader.byte()? {
            VERSION => Ok(reader),
            other => Err(Malformed::Version(other)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.position >= self.input.len()
    }

    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = *self.input.get(self.position).ok_or(Malformed::Truncated)?;
        self.position += 1;
        Ok(byte)
    }

    pub(super) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Malformed::IntegerRange);
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed::IntegerRange)
    }

    fn varint_u32(&mut self) -> Result<u32, Malformed> {
        u32::try_from(self.varint()?).map_err(|_| Malformed::IntegerRange)
    }

    /// Reads a byte string and returns its position in the message.
    fn span(&mut self) -> Result<Span, Malformed> {
        let len = self.varint_u32()? as usize;
        let start = self.position;
        let end = start.checked_add(len).ok_or(Malformed::IntegerRange)?;
        if end > self.input.len() || u32::try_from(end).is_err() {
            return Err(Malformed::Truncated);
        }
        self.position = end;
        Ok(Span::new(start, len))
    }

    fn string(&mut self) -> Result<&'a [u8], Malformed> {
        let span = self.span()?;
        Ok(&self.input[span.range()])
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.string()?).map_err(|_| Malformed::InvalidUtf8)
    }

    fn optional_string(&mut self, is_present: bool) -> Result<Option<&'a [u8]>, Malformed> {
        is_present.then(|| self.string()).transpose()
    }

    fn origin(&mut self, flags: u8) -> Result<Option<PeerOrigin>, Malformed> {
        let is_present = flags & flag::ORIGIN != 0;
        is_present.then(|| self.required_origin()).transpose()
    }

    fn required_origin(&mut self) -> Result<PeerOrigin, Malformed> {
        Ok(PeerOrigin {
            worker: self.varint_u32()?,
            conn: self.varint()?,
        })
    }

    fn interest(&mut self, account: &'a str) -> Result<PeerInterest<'a>, Malformed> {
        let flags = self.byte()?;
        Ok(PeerInterest {
            account,
            filter: self.string()?,
            queue: self.optional_string(flags & flag::QUEUE != 0)?,
            count: self.varint_u32()?,
        })
    }

    fn run<'e>(
        &mut self,
        account: &'a str,
        message: &'a Bytes,
        entries: &'e mut Vec<Entry>,
    ) -> Result<PeerRun<'e>, Malformed>
    where
        'a: 'e,
    {
        let flags = self.byte()?;
        Ok(PeerRun {
            account,
            queue: self.optional_string(flags & flag::QUEUE != 0)?,
            origin: self.origin(flags)?,
            route: self.optional_string(flags & flag::ROUTE != 0)?,
            sole: flags & flag::SOLE_RECIPIENT != 0,
            tapped: flags & flag::TAPPED != 0,
            is_returned: flags & flag::RETURNED != 0,
            is_last_offer: flags & flag::LAST_OFFER != 0,
            declined_peers: match flags & flag::DECLINED_PEERS {
                0 => 0,
                _ => u16::try_from(self.varint()?).map_err(|_| Malformed::IntegerRange)?,
            },
            run: self.messages(message, entries)?,
        })
    }

    fn messages<'e>(&mut self, message: &'a Bytes, entries: &'e mut Vec<Entry>) -> Result<Run<'e>, Malformed>
    where
        'a: 'e,
    {
        let subject = self.string()?;
        let count = self.varint_u32()? as usize;
        entries.clear();
        entries.reserve(count.min(MAX_PREALLOCATED));
        for _ in 0..count {
            let reply = self.span()?;
            let header_len = self.varint_u32()?;
            let body = self.span()?;
            if header_len as usize > body.len() {
                return Err(Malformed::HeaderLength);
            }
            entries.push(Entry {
                reply,
                body,
                header_len,
            });
        }
        let is_large = entries.iter().any(|entry| entry.body.len() >= LARGE_BODY_BYTES);
        Ok(Run {
            subject,
            buffer: message,
            reply_buffer: message,
            entries,
            shared: is_large.then_some(message),
        })
    }

    fn urls(&mut self) -> Result<Vec<String>, Malformed> {
        let count = self.varint_u32()? as usize;
        let mut urls = Vec::with_capacity(count.min(MAX_PREALLOCATED));
        for _ in 0..count {
            urls.push(self.text()?.to_owned());
        }
        Ok(urls)
    }
}
