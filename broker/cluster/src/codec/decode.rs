//! Decodes link messages into records.

use bytes::Bytes;
use mainstem_core::{Entry, PeerMessage, PeerOrigin, PeerRun, Run, Span, Wanted};

use super::{ACCOUNT, FORWARD, NOBODY, RUN, URLS, VERSION, WANTED, WEBSOCKET_URLS, WHOLE, flag};

/// One decoded record from a peer.
pub(crate) enum Record<'a> {
    Message(PeerMessage<'a>),
    /// The peer's client URLs.
    Urls(Vec<String>),
    /// The peer's WebSocket client URLs.
    WebsocketUrls(Vec<String>),
    /// The peer has sent its full interest since opening the link.
    Whole,
}

/// The reason that a peer's message could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("peer uses protocol version {0}, but this node uses {VERSION}")]
    Version(u8),
    #[error("unexpected end of data")]
    Cut,
    #[error("integer out of range")]
    Number,
    #[error("name is not valid UTF-8")]
    Text,
    #[error("unknown record type {0}")]
    Kind(u8),
    #[error("header length exceeds the body length")]
    Headers,
    #[error("unexpected trailing bytes")]
    More,
}

/// Bodies of at least this size are not copied: recipients hold references into the received message.
const LARGE_BODY_BYTES: usize = 16 << 10;
/// Maximum elements preallocated for a count supplied by a peer.
const MAX_ROOM: usize = 1024;

/// Passes each record of a message to `on_record`, stopping at the first malformed one.
pub(crate) fn decode(message: &Bytes, take: &mut dyn FnMut(Record<'_>)) -> Result<(), Malformed> {
    let mut reader = Reader::new(message)?;
    let mut account = "";
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let record = match reader.byte()? {
            ACCOUNT => {
                account = reader.text()?;
                continue;
            }
            WANTED => Record::Message(PeerMessage::Wanted(reader.wanted(account)?)),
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
            NOBODY => Record::Message(PeerMessage::Nobody {
                origin: reader.some_origin()?,
                subject: reader.string()?,
                reply: reader.string()?,
            }),
            URLS => Record::Urls(reader.urls()?),
            WEBSOCKET_URLS => Record::WebsocketUrls(reader.urls()?),
            WHOLE => Record::Whole,
            kind => return Err(Malformed::Kind(kind)),
        };
        take(record);
    }
    Ok(())
}

/// Reads what [`super::encode`] writes.
pub(super) struct Reader<'a> {
    whole: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Checks the version byte and positions the reader after it.
    pub(super) fn new(whole: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Self { whole, at: 0 };
        match reader.byte()? {
            VERSION => Ok(reader),
            other => Err(Malformed::Version(other)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.at >= self.whole.len()
    }

    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = *self.whole.get(self.at).ok_or(Malformed::Cut)?;
        self.at += 1;
        Ok(byte)
    }

    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Malformed::Number);
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed::Number)
    }

    fn small_number(&mut self) -> Result<u32, Malformed> {
        u32::try_from(self.number()?).map_err(|_| Malformed::Number)
    }

    /// Reads a byte string and returns its position in the message.
    fn span(&mut self) -> Result<Span, Malformed> {
        let len = self.small_number()? as usize;
        let start = self.at;
        let end = start.checked_add(len).ok_or(Malformed::Number)?;
        if end > self.whole.len() || u32::try_from(end).is_err() {
            return Err(Malformed::Cut);
        }
        self.at = end;
        Ok(Span::new(start, len))
    }

    fn string(&mut self) -> Result<&'a [u8], Malformed> {
        let span = self.span()?;
        Ok(&self.whole[span.range()])
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.string()?).map_err(|_| Malformed::Text)
    }

    fn optional(&mut self, is_given: bool) -> Result<Option<&'a [u8]>, Malformed> {
        is_given.then(|| self.string()).transpose()
    }

    fn origin(&mut self, flags: u8) -> Result<Option<PeerOrigin>, Malformed> {
        let is_given = flags & flag::ORIGIN != 0;
        is_given.then(|| self.some_origin()).transpose()
    }

    fn some_origin(&mut self) -> Result<PeerOrigin, Malformed> {
        Ok(PeerOrigin {
            worker: self.small_number()?,
            conn: self.number()?,
        })
    }

    fn wanted(&mut self, account: &'a str) -> Result<Wanted<'a>, Malformed> {
        let flags = self.byte()?;
        Ok(Wanted {
            account,
            filter: self.string()?,
            queue: self.optional(flags & flag::QUEUE != 0)?,
            count: self.small_number()?,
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
            queue: self.optional(flags & flag::QUEUE != 0)?,
            origin: self.origin(flags)?,
            route: self.optional(flags & flag::ROUTE != 0)?,
            sole: flags & flag::SOLE != 0,
            tapped: flags & flag::TAPPED != 0,
            run: self.messages(message, entries)?,
        })
    }

    fn messages<'e>(&mut self, message: &'a Bytes, entries: &'e mut Vec<Entry>) -> Result<Run<'e>, Malformed>
    where
        'a: 'e,
    {
        let subject = self.string()?;
        let count = self.small_number()? as usize;
        entries.clear();
        entries.reserve(count.min(MAX_ROOM));
        for _ in 0..count {
            let reply = self.span()?;
            let header_len = self.small_number()?;
            let body = self.span()?;
            if header_len as usize > body.len() {
                return Err(Malformed::Headers);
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
            names: message,
            entries,
            shared: is_large.then_some(message),
        })
    }

    fn urls(&mut self) -> Result<Vec<String>, Malformed> {
        let count = self.small_number()? as usize;
        let mut urls = Vec::with_capacity(count.min(MAX_ROOM));
        for _ in 0..count {
            urls.push(self.text()?.to_owned());
        }
        Ok(urls)
    }
}
