//! Parses the `Nats-*` headers of a publish into conditions for the stream.

use mainstem_core::Source;
use mainstem_routing::{Admission, Ingest, Message};
use mainstem_streams::StreamRef;
use mainstem_streams::command::{Conditions, Rollup};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::error::Error;
use mainstem_streams::timed;

use super::error::{ApiError, MessageFeature};
use super::events::PubAckWriter;
use super::{JetStream, headers};

/// The feature headers that a publish may carry.
#[derive(Clone, Copy, Default)]
pub(super) struct AllowedHeaders {
    increment: bool,
    /// TTL and schedule headers, which routing validates.
    timed: bool,
    batch: bool,
}

impl AllowedHeaders {
    pub(super) fn in_batch(stream: &StreamRef) -> Self {
        Self {
            increment: stream.is_counter(),
            timed: stream.is_timed(),
            batch: true,
        }
    }
}

impl Admission for JetStream {
    fn admit<'a>(&self, stream: &StreamRef, reply: &[u8], headers: &'a [u8]) -> Option<Conditions<'a>> {
        let refuse = |error: &ApiError| {
            if !reply.is_empty() && !stream.is_no_ack() {
                let mut pub_acks = PubAckWriter::new(&self.account(stream.account()));
                pub_acks.push_refused(reply, stream.name(), error);
                pub_acks.send(&self.front.node);
            }
        };
        let allowed = AllowedHeaders {
            increment: stream.is_counter(),
            timed: stream.is_timed(),
            batch: false,
        };
        parse(reply, headers, allowed).inspect_err(refuse).ok()
    }

    fn user(&self, source: Source) -> Box<str> {
        let grant = super::attribution::requesting_user(source, None, b"");
        self.front.access.to_route_grant(&grant).into()
    }

    fn take_batched(&self, to: &Ingest, message: &Message<'_>, reply: &[u8]) -> bool {
        self.batches.try_accept(to, message, reply)
    }
}

/// Parses a publish's conditions. Fails if it requests something invalid or unsupported.
#[inline]
fn parse<'a>(reply: &[u8], headers: &'a [u8], allowed: AllowedHeaders) -> Result<Conditions<'a>, ApiError> {
    match headers {
        _ if reply.ends_with(super::batch::FAST_SUFFIX) => {
            Err(ApiError::feature_disabled(MessageFeature::FastBatch))
        }
        [] => Ok(Conditions::default()),
        headers => parse_conditions(headers, allowed),
    }
}

/// Parses the conditions in one pass over the headers. If a header is repeated, the first value wins.
pub(super) fn parse_conditions(block: &[u8], allowed: AllowedHeaders) -> Result<Conditions<'_>, ApiError> {
    let mut conditions = Conditions::default();
    let mut seen = SeenHeaders::default();
    for (name, value) in headers::lines(block) {
        let Some(name) = name.strip_prefix(b"Nats-") else {
            continue;
        };
        seen.timed |= name == b"TTL" || name.starts_with(b"Schedule");
        let is_allowed = (allowed.increment && name == b"Incr") || (allowed.batch && name == b"Batch-Id");
        if !value.is_empty() && !is_allowed {
            seen.apply_header(name, value, &mut conditions)?;
        }
    }
    if seen.timed && !allowed.timed {
        timed::prepare(&StreamConfig::default(), b"", block, None, 0)?;
    }
    if seen.expected_subject && conditions.expected_last_subject_seq.is_none() {
        return Err(ApiError::from(Error::ExpectedSubjectSeqMissing));
    }
    Ok(conditions)
}

/// Tracks which headers have been seen, for those whose presence [`Conditions`] does not record.
#[derive(Default)]
struct SeenHeaders {
    expected_subject: bool,
    timed: bool,
    rollup: bool,
}

impl SeenHeaders {
    /// Applies one header. `name` lacks the `Nats-` prefix.
    fn apply_header<'a>(
        &mut self,
        name: &[u8],
        value: &'a [u8],
        conditions: &mut Conditions<'a>,
    ) -> Result<(), ApiError> {
        match name {
            b"Msg-Id" if conditions.msg_id.is_empty() => conditions.msg_id = value,
            b"Expected-Stream" => {
                conditions.expected_stream.get_or_insert(value);
            }
            b"Expected-Last-Sequence" => {
                conditions.expected_last_seq.get_or_insert(headers::number(value));
            }
            b"Expected-Last-Msg-Id" => {
                conditions.expected_last_msg_id.get_or_insert(value);
            }
            b"Expected-Last-Subject-Sequence" => {
                let seq = headers::number(value);
                conditions.expected_last_subject_seq.get_or_insert(seq);
            }
            b"Expected-Last-Subject-Sequence-Subject" => {
                self.expected_subject = true;
                conditions.expected_subject.get_or_insert(value);
            }
            b"Rollup" if !self.rollup => {
                self.rollup = true;
                conditions.rollup = parse_rollup(value)?;
            }
            other => return disabled_feature_error(other, value).map_or(Ok(()), Err),
        }
        Ok(())
    }
}

