//! Ack subjects of deliveries, and the acknowledgement payloads sent to them.
//!
//! Deliveries carry `$JS.ACK.<stream>.<consumer>.<delivered>.<stream seq>.<consumer seq>.<timestamp ns>.<pending>`. The long
//! form has a leading domain and account hash, and optional trailing tokens. It is used wherever the other side of a leaf link
//! could take an acknowledgement for its own.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::domain::{self, Domain};
use mainstem_routing::sources::digest;
use mainstem_streams::{Ack, AckKind, ConsumerRef, Delivery};
use mainstem_text::duration;

use super::json::request::Nak;
use super::pull;

pub(crate) const PREFIX: &str = "$JS.ACK.";
pub(crate) const FILTER: &str = "$JS.ACK.>";
/// Payload of [`AckKind::Unseen`], used only between nodes.
const UNSEEN_PAYLOAD: &str = "-NAK unseen";
/// Payload of [`AckKind::Return`], used only between nodes.
const RETURN_PAYLOAD: &str = "-NAK return";
/// Payload of [`AckKind::Release`], used only between nodes.
const RELEASE_PAYLOAD: &str = "-NAK release";
/// Starts the payload of [`AckKind::Annotated`], which continues with the annotations in base64, a space and the inner payload.
const ANNOTATED_PREFIX: &str = "+ANNOTATE ";
/// Number of tokens after the prefix, in each of the two forms.
const TOKENS: usize = 7;
const TOKENS_WITH_DOMAIN: usize = 9;

/// The fields of an ack subject that identify a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckSubject<'a> {
    pub(crate) stream: &'a str,
    pub(crate) consumer: &'a str,
    pub(crate) delivered: u64,
    pub(crate) stream_seq: u64,
    pub(crate) consumer_seq: u64,
}

impl<'a> AckSubject<'a> {
    pub(crate) fn parse(subject: &'a [u8]) -> Option<Self> {
        let subject = std::str::from_utf8(subject).ok()?.strip_prefix(PREFIX)?;
        let count = subject.bytes().filter(|&byte| byte == b'.').count() + 1;
        let skipped = match count {
            TOKENS => 0,
            TOKENS_WITH_DOMAIN.. => 2,
            _ => return None,
        };
        let mut tokens = subject.split('.').skip(skipped);
        let stream = tokens.next()?;
        let consumer = tokens.next()?;
        // As in nats-server, a non-numeric token becomes a number that matches no delivery.
        let mut number = || Some(tokens.next()?.parse().unwrap_or(u64::MAX));
        Some(Self {
            stream,
            consumer,
            delivered: number()?,
            stream_seq: number()?,
            consumer_seq: number()?,
        })
    }
}

/// Converts an acknowledgement or flow control subject to the long form, if it is given to a subscriber of `to` behind a link, or
/// the other side has a consumer of the same name.
pub(crate) fn qualify(domain: &Domain, account: &Account, to: &[u8], short: &[u8]) -> Option<Vec<u8>> {
    if !domain::is_linked(account, to) && !domain::is_linked(account, short) {
        return None;
    }
    let tokens: Vec<_> = short.splitn(3, |byte| *byte == b'.').collect();
    let (rest, prefix) = tokens.split_last()?;
    let hash = digest(&account.name);
    Some(
        [prefix, &[domain.token().as_bytes(), hash.as_bytes(), rest][..]]
            .concat()
            .join(&b'.'),
    )
}

/// Builds the ack subjects of one consumer's deliveries in a reused buffer.
pub(crate) struct AckSubjectBuilder {
    subject: Vec<u8>,
    prefix_len: usize,
    /// The last timestamp and its digits, cached because messages stored together share a timestamp.
    time: (u64, Vec<u8>),
}

impl AckSubjectBuilder {
    /// Maximum length of the five numeric tokens after the prefix.
    const NUMBERS_BYTES: usize = 5 * 21;

    pub(crate) fn for_consumer(consumer: &ConsumerRef) -> Self {
        Self::new(consumer.stream().name(), consumer.name())
    }

    fn new(stream: &str, name: &str) -> Self {
        let mut subject = [PREFIX, stream, ".", name].concat().into_bytes();
        subject.reserve(Self::NUMBERS_BYTES);
        Self {
            prefix_len: subject.len(),
            subject,
            time: (0, b".0".to_vec()),
        }
    }

    /// Switches to the long form if [`qualify`] does so for this delivery.
    pub(crate) fn qualify(&mut self, domain: &Domain, account: &Account, to: &[u8], delivery: &Delivery<'_>) {
        if let Some(long) = qualify(domain, account, to, self.build(delivery)) {
            self.prefix_len += long.len() - self.subject.len();
            self.subject = long;
        }
    }

