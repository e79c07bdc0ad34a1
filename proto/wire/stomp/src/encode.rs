//! Encodes server frames. All functions append to `out`.
//!
//! Headers that the version cannot represent are omitted: those with a NUL, and in 1.0 also those with a line break.
//!
//! A message for many subscribers is encoded once per version. The per-subscriber part comes first:
//!
//! | bytes | written by | shared |
//! |---|---|---|
//! | `MESSAGE`, `subscription`, `message-id`, `ack` | [`delivery`] | no |
//! | `destination`, `content-length`, headers, the empty line | [`message`] | yes |
//! | the body, then [`END`] | | yes |

use crate::escape::{HeaderEncoding, header};
use crate::frame::is_frame_header;
use crate::{HeartBeat, Version};

/// A heart-beat, sent on an otherwise idle connection.
pub const HEART_BEAT: &[u8] = b"\n";

/// The NUL that terminates a frame.
pub const END: &[u8] = b"\0";

/// Encodes a CONNECTED frame. `session` and `server` are omitted if empty.
pub fn connected(out: &mut Vec<u8>, version: Version, session: &str, server: &str, heart_beat: HeartBeat) {
    let HeartBeat {
        send_interval_ms: sends_ms,
        receive_interval_ms: wants_ms,
    } = heart_beat;
    out.extend_from_slice(b"CONNECTED\n");
    header(out, HeaderEncoding::Plain, "version", version.name());
    header(
        out,
        HeaderEncoding::Plain,
        "heart-beat",
        &format!("{sends_ms},{wants_ms}"),
    );
    for (name, value) in [("session", session), ("server", server)] {
        if !value.is_empty() {
            header(out, HeaderEncoding::Plain, name, value);
        }
    }
    out.extend_from_slice(b"\n\0");
}

/// Encodes the RECEIPT for a frame with a `receipt` header.
pub fn receipt(out: &mut Vec<u8>, version: Version, id: &str) {
    out.extend_from_slice(b"RECEIPT\n");
    header(out, HeaderEncoding::for_version(version), "receipt-id", id);
    out.extend_from_slice(b"\n\0");
}

/// Encodes an ERROR, the last frame of a connection. `version` is `None` before CONNECTED. `receipt_id` is the `receipt` header
/// of the offending frame, and `detail` becomes the body.
pub fn error(
    out: &mut Vec<u8>,
    version: Option<Version>,
    message: &str,
    receipt_id: Option<&str>,
    detail: &str,
) {
    let form = version.map_or(HeaderEncoding::Plain, HeaderEncoding::for_version);
    out.extend_from_slice(b"ERROR\n");
    header(out, form, "message", message);
    if let Some(id) = receipt_id {
        header(out, form, "receipt-id", id);
    }
    text_body(out, detail);
}

/// Encodes the ERROR for a CONNECT that accepts no supported version.
pub fn unknown_version(out: &mut Vec<u8>) {
    let known = Version::ALL.map(Version::name);
    out.extend_from_slice(b"ERROR\n");
    header(out, HeaderEncoding::Plain, "version", &known.join(","));
    header(
        out,
        HeaderEncoding::Plain,
        "message",
        "unsupported protocol version",
    );
    text_body(
        out,
        &format!("Supported protocol versions are {}", known.join(" ")),
    );
}

/// Finishes a frame with a plain-text body.
fn text_body(out: &mut Vec<u8>, body: &str) {
    if !body.is_empty() {
        header(out, HeaderEncoding::Plain, "content-type", "text/plain");
    }
    content_length(out, body.len());
    out.push(b'\n');
    out.extend_from_slice(body.as_bytes());
    out.extend_from_slice(END);
}

fn content_length(out: &mut Vec<u8>, len: usize) {
    header(out, HeaderEncoding::Plain, "content-length", &len.to_string());
}

