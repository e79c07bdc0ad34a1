//! Incremental parser of client frames.

#[cfg(test)]
mod tests;

use crate::escape::has_valid_escapes;
use crate::frame::Headers;
use crate::{Command, Frame, ProtocolError, Version};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum frame size, from the command to the NUL.
    pub max_frame_bytes: usize,
    /// Maximum length of a header line, without its line end.
    pub max_line_bytes: usize,
    pub max_headers: usize,
}

/// Result of parsing the start of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A complete frame and its size on the wire.
    Frame(Frame<'a>, usize),
    /// Number of bytes to skip between frames: heart-beats, or line ends trailing the previous frame.
    Blank(usize),
    /// A valid prefix of a frame. Parse again once the buffer holds at least `total` bytes.
    Incomplete { total: usize },
}

/// Parses the frames of one connection.
#[derive(Debug)]
pub struct Parser {
    version: Option<Version>,
    limits: Limits,
    partial: PartialFrame,
}

/// Progress in parsing an incomplete frame.
#[derive(Debug)]
struct PartialFrame {
    /// Number of bytes already scanned for a terminator; scanning resumes here.
    scanned: usize,
    /// Start of the current line.
    line_start: usize,
    command: Command,
    /// Offset of the first header line; 0 while the command is being read.
    headers_start: usize,
    headers_end: usize,
    /// Number of headers read so far.
    header_count: usize,
    content_length: Option<usize>,
    /// Offset of the body; 0 while the headers are being read.
    body_start: usize,
}

/// Length of the longest command, including a carriage return.
const MAX_COMMAND_BYTES: usize = "UNSUBSCRIBE\r".len();

impl Parser {
    /// Creates the parser for a new connection, whose first frame must be a CONNECT.
    pub fn new(limits: Limits) -> Self {
        Self {
            version: None,
            limits,
            partial: PartialFrame::EMPTY,
        }
    }

    /// Switches to the negotiated version and new limits once the CONNECT is accepted.
    pub fn on_connected(&mut self, version: Version, limits: Limits) {
        self.version = Some(version);
        self.limits = limits;
    }

