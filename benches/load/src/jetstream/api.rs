//! A client for the JetStream API.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use crate::address::Address;
use crate::connection::Connection;
use crate::frames::{Frame, Message};
use crate::poll::sleep;

/// A connection and its reply inbox.
pub struct Api {
    connection: Connection,
    inbox: String,
}

/// Maximum requests in flight.
const MAX_IN_FLIGHT: usize = 100;
/// Retries of temporary errors stop after this long without a successful response.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying after a temporary error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Api {
    /// # Errors
    /// The server cannot be reached, or refuses.
    pub fn connect(address: &Address) -> Result<Self> {
        // A unique inbox keeps late responses to an earlier connection from reaching this one.
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Relaxed);
        let inbox = format!("_INBOX.api.{}-{number}", std::process::id());
        let connection = Connection::open(address, format!("SUB {inbox}.* 1\r\n").as_bytes())?;
        Ok(Self { connection, inbox })
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// The response is an error, or does not arrive.
    pub fn request(&mut self, subject: &str, body: &Value) -> Result<Value> {
        let mut response = None;
        self.pipeline(&[(subject.to_owned(), body.clone())], |payload| {
            response = Some(serde_json::from_slice(payload)?);
            Ok(())
        })?;
        response.context("no response")
    }

    /// Pipelines `requests` and waits for all responses. Returns the number of back-offs after temporary errors.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub fn request_all(&mut self, requests: &[(String, Value)]) -> Result<u64> {
        self.pipeline(requests, |_| Ok(()))
    }

    /// Pipelines `requests`, passes each response to `each`, and retries after temporary errors.
    fn pipeline(
        &mut self,
        requests: &[(String, Value)],
        mut each: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<u64> {
        let mut waiting: VecDeque<usize> = (0..requests.len()).collect();
        let mut in_flight = 0;
        let mut backoffs = 0;
        let mut done_at = Instant::now();
        while in_flight + waiting.len() > 0 {
            while in_flight < MAX_IN_FLIGHT
                && let Some(index) = waiting.pop_front()
            {
                self.send(index, &requests[index])?;
                in_flight += 1;
            }
            let mut refusal = None;
            self.read(|message| {
                in_flight -= 1;
                match check_response(message.header, message.payload) {
                    Ok(()) => {
                        done_at = Instant::now();
                        each(message.payload)
                    }
                    Err(error) if is_temporary(message) => {
                        waiting.push_back(request_index(message.subject).context("unsolicited response")?);
                        refusal = Some(error);
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            })?;
            if let Some(error) = refusal {
                if done_at.elapsed() > RETRY_TIMEOUT {
                    return Err(error);
                }
                backoffs += 1;
                sleep(RETRY_DELAY);
            }
        }
        Ok(backoffs)
    }

    fn send(&mut self, index: usize, (subject, body): &(String, Value)) -> Result<()> {
        let body = body.to_string();
        let request = format!(
            "PUB {subject} {}.{index} {}\r\n{body}\r\n",
            self.inbox,
            body.len()
        );
        self.connection
            .stream
            .write_all(request.as_bytes())
            .context("connection lost")
    }

    /// Blocks for one read and calls `each` for every response.
    fn read(&mut self, mut each: impl FnMut(&Message<'_>) -> Result<()>) -> Result<()> {
        let Connection { stream, input } = &mut self.connection;
        input
            .fill(&*stream)
            .context("waiting for a JetStream API response")?;
        input.drain(|frame| {
            match frame {
                Frame::Message(message) => each(&message)?,
                Frame::Ping => (&*stream).write_all(b"PONG\r\n")?,
                _ => {}
            }
            Ok(())
        })
    }
}

/// Extracts the request index from a reply subject.
fn request_index(inbox: &[u8]) -> Option<usize> {
    let digits = inbox.rsplit(|&byte| byte == b'.').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Whether an error is temporary: a 503, because there is currently no leader or responder.
fn is_temporary(message: &Message<'_>) -> bool {
    let response: Value = serde_json::from_slice(message.payload).unwrap_or_default();
    response["error"]["code"] == 503 || message.header.starts_with(b"NATS/1.0 503")
}

/// Checks a response for an error status or a JSON `error` near its start.
///
/// # Errors
/// The response is an error.
pub fn check_response(header: &[u8], payload: &[u8]) -> Result<()> {
    const SCAN_BYTES: usize = 128;
    if header.len() >= 10 && header[9] != b'1' && header.starts_with(b"NATS/1.0 ") {
        let status = header.split(|&byte| byte == b'\r').next().unwrap_or_default();
        bail!("the server answered {}", String::from_utf8_lossy(status));
    }
    let head = &payload[..payload.len().min(SCAN_BYTES)];
    if head.first() == Some(&b'{') && head.windows(8).any(|part| part == b"\"error\":") {
        bail!("the server answered {}", String::from_utf8_lossy(payload));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_503_errors_are_temporary() {
        let message = |header, payload| Message {
            subject: b"_INBOX.api.1-0.17",
            reply: b"",
            header,
            payload,
        };
        let none: &[u8] = b"";
        assert!(is_temporary(&message(
            none,
            b"{\"error\":{\"code\":503,\"err_code\":10008}}"
        )));
        assert!(is_temporary(&message(b"NATS/1.0 503\r\n\r\n", b"")));
        assert!(!is_temporary(&message(none, b"{\"error\":{\"code\":400}}")));
        assert_eq!(request_index(message(none, b"").subject), Some(17));
    }

    #[test]
    fn error_responses_are_detected() {
        for (header, payload) in [
            (&b""[..], &b"{\"stream\":\"S\",\"seq\":7}"[..]),
            (b"", b"\"error\": a value that somebody put"),
            (b"NATS/1.0\r\nNats-Sequence: 4\r\n\r\n", b"x"),
            (b"NATS/1.0 100 Idle Heartbeat\r\n\r\n", b""),
        ] {
            assert!(check_response(header, payload).is_ok(), "{header:?} {payload:?}");
        }
        for (header, payload) in [
            (&b""[..], &b"{\"type\":\"t\",\"error\":{\"code\":500}}"[..]),
            (b"NATS/1.0 404 Message Not Found\r\n\r\n", b""),
            (b"NATS/1.0 503\r\n\r\n", b""),
        ] {
            assert!(check_response(header, payload).is_err(), "{header:?} {payload:?}");
        }
    }
}