/// The per-subscriber headers at the start of a MESSAGE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    /// Subscription ID; `None` if the subscription has none, which 1.0 allows.
    pub subscription: Option<&'a str>,
    /// Echoed by an ACK in 1.0 and 1.1, so it must identify the delivery if a message is delivered to several subscriptions.
    pub message_id: &'a str,
    /// Echoed by an ACK in 1.2; `None` if no ACK is expected.
    pub ack: Option<&'a str>,
}

/// Encodes the per-subscriber start of a MESSAGE.
pub fn delivery(out: &mut Vec<u8>, version: Version, delivery: &Delivery<'_>) {
    let form = HeaderEncoding::for_version(version);
    out.extend_from_slice(b"MESSAGE\n");
    if let Some(id) = delivery.subscription {
        header(out, form, "subscription", id);
    }
    header(out, form, "message-id", delivery.message_id);
    if let Some(id) = delivery.ack {
        header(out, form, "ack", id);
    }
}

/// Encodes the shared part of a MESSAGE, up to its body. Frame-level headers in `headers` are dropped, so that publishers cannot
/// forge them.
pub fn message<'a>(
    out: &mut Vec<u8>,
    version: Version,
    destination: &str,
    headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    body_len: usize,
) {
    let form = HeaderEncoding::for_version(version);
    header(out, form, "destination", destination);
    content_length(out, body_len);
    for (name, value) in headers {
        if !is_frame_header(name) {
            header(out, form, name, value);
        }
    }
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn connected_and_receipt() {
        let heart_beat = HeartBeat {
            send_interval_ms: 10_000,
            receive_interval_ms: 0,
        };
        assert_eq!(
            written(|out| connected(out, Version::V1_1, "", "mainstem/1", heart_beat)),
            "CONNECTED\nversion:1.1\nheart-beat:10000,0\nserver:mainstem/1\n\n\0"
        );
        assert_eq!(
            written(|out| receipt(out, Version::V1_2, "a:1")),
            "RECEIPT\nreceipt-id:a\\c1\n\n\0"
        );
        assert_eq!(
            written(|out| receipt(out, Version::V1_0, "a:1")),
            "RECEIPT\nreceipt-id:a:1\n\n\0"
        );
    }

    #[test]
    fn errors() {
        assert_eq!(
            written(|out| error(out, Some(Version::V1_1), "no: that", Some("7"), "")),
            "ERROR\nmessage:no\\c that\nreceipt-id:7\ncontent-length:0\n\n\0"
        );
        assert_eq!(
            written(|out| error(out, None, "no: that", None, "ö\0")),
            "ERROR\nmessage:no: that\ncontent-type:text/plain\ncontent-length:3\n\nö\0\0"
        );
        assert_eq!(
            written(unknown_version),
            "ERROR\nversion:1.0,1.1,1.2\nmessage:unsupported protocol version\ncontent-type:text/plain\ncontent-length:43\n\n\
             Supported protocol versions are 1.0 1.1 1.2\0"
        );
    }

    #[test]
    fn one_message_for_two_subscribers() {
        let headers = [
            ("kind", "a\nb"),
            ("message-id", "forged"),
            ("destination", "forged"),
        ];
        let shared = written(|out| message(out, Version::V1_2, "/queue/a", headers, 2));
        assert_eq!(shared, "destination:/queue/a\ncontent-length:2\nkind:a\\nb\n\n");
        for (subscriber, expected) in [
            (
                Delivery {
                    subscription: Some("0"),
                    message_id: "7",
                    ack: Some("0:7"),
                },
                "MESSAGE\nsubscription:0\nmessage-id:7\nack:0\\c7\n",
            ),
            (
                Delivery {
                    subscription: None,
                    message_id: "7",
                    ack: None,
                },
                "MESSAGE\nmessage-id:7\n",
            ),
        ] {
            assert_eq!(written(|out| delivery(out, Version::V1_2, &subscriber)), expected);
        }
    }
}
