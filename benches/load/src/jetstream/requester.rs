//! A non-blocking connection that pipelines requests and reads their responses.

use std::io::{ErrorKind, Write as _};

use anyhow::{Context as _, Result, anyhow};

use super::connect_with_inbox;
use crate::Target;
use crate::connection::Connection;
use crate::frames::{Frame, Message};
use crate::poll::{Interest, Poll};

/// A requesting connection. Responses are matched by the request number at the end of the reply subject.
pub struct Requester {
    connection: Connection,
    /// Token of this socket in the [`Poll`].
    index: usize,
    /// The reply subject up to the request number.
    inbox: Vec<u8>,
    /// The rest of a request after its number: the size and the body.
    tail: Vec<u8>,
    out: Vec<u8>,
    is_write_blocked: bool,
}

const NUMBER_DIGITS: usize = 10;

/// Encodes the start of a request to `subject`.
pub fn encode_request_prefix(subject: &str) -> Vec<u8> {
    format!("PUB {subject} ").into_bytes()
}

impl Requester {
    /// Opens connection `index`, whose requests have bodies of `body_bytes`.
    pub fn connect(target: &Target, index: usize, body_bytes: usize, poll: &Poll) -> Result<Self> {
        let inbox = format!("_INBOX.{}.{index}", std::process::id());
        let connection = connect_with_inbox(target, index, &format!("{inbox}.*"))?;
        connection.stream.set_nonblocking(true)?;
        poll.add(&connection.stream, index, Interest::Read)?;
        let mut tail = format!(" {body_bytes}\r\n").into_bytes();
        tail.extend(random_text(index as u64 + 1).take(body_bytes));
        tail.extend_from_slice(b"\r\n");
        Ok(Self {
            connection,
            index,
            inbox: format!("{inbox}.").into_bytes(),
            tail,
            out: Vec::new(),
            is_write_blocked: false,
        })
    }

    /// Buffers a request for the next write.
    pub fn append(&mut self, head: &[u8], number: u64) {
        self.out.extend_from_slice(head);
        self.out.extend_from_slice(&self.inbox);
        self.out.extend_from_slice(&zero_padded_digits(number));
        self.out.extend_from_slice(&self.tail);
    }

    /// Reads without blocking and calls `each` for every response.
    pub fn read(&mut self, mut each: impl FnMut(&Message<'_>) -> Result<()>) -> Result<()> {
        let Connection { stream, input } = &mut self.connection;
        match input.fill(&*stream) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(anyhow!(error)).context("connection lost"),
        }
        let out = &mut self.out;
        input.drain(|frame| {
            match frame {
                Frame::Message(message) => each(&message)?,
                Frame::Ping => out.extend_from_slice(b"PONG\r\n"),
                _ => {}
            }
            Ok(())
        })
    }

    pub fn has_output(&self) -> bool {
        !self.out.is_empty()
    }

    /// Writes as much as the socket accepts, and polls for writability if data remains.
    pub fn write(&mut self, poll: &Poll) -> Result<()> {
        let stream = &self.connection.stream;
        let mut at = 0;
        while at < self.out.len() {
            match (&*stream).write(&self.out[at..]) {
                Ok(count) => at += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(anyhow!(error)).context("connection lost"),
            }
        }
        self.out.drain(..at);
        let is_write_blocked = !self.out.is_empty();
        if is_write_blocked != self.is_write_blocked {
            self.is_write_blocked = is_write_blocked;
            let interest = if is_write_blocked {
                Interest::ReadAndWrite
            } else {
                Interest::Read
            };
            poll.remove(stream)?;
            poll.add(stream, self.index, interest)?;
        }
        Ok(())
    }
}

fn zero_padded_digits(number: u64) -> [u8; NUMBER_DIGITS] {
    let mut digits = [b'0'; NUMBER_DIGITS];
    let mut rest = number;
    for digit in digits.iter_mut().rev() {
        // The remainder is a single digit, so it fits a `u8`.
        #[allow(clippy::cast_possible_truncation)]
        let value = (rest % 10) as u8;
        *digit = b'0' + value;
        rest /= 10;
    }
    digits
}

/// Extracts the request number from a reply subject.
pub fn request_number(inbox: &[u8]) -> Option<u64> {
    let digits = inbox.last_chunk::<NUMBER_DIGITS>()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Generates pseudorandom printable ASCII, which compresses poorly.
fn random_text(seed: u64) -> impl Iterator<Item = u8> {
    random_numbers(seed).map(|number| b' ' + number as u8 % 94)
}

/// Generates pseudorandom numbers below 2^32 with xorshift64.
pub fn random_numbers(seed: u64) -> impl Iterator<Item = u64> {
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    std::iter::repeat_with(move || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x >> 32
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_numbers_round_trip() {
        assert_eq!(&zero_padded_digits(7), b"0000000007");
        assert_eq!(&zero_padded_digits(1_234_567_890), b"1234567890");
        assert_eq!(request_number(b"_INBOX.1.2.0000000007"), Some(7));
        assert_eq!(request_number(b"_INBOX.1"), None);
    }

    #[test]
    fn random_text_is_printable_and_depends_on_the_seed() {
        assert!(random_text(1).take(1000).all(|byte| (b' '..0x7f).contains(&byte)));
        assert!(random_text(1).take(8).ne(random_text(2).take(8)));
    }
}
