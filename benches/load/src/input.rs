//! A connection's receive buffer.

use std::io::{self, Read};

use anyhow::{Result, bail};

use crate::frames::{self, Frame};

/// Buffer size for connections that receive at a high rate.
pub const LARGE_INPUT_BYTES: usize = 256 << 10;

/// A receive buffer that grows up to the largest frame.
#[derive(Debug)]
pub struct Input {
    bytes: Vec<u8>,
    /// Number of valid bytes in `bytes`.
    filled: usize,
}

impl Input {
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self {
            bytes: vec![0; capacity],
            filled: 0,
        }
    }

    /// Grows the buffer to at least `capacity` bytes, so that fewer reads are needed.
    pub fn grow(&mut self, capacity: usize) {
        self.bytes.resize(capacity.max(self.bytes.len()), 0);
    }

    /// Reads once, growing the buffer if it is full.
    ///
    /// # Errors
    /// The read fails or the stream has ended.
    pub fn fill(&mut self, mut from: impl Read) -> io::Result<()> {
        if self.filled == self.bytes.len() {
            let wanted = (self.bytes.len() * 2).clamp(1 << 10, 2 * frames::MAX_MESSAGE_BYTES);
            self.bytes.resize(wanted, 0);
        }
        match from.read(&mut self.bytes[self.filled..])? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.filled += count;
                Ok(())
            }
        }
    }

    /// The bytes received and not yet consumed.
    #[must_use]
    pub fn buffered(&self) -> &[u8] {
        &self.bytes[..self.filled]
    }

    /// Removes the first `count` bytes.
    pub fn consume(&mut self, count: usize) {
        self.bytes.copy_within(count..self.filled, 0);
        self.filled -= count;
    }

    /// Reads once and discards the data, for connections on which the broker expects no replies.
    ///
    /// # Errors
    /// The peer has closed the connection.
    pub fn discard(&mut self, from: impl Read) -> Result<()> {
        match self.fill(from) {
            Err(error)
                if !matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                Err(error.into())
            }
            _ => {
                self.filled = 0;
                Ok(())
            }
        }
    }

    /// Calls `each` for every complete NATS frame, and consumes them.
    ///
    /// # Errors
    /// The server sent an `-ERR` or invalid data, or `each` failed.
    pub fn drain(&mut self, mut each: impl FnMut(Frame<'_>) -> Result<()>) -> Result<()> {
        let mut at = 0;
        while let Some((frame, len)) = frames::parse(&self.buffered()[at..])? {
            if let Frame::Error(text) = frame {
                bail!("the server answered -ERR {}", String::from_utf8_lossy(text));
            }
            each(frame)?;
            at += len;
        }
        self.consume(at);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_at_any_split() {
        let stream = b"PING\r\nMSG a 1 30\r\n012345678901234567890123456789\r\nPONG\r\nMSG a 1 0\r\n\r\n";
        for cut in 1..stream.len() {
            let mut input = Input::with_capacity(8);
            let mut sizes = Vec::new();
            for piece in [&stream[..cut], &stream[cut..]] {
                let mut rest = piece;
                while !rest.is_empty() {
                    input.fill(&mut rest).unwrap();
                    input
                        .drain(|frame| {
                            sizes.push(if let Frame::Message(message) = frame {
                                message.payload.len()
                            } else {
                                99
                            });
                            Ok(())
                        })
                        .unwrap();
                }
            }
            assert_eq!(sizes, [99, 30, 99, 0], "cut at {cut}");
        }
    }

    #[test]
    fn server_err_and_eof_become_errors() {
        let mut input = Input::with_capacity(64);
        input
            .fill(&b"PONG\r\n-ERR 'Authorization Violation'\r\n"[..])
            .unwrap();
        let error = input.drain(|_| Ok(())).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the server answered -ERR 'Authorization Violation'"
        );
        assert_eq!(
            input.fill(&b""[..]).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