    /// Parses the first frame of `data`, without allocating.
    ///
    /// After `Incomplete`, the next call's `data` must start with the same bytes. They are not rescanned, so the cost is linear
    /// however the frame is split.
    ///
    /// # Errors
    /// Fails as soon as no continuation of `data` could be valid. The parser cannot be used afterwards.
    pub fn parse<'a>(&mut self, data: &'a [u8]) -> Result<Parsed<'a>, ProtocolError> {
        if self.partial.scanned == 0 {
            match blank_len(data) {
                0 if matches!(data, b"" | b"\r") => {
                    return Ok(Parsed::Incomplete {
                        total: data.len() + 1,
                    });
                }
                0 => {}
                len => return Ok(Parsed::Blank(len)),
            }
        }
        let max_bytes = self.limits.max_frame_bytes;
        // Ignore bytes beyond the size limit, so that the error does not depend on how the input was split.
        let total = self.frame_len(&data[..data.len().min(max_bytes)])?;
        if total > max_bytes {
            return Err(ProtocolError::FrameTooLong { max_bytes });
        }
        let Some(frame_bytes) = data.get(..total) else {
            return Ok(Parsed::Incomplete { total });
        };
        let frame = std::mem::replace(&mut self.partial, PartialFrame::EMPTY)
            .into_frame(frame_bytes, self.version)?;
        Ok(Parsed::Frame(frame, total))
    }

    /// Returns the size of the first frame in `data`, or a value above `data.len()` while that is unknown.
    fn frame_len(&mut self, data: &[u8]) -> Result<usize, ProtocolError> {
        while self.partial.body_start == 0 {
            let from = self.partial.scanned;
            let end = memchr::memchr2(b'\n', 0, &data[from..]).map(|at| from + at);
            let line = &data[self.partial.line_start..end.unwrap_or(data.len())];
            self.check_line_len(line)?;
            let Some(end) = end else {
                self.partial.scanned = data.len();
                return Ok(data.len() + 1);
            };
            if data[end] == 0 {
                if self.partial.headers_start == 0 {
                    self.parse_command(line)?;
                }
                return Err(ProtocolError::NoEmptyLine);
            }
            self.process_line(line.strip_suffix(b"\r").unwrap_or(line), end + 1)?;
        }
        let partial = &mut self.partial;
        if let Some(len) = partial.content_length {
            return Ok(partial.body_start.saturating_add(len).saturating_add(1));
        }
        let end = memchr::memchr(0, &data[partial.scanned..]).map(|at| partial.scanned + at);
        partial.scanned = end.unwrap_or(data.len());
        Ok(partial.scanned + 1)
    }

    fn check_line_len(&self, line: &[u8]) -> Result<(), ProtocolError> {
        if self.partial.headers_start == 0 && line.len() > MAX_COMMAND_BYTES {
            return Err(unknown_command(&line[..MAX_COMMAND_BYTES]));
        }
        let max_bytes = self.limits.max_line_bytes;
        if line.len() > max_bytes {
            let number = self.partial.header_count + 1;
            return Err(ProtocolError::LineTooLong { number, max_bytes });
        }
        Ok(())
    }

    /// Processes a complete line; `next` is the start of the following line.
    fn process_line(&mut self, line: &[u8], next: usize) -> Result<(), ProtocolError> {
        if self.partial.headers_start == 0 {
            self.partial.command = self.parse_command(line)?;
            self.partial.headers_start = next;
        } else if line.is_empty() {
            self.partial.headers_end = self.partial.line_start;
            self.partial.body_start = next;
        } else {
            self.process_header_line(line)?;
        }
        self.partial.line_start = next;
        self.partial.scanned = next;
        Ok(())
    }

    fn parse_command(&self, name: &[u8]) -> Result<Command, ProtocolError> {
        let command = Command::from_name(name).ok_or_else(|| unknown_command(name))?;
        match (command.is_connect(), self.version) {
            (false, None) => Err(ProtocolError::NotConnected(command)),
            (true, Some(_)) => Err(ProtocolError::Connected(command)),
            _ => Ok(command),
        }
    }

    fn process_header_line(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let max = self.limits.max_headers;
        if self.partial.header_count == max {
            return Err(ProtocolError::TooManyHeaders { max });
        }
        self.partial.header_count += 1;
        let number = self.partial.header_count;
        let broken = |what| Err(ProtocolError::Header { number, what });
        let Some(colon) = memchr::memchr(b':', line) else {
            return broken("has no colon");
        };
        if colon == 0 {
            return broken("has no name");
        }
        // Without an early exit, the compiler can vectorize this loop.
        let needs_validation = line.iter().fold(false, |needs_validation, byte| {
            needs_validation | !byte.is_ascii() | matches!(byte, b'\\' | b'\r')
        });
        if needs_validation {
            self.check_text(line).or_else(broken)?;
        }
        if &line[..colon] == b"content-length" && self.partial.content_length.is_none() {
            self.partial.content_length = Some(content_length(&line[colon + 1..])?);
        }
        Ok(())
    }

    /// Validates a header line's UTF-8 and escape sequences for the connection's version.
    #[cold]
    fn check_text(&self, line: &[u8]) -> Result<(), &'static str> {
        if std::str::from_utf8(line).is_err() {
            return Err("is not UTF-8");
        }
        match self.version {
            Some(Version::V1_2) if memchr::memchr(b'\r', line).is_some() => {
                Err("has a carriage return that is not escaped as \\r")
            }
            Some(version @ (Version::V1_1 | Version::V1_2)) if !has_valid_escapes(line, version) => {
                Err("has an escape sequence that is invalid in this STOMP version")
            }
            _ => Ok(()),
        }
    }
}

impl PartialFrame {
    const EMPTY: Self = Self {
        scanned: 0,
        line_start: 0,
        command: Command::Connect,
        headers_start: 0,
        headers_end: 0,
        header_count: 0,
        content_length: None,
        body_start: 0,
    };

    /// Builds the frame; `data` must be exactly the complete frame.
    fn into_frame(self, data: &[u8], version: Option<Version>) -> Result<Frame<'_>, ProtocolError> {
        let (body, end) = data[self.body_start..].split_at(data.len() - 1 - self.body_start);
        if end != [0] {
            return Err(ProtocolError::NoNul {
                content_length: body.len(),
            });
        }
        // Each line was already validated as UTF-8.
        let header_text =
            std::str::from_utf8(&data[self.headers_start..self.headers_end]).unwrap_or_default();
        Ok(Frame {
            command: self.command,
            headers: Headers::new(header_text, version),
            body,
        })
    }
}

fn unknown_command(name: &[u8]) -> ProtocolError {
    ProtocolError::UnknownCommand(String::from_utf8_lossy(name).into_owned())
}

fn content_length(value: &[u8]) -> Result<usize, ProtocolError> {
    let digits = value.trim_ascii();
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(ProtocolError::ContentLength(
            String::from_utf8_lossy(value).into_owned(),
        ));
    }
    // Saturate on overflow: such a length exceeds any limit.
    let append = |number: usize, digit: &u8| {
        number
            .saturating_mul(10)
            .saturating_add(usize::from(digit - b'0'))
    };
    Ok(digits.iter().fold(0, append))
}

/// Counts the filler bytes before the next frame: line ends, and the extra NULs that some clients send after a frame.
fn blank_len(data: &[u8]) -> usize {
    let mut len = 0;
    loop {
        len += match &data[len..] {
            [b'\n' | 0, ..] => 1,
            [b'\r', b'\n', ..] => 2,
            _ => return len,
        };
    }
}
