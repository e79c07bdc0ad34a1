//! A STOMP 1.2 client. Every frame asks for a receipt.

use std::collections::HashMap;

use bytes::{Buf, Bytes};
use front_common::embedded::Embedded;
use mainstem_core::address;
use mainstem_core::auth::Principal;
use mainstem_core::telemetry::HttpContext;

use crate::link::{Link, MAX_UNCONFIRMED};
use crate::{Clients, Error, Headers, Inbox, Kind, Message, Result, Verdict, text, with_timeout};

pub struct Client {
    link: Link,
    pub inbox: Inbox,
    /// Number of frames that await a receipt.
    pending_receipts: u64,
    last_tag: u64,
    /// The `ack` headers, by tag.
    unsettled: HashMap<u64, String>,
}

impl Client {
    #[crate::boxed]
    pub async fn connect(clients: &Clients, principal: &Principal) -> Result<Self> {
        let link = Link::open(&clients.stomp, Embedded::new(principal));
        link.pipe.write(b"CONNECT\naccept-version:1.2\n\n\0");
        let mut client = Self {
            link,
            inbox: Inbox::new(clients.node.output_budget()),
            pending_receipts: 1,
            last_tag: 0,
            unsettled: HashMap::new(),
        };
        client.confirm().await?;
        Ok(client)
    }

    /// See [`Embedded::set_message_id`].
    pub fn set_message_id(&self, id: &[u8]) {
        self.link.embedded.set_message_id(id);
    }

    /// See [`Embedded::set_http_context`].
    pub fn set_http_context(&self, context: HttpContext) {
        self.link.embedded.set_http_context(context);
    }

    /// Sends a message without waiting for its [receipt](Self::confirm).
    pub async fn publish(
        &mut self,
        destination: &str,
        headers: &[(String, String)],
        payload: &[u8],
    ) -> Result<()> {
        self.wait(MAX_UNCONFIRMED).await?;
        self.link.writable().await?;
        self.send(
            "SEND",
            &[
                ("destination", destination),
                ("content-length", &payload.len().to_string()),
            ],
            headers,
            payload,
        )
    }

    /// Waits for the receipts of everything sent so far.
    pub async fn confirm(&mut self) -> Result<()> {
        self.wait(0).await
    }

    /// Sends a frame without a body, and waits for its receipt. `headers` take precedence over `more`.
    pub async fn call(
        &mut self,
        command: &str,
        headers: &[(&str, &str)],
        more: &[(String, String)],
    ) -> Result<()> {
        self.send(command, headers, more, b"")?;
        self.confirm().await
    }

    /// Pauses or resumes deliveries from a queue. Earlier deliveries can still be settled.
    pub async fn set_paused(&mut self, id: &str, is_paused: bool) -> Result<()> {
        self.call(
            "UNSUBSCRIBE",
            &[("id", id), ("x-paused", &is_paused.to_string())],
            &[],
        )
        .await
    }

    /// Acknowledges or rejects deliveries, and returns once the queues have committed that.
    pub async fn settle(&mut self, verdicts: &[(u64, Verdict)]) -> Result<()> {
        for (tag, verdict) in verdicts {
            let Some(id) = self.unsettled.remove(tag) else {
                continue;
            };
            let command = if *verdict == Verdict::Ack { "ACK" } else { "NACK" };
            self.send(
                command,
                &[
                    ("id", &id),
                    ("requeue", &(*verdict != Verdict::Reject).to_string()),
                    ("x-release", &(*verdict == Verdict::Release).to_string()),
                ],
                &[],
                b"",
            )?;
        }
        self.confirm().await
    }

    /// Handles one frame. Cancel safe.
    pub async fn receive(&mut self) -> Result<()> {
        let mut frame = loop {
            match Frame::parse(&self.link.input) {
                Some(frame) => break frame,
                None => self.link.fill().await?,
            }
        };
        self.link.input.advance(frame.length);
        match &*frame.command {
            "ERROR" => return Err(classify_error(&frame.take_header("message").unwrap_or_default())),
            "MESSAGE" => self.deliver(frame),
            _ => self.pending_receipts = self.pending_receipts.saturating_sub(1),
        }
        Ok(())
    }

    fn deliver(&mut self, mut frame: Frame) {
        let address = frame.take_header("destination").unwrap_or_default();
        let tag = frame.take_header("ack").map(|id| {
            self.last_tag += 1;
            self.unsettled.insert(self.last_tag, id);
            self.last_tag
        });
        let subject = address
            .strip_prefix("/topic/")
            .filter(|_| tag.is_none())
            .map(|topic| {
                let mut subject = Vec::new();
                address::dotted_to_subject(topic.as_bytes(), &mut subject);
                subject
            });
        let reply = frame.take_header("reply-to");
        let redelivered = frame
            .take_header("redelivered")
            .is_some_and(|value| value == "true");
        frame
            .headers
            .retain(|(name, _)| !matches!(&**name, "subscription" | "message-id"));
        self.inbox.push(Message {
            address,
            subject,
            reply,
            headers: frame.headers,
            payload: frame.body,
            tag,
            redelivered,
            ..Message::default()
        });
    }