fn parse_rollup(value: &[u8]) -> Result<Rollup, ApiError> {
    match value.to_ascii_lowercase().as_slice() {
        b"sub" => Ok(Rollup::Subject),
        b"all" => Ok(Rollup::All),
        other => {
            let value = String::from_utf8_lossy(other);
            let reason = format!("rollup value invalid: {value:?}");
            Err(ApiError::from(Error::RollupFailed(reason.into())))
        }
    }
}

/// Returns the error for a header that needs a feature the stream does not enable. `name` lacks the `Nats-` prefix.
fn disabled_feature_error(name: &[u8], value: &[u8]) -> Option<ApiError> {
    let feature = match name {
        b"Incr" if is_integer(value) => MessageFeature::Counter,
        b"Incr" => return Some(ApiError::new(400, 10171, "message counter increment is invalid")),
        b"Batch-Id" => MessageFeature::Batch,
        _ => return None,
    };
    Some(ApiError::feature_disabled(feature))
}

fn is_integer(value: &[u8]) -> bool {
    let digits = value
        .strip_prefix(b"+")
        .or(value.strip_prefix(b"-"))
        .unwrap_or(value);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &str) -> Result<String, u16> {
        let block = format!("NATS/1.0\r\n{lines}\r\n\r\n");
        parse(b"r", block.as_bytes(), AllowedHeaders::default())
            .map(|conditions| format!("{conditions:?}"))
            .map_err(|error| error.err_code)
    }

    #[test]
    fn conditions_are_read() {
        let lines = "Nats-Msg-Id: one\r\nNats-Expected-Stream: S\r\nNats-Expected-Last-Sequence: 7\r\n\
                     Nats-Expected-Last-Msg-Id: zero\r\nNats-Expected-Last-Subject-Sequence: 3\r\n\
                     Nats-Expected-Last-Subject-Sequence-Subject: a.*\r\nNats-Rollup: ALL\r\nOther: x";
        let expected = Conditions {
            msg_id: b"one",
            expected_stream: Some(b"S"),
            expected_last_seq: Some(7),
            expected_last_msg_id: Some(b"zero"),
            expected_last_subject_seq: Some(3),
            expected_subject: Some(b"a.*"),
            rollup: Rollup::All,
            ..Conditions::default()
        };
        assert_eq!(read(lines), Ok(format!("{expected:?}")));
        assert_eq!(read("Other: x"), Ok(format!("{:?}", Conditions::default())));
        let twice = read("Nats-Msg-Id: one\r\nNats-Msg-Id: two");
        assert!(twice.is_ok_and(|conditions| conditions.contains(&format!("{:?}", b"one"))));
    }

    #[test]
    fn invalid_or_disabled_feature_headers_are_refused() {
        assert_eq!(read("Nats-TTL: 1s"), Err(10166));
        for valid in ["never", "NEVER", "60"] {
            assert_eq!(read(&format!("Nats-TTL: {valid}")), Err(10166), "{valid}");
        }
        for invalid in ["0", "500ms", "soon", "-1"] {
            assert_eq!(read(&format!("Nats-TTL: {invalid}")), Err(10165), "{invalid}");
        }
        assert_eq!(read("Nats-Incr: +1"), Err(10168));
        assert_eq!(read("Nats-Incr: one"), Err(10171));
        assert_eq!(read("Nats-Batch-Id: b"), Err(10174));
        assert_eq!(read("Nats-Schedule: @at 2040-01-01T00:00:00Z"), Err(10188));
        assert_eq!(read("Nats-Rollup: half"), Err(10111));
        assert_eq!(read("Nats-Expected-Last-Subject-Sequence-Subject: a"), Err(10193));
        let fast = parse(b"_INBOX.x.id.10.ok.1.0.$FI", b"", AllowedHeaders::default());
        assert_eq!(fast.map_err(|error| error.err_code).err(), Some(10205));
    }

    #[test]
    fn empty_and_unknown_headers_are_accepted() {
        for lines in ["Nats-TTL:", "Nats-Other: 1", "Nats-Msg-Id:"] {
            assert!(read(lines).is_ok(), "{lines}");
        }
    }
}
