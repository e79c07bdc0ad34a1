//! The leaf node protocol. Both sides of a link send the same frames.
//!
//! A line is validated only once it is complete. Unlike nats-server, the parser does not fail on a message above `max_payload`:
//! the sender may have a higher limit, and would send the message again after reconnecting.

pub mod encode;
mod parse;
#[cfg(test)]
mod tests;

pub use parse::parse;

/// Limits that the parser enforces, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum length of a line, with its line end.
    pub max_line: usize,
    /// Maximum message size, including headers.
    pub max_payload: usize,
}

/// A frame of the leaf node protocol. Its slices borrow from the parsed buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// `LMSG` or `HMSG`.
    Message(Message<'a>),
    /// The line of a message above `max_payload`. The caller must skip the `size` bytes and the line end that follow.
    Oversized {
        subject: &'a [u8],
        size: usize,
    },
    /// `LS+`. `weight` is the number of a queue group's members, and otherwise 1.
    Subscribe {
        subject: &'a [u8],
        queue: Option<&'a [u8]>,
        weight: u32,
    },
    /// `LS-`, which removes interest in a subject.
    Unsubscribe {
        subject: &'a [u8],
        queue: Option<&'a [u8]>,
    },
    /// The JSON text of CONNECT.
    Connect(&'a [u8]),
    /// The JSON text of INFO.
    Info(&'a [u8]),
    /// The text of `-ERR`, without its quotes.
    Error(&'a [u8]),
    Ping,
    Pong,
    Ok,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub subject: &'a [u8],
    /// The reply subject, or empty if there is none.
    pub reply: &'a [u8],
    /// The queue groups that get the message, separated by whitespace.
    pub queues: &'a [u8],
    /// Size of the header block at the start of `body`.
    pub header_len: usize,
    /// Headers and payload.
    pub body: &'a [u8],
}

impl<'a> Message<'a> {
    pub fn queue_names(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        parse::words(self.queues)
    }
}

/// Result of parsing the start of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A complete frame and its size on the wire.
    Frame(Frame<'a>, usize),
    /// Parse again once the buffer holds at least `total` bytes.
    Incomplete { total: usize },
}