    fn send(
        &mut self,
        command: &str,
        headers: &[(&str, &str)],
        more: &[(String, String)],
        body: &[u8],
    ) -> Result<()> {
        let mut head = format!("{command}\nreceipt:r\n");
        let more = more
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .filter(|(name, _)| *name != "content-length");
        for (name, value) in headers.iter().copied().chain(more) {
            head += &format!("{}:{}\n", escape(name), escape(value));
        }
        if head.contains('\0') {
            return Err(Kind::Invalid.with_message("a STOMP destination or header cannot contain NUL"));
        }
        self.link
            .pipe
            .write(&[head.as_bytes(), b"\n", body, b"\0"].concat());
        self.pending_receipts += 1;
        Ok(())
    }

    async fn wait(&mut self, at_most: u64) -> Result<()> {
        with_timeout(async {
            while self.pending_receipts > at_most {
                self.receive().await?;
            }
            Ok(())
        })
        .await
    }
}

struct Frame {
    command: String,
    headers: Headers,
    body: Bytes,
    length: usize,
}

impl Frame {
    /// Parses one frame. Returns `None` if it is incomplete.
    fn parse(input: &[u8]) -> Option<Self> {
        let start = input.iter().position(|byte| *byte != b'\n')?;
        let end = start + input[start..].windows(2).position(|pair| pair == b"\n\n")?;
        let head = text(&input[start..end]);
        let rest = &input[end + 2..];
        let mut lines = head.split('\n');
        let command = lines.next()?.to_owned();
        let headers = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (unescape(name), unescape(value)))
            .collect();
        let mut frame = Self {
            command,
            headers,
            body: Bytes::new(),
            length: 0,
        };
        let length = frame
            .take_header("content-length")
            .and_then(|length| length.parse().ok())
            .or_else(|| rest.iter().position(|byte| *byte == 0))?;
        (rest.len() > length).then(|| Self {
            body: Bytes::copy_from_slice(&rest[..length]),
            length: end + length + 3,
            ..frame
        })
    }

    fn take_header(&mut self, name: &str) -> Option<String> {
        let at = self.headers.iter().position(|(other, _)| other == name)?;
        Some(self.headers.remove(at).1)
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('\n', r"\n")
        .replace('\r', r"\r")
        .replace(':', r"\c")
}

fn unescape(text: &str) -> String {
    let parts = text
        .split(r"\\")
        .map(|part| part.replace(r"\n", "\n").replace(r"\r", "\r").replace(r"\c", ":"));
    parts.collect::<Vec<_>>().join("\\")
}

/// Classifies an `ERROR` frame by its message text, because STOMP has no error codes. The first match wins.
fn classify_error(message: &str) -> Error {
    const PHRASES: [(Kind, &[&str]); 7] = [
        (
            Kind::Forbidden,
            &[
                "permission denied",
                "no longer authorized",
                "invalid login",
                "user was deleted",
                "no access",
            ],
        ),
        (
            Kind::Unavailable,
            &[
                "temporarily unavailable",
                "outcome is unknown",
                "may not have been",
                "shutting down",
                "being moved",
                "stale",
                "are unavailable",
                "cannot confirm",
                "timed out",
                "is busy",
            ],
        ),
        (Kind::NotFound, &["not found", "was deleted"]),
        (
            Kind::TooLarge,
            &["message size", "too large", "frame is longer", "size limit"],
        ),
        (
            Kind::Limit,
            &[
                "too many connections",
                "too many requests",
                "maximum messages",
                "maximum bytes",
                "maximum number",
                "resource",
                "Limit",
            ],
        ),
        (
            Kind::Conflict,
            &["in use", "exclusive", "inequivalent", "already exists"],
        ),
        (Kind::Rejected, &["failed to"]),
    ];
    // Ignore the quoted part, which came from the client.
    let unquoted = match message.find('"').zip(message.rfind('"')) {
        Some((first, last)) => [&message[..first], &message[last..]].concat(),
        None => message.to_owned(),
    };
    let found = PHRASES
        .iter()
        .find(|(_, phrases)| phrases.iter().any(|phrase| unquoted.contains(phrase)));
    found
        .map_or(Kind::Invalid, |(kind, _)| *kind)
        .with_message(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_text_survives_escaping() {
        for number in 0..7_usize.pow(4) {
            let text: String = (0..4)
                .map(|position| ['\\', '\n', '\r', ':', 'n', 'r', 'c'][number / 7_usize.pow(position) % 7])
                .collect();
            assert_eq!(unescape(&escape(&text)), text);
        }
    }

    #[test]
    fn quoted_names_do_not_affect_error_classification() {
        assert_eq!(
            classify_error(r#"queue "permission denied" not found"#).kind,
            Kind::NotFound
        );
    }
}