    pub(crate) fn build(&mut self, delivery: &Delivery<'_>) -> &[u8] {
        self.subject.truncate(self.prefix_len);
        for number in [delivery.delivered, delivery.stream_seq, delivery.consumer_seq] {
            push_number(&mut self.subject, number);
        }
        let (time_ns, digits) = &mut self.time;
        if std::mem::replace(time_ns, delivery.timestamp_ns) != delivery.timestamp_ns {
            digits.clear();
            push_number(digits, delivery.timestamp_ns);
        }
        self.subject.extend_from_slice(digits);
        push_number(&mut self.subject, delivery.pending);
        &self.subject
    }
}

/// Appends a dot and the number.
fn push_number(out: &mut Vec<u8>, number: u64) {
    out.push(b'.');
    match number {
        0..10 => out.push(b'0' + number as u8),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}

/// Rebuilds the subject of a parsed acknowledgement, for forwarding. The last two tokens are 0, as [`AckSubject`] ignores them.
pub(crate) fn format_subject(consumer: &ConsumerRef, ack: &Ack) -> String {
    let stream = consumer.stream().name();
    let name = consumer.name();
    let Ack {
        delivered,
        stream_seq,
        consumer_seq,
        ..
    } = ack;
    format!("{PREFIX}{stream}.{name}.{delivered}.{stream_seq}.{consumer_seq}.0.0")
}

/// The inverse of [`parse_kind`].
pub(crate) fn format_payload(kind: &AckKind) -> String {
    match kind {
        AckKind::Ack => "+ACK".to_owned(),
        AckKind::Unknown => "?".to_owned(),
        AckKind::Progress => "+WPI".to_owned(),
        AckKind::Nak { delay_ns } => format!("-NAK {{\"delay\":{delay_ns}}}"),
        AckKind::Unseen => UNSEEN_PAYLOAD.to_owned(),
        AckKind::Return => RETURN_PAYLOAD.to_owned(),
        AckKind::Release => RELEASE_PAYLOAD.to_owned(),
        AckKind::Annotated { kind, annotations } => {
            format!(
                "{ANNOTATED_PREFIX}{} {}",
                STANDARD.encode(annotations),
                format_payload(kind)
            )
        }
        AckKind::Term { reason } => format!("+TERM {reason}"),
        AckKind::Next(request) => format!("+NXT {}", pull::write(request)),
    }
}

/// Parses an acknowledgement's payload. `reply` is the reply subject for the pull request of a `+NXT`.
pub(crate) fn parse_kind(payload: &[u8], reply: &Bytes) -> AckKind {
    match payload {
        b"" | b"+ACK" | b"+OK" => AckKind::Ack,
        b"+WPI" => AckKind::Progress,
        _ if payload.starts_with(b"+NXT") => {
            // A `+NXT` with an invalid pull request still acknowledges the message.
            match pull::parse(&payload[4..], reply.clone()) {
                Ok(request) => AckKind::Next(request),
                Err(_) => AckKind::Ack,
            }
        }
        _ if payload == UNSEEN_PAYLOAD.as_bytes() => AckKind::Unseen,
        _ if payload == RETURN_PAYLOAD.as_bytes() => AckKind::Return,
        _ if payload == RELEASE_PAYLOAD.as_bytes() => AckKind::Release,
        _ if payload.starts_with(ANNOTATED_PREFIX.as_bytes()) => {
            parse_annotated(&payload[ANNOTATED_PREFIX.len()..], reply).unwrap_or(AckKind::Unknown)
        }
        _ if payload.starts_with(b"-NAK") => AckKind::Nak {
            delay_ns: nak_delay(&payload[4..]),
        },
        _ if payload.starts_with(b"+TERM") => AckKind::Term {
            reason: String::from_utf8_lossy(payload[5..].trim_ascii()).into_owned(),
        },
        _ => AckKind::Unknown,
    }
}

fn parse_annotated(argument: &[u8], reply: &Bytes) -> Option<AckKind> {
    let (annotations, inner) = std::str::from_utf8(argument).ok()?.split_once(' ')?;
    if inner.starts_with(ANNOTATED_PREFIX) {
        return None;
    }
    Some(AckKind::Annotated {
        kind: Box::new(parse_kind(inner.as_bytes(), reply)),
        annotations: STANDARD.decode(annotations).ok()?.into(),
    })
}

/// Parses the delay after `-NAK`, as JSON or a Go duration string. Anything else gives 0.
fn nak_delay(argument: &[u8]) -> u64 {
    let argument = argument.trim_ascii();
    if argument.starts_with(b"{") {
        let nak: Nak = serde_json::from_slice(argument).unwrap_or_default();
        return u64::try_from(nak.delay).unwrap_or(0);
    }
    std::str::from_utf8(argument)
        .ok()
        .and_then(duration::parse_unsigned)
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use mainstem_streams::PullRequest;

    use super::*;

    #[test]
    fn both_ack_subject_forms_parse() {
        let parsed = AckSubject {
            stream: "S",
            consumer: "c",
            delivered: 1,
            stream_seq: 2,
            consumer_seq: 3,
        };
        for subject in [
            "$JS.ACK.S.c.1.2.3.1790000000000000000.4",
            "$JS.ACK._.HASH.S.c.1.2.3.1790000000000000000.4",
            "$JS.ACK.hub.HASH.S.c.1.2.3.1790000000000000000.4.random",
        ] {
            assert_eq!(AckSubject::parse(subject.as_bytes()), Some(parsed), "{subject}");
        }
        for subject in ["$JS.ACK.S.c.1.2", "$JS.ACK.1.2.3.4.5.6.7.8"] {
            assert_eq!(AckSubject::parse(subject.as_bytes()), None, "{subject}");
        }
    }

    #[test]
    fn ack_subject_encodes_the_delivery_metadata() {
        let frame = Bytes::new();
        let delivery = Delivery {
            subject: b"a",
            headers: b"",
            payload: b"",
            payload_len: 0,
            headers_only: false,
            frame: &frame,
            timestamp_ns: 1_790_000_000_000_000_000,
            stream_seq: 2,
            consumer_seq: 3,
            delivered: 1,
            pending: 4,
            ack: true,
            lead: mainstem_streams::Leadership::default(),
            pinned: None,
            annotations: None,
        };
        let mut replies = AckSubjectBuilder::new("S", "c");
        assert_eq!(
            replies.build(&delivery),
            b"$JS.ACK.S.c.1.2.3.1790000000000000000.4"
        );
        let stream_seq = 10;
        let pending = 0;
        let same_timestamp = Delivery {
            stream_seq,
            pending,
            ..delivery.clone()
        };
        assert_eq!(
            replies.build(&same_timestamp),
            b"$JS.ACK.S.c.1.10.3.1790000000000000000.0"
        );
        let later = Delivery {
            timestamp_ns: 77,
            ..delivery
        };
        assert_eq!(replies.build(&later), b"$JS.ACK.S.c.1.2.3.77.4");
    }

    #[test]
    fn forwarded_ack_payloads_round_trip() {
        let reply = Bytes::from_static(b"inbox");
        let request = PullRequest {
            batch: 7,
            expires_ns: 9,
            no_wait: true,
            max_bytes: 3,
            idle_heartbeat_ns: 4,
            reply: reply.clone(),
            requester: Bytes::new(),
            window: Some(mainstem_streams::Window {
                seen: 8,
                credit: 9,
                is_drain: true,
            }),
            ..PullRequest::default()
        };
        let reason = "bad data".to_owned();
        for ack_kind in [
            AckKind::Ack,
            AckKind::Unknown,
            AckKind::Progress,
            AckKind::Nak { delay_ns: 0 },
            AckKind::Nak { delay_ns: 5 },
            AckKind::Unseen,
            AckKind::Return,
            AckKind::Release,
            AckKind::Annotated {
                kind: Box::new(AckKind::Nak { delay_ns: 0 }),
                annotations: b"\x00 \xff"[..].into(),
            },
            AckKind::Term { reason },
            AckKind::Next(request),
        ] {
            assert_eq!(parse_kind(format_payload(&ack_kind).as_bytes(), &reply), ack_kind);
        }
    }

    #[test]
    fn client_ack_payloads_parse() {
        let kind = |payload: &str| super::parse_kind(payload.as_bytes(), &Bytes::from_static(b"inbox"));
        assert_eq!(kind(""), AckKind::Ack);
        assert_eq!(kind("+ACK"), AckKind::Ack);
        assert_eq!(kind("+WPI"), AckKind::Progress);
        assert_eq!(kind("-NAK"), AckKind::Nak { delay_ns: 0 });
        assert_eq!(kind("-NAK {\"delay\":5000}"), AckKind::Nak { delay_ns: 5000 });
        let delay_ns = 2_000_000_000;
        assert_eq!(kind("-NAK 2s"), AckKind::Nak { delay_ns });
        assert_eq!(kind("-NAK junk"), AckKind::Nak { delay_ns: 0 });
        let reason = "bad data".to_owned();
        assert_eq!(kind("+TERM bad data"), AckKind::Term { reason });
        assert!(matches!(kind("+NXT 5"), AckKind::Next(request) if request.batch == 5));
        assert_eq!(kind("hello"), AckKind::Unknown);
    }
}
