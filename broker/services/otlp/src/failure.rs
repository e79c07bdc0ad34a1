//! Reads a collector's refusal: its reason, and whether and when to retry.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hyper::header::{CONTENT_TYPE, RETRY_AFTER};
use hyper::{HeaderMap, StatusCode};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use prost::Message;

/// A collector's explanation is cut to this length for the log.
const MAX_MESSAGE_CHARS: usize = 200;
/// The gRPC statuses that are retried: CANCELLED, DEADLINE_EXCEEDED, ABORTED, OUT_OF_RANGE, UNAVAILABLE and DATA_LOSS.
const TRANSIENT_GRPC_CODES: [&str; 6] = ["1", "4", "10", "11", "14", "15"];
const RESOURCE_EXHAUSTED: &str = "8";

/// The fields of `google.rpc.Status` that the exporter reads.
#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.RetryInfo`, with which a gRPC collector asks for a pause.
#[derive(Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

/// Why a collector did not take a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) cause: String,
    /// The minimum delay before a retry; `None` if the failure is permanent.
    pub(crate) retry_after: Option<Duration>,
}

impl Failure {
    pub(crate) fn transient(cause: String) -> Self {
        Self {
            cause,
            retry_after: Some(Duration::ZERO),
        }
    }

    pub(crate) fn permanent(cause: String) -> Self {
        Self {
            cause,
            retry_after: None,
        }
    }
}

pub(crate) fn http_failure(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Failure {
    let cause = match quote(&http_reason(headers, body)).as_str() {
        "" => format!("HTTP status {status}"),
        reason => format!("HTTP status {status}: {reason}"),
    };
    if !matches!(status.as_u16(), 429 | 502..=504) {
        return Failure::permanent(cause);
    }
    Failure {
        cause,
        retry_after: Some(http_retry_delay(headers).unwrap_or_default()),
    }
}

/// The explanation in an error's body, which may be empty. OTLP prescribes a `Status`, but proxies answer with text or JSON.
fn http_reason(headers: &HeaderMap, body: &[u8]) -> String {
    let content_type = text(headers, CONTENT_TYPE.as_str()).unwrap_or_default();
    if content_type.starts_with("text/plain") || content_type.contains("json") {
        return String::from_utf8_lossy(body).into_owned();
    }
    Status::decode(body).unwrap_or_default().message
}

/// Reads `Retry-After`, which is a number of seconds or a date.
fn http_retry_delay(headers: &HeaderMap) -> Option<Duration> {
    let value = text(headers, RETRY_AFTER.as_str())?;
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = DateTimeParser::new().parse_timestamp(value).ok()?;
    date.duration_since(Timestamp::now()).try_into().ok()
}

pub(crate) fn check_grpc_status(headers: &HeaderMap) -> Result<(), Failure> {
    let code = match text(headers, "grpc-status") {
        Some("0") => return Ok(()),
        Some(code) => code,
        None => return Err(Failure::permanent("the response has no gRPC status".to_owned())),
    };
    let message = percent_encoding::percent_decode_str(text(headers, "grpc-message").unwrap_or_default());
    let cause = quote(&format!("gRPC status {code} {}", message.decode_utf8_lossy()));
    let retry_after = if TRANSIENT_GRPC_CODES.contains(&code) {
        Some(grpc_retry_delay(headers).unwrap_or_default())
    } else if code == RESOURCE_EXHAUSTED {
        // With `RetryInfo`, this status means throttling. Without it, the request is too large.
        grpc_retry_delay(headers)
    } else {
        None
    };
    Err(Failure { cause, retry_after })
}

/// Reads the `RetryInfo` among a status's details. A missing or negative delay counts as zero.
fn grpc_retry_delay(headers: &HeaderMap) -> Option<Duration> {
    // Padding is optional in gRPC's binary headers.
    let encoded = text(headers, "grpc-status-details-bin")?.trim_end_matches('=');
    let status = Status::decode(&*STANDARD_NO_PAD.decode(encoded).ok()?).ok()?;
    let mut details = status.details.iter();
    let info = details.find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&*info.value)
        .ok()?
        .retry_delay
        .unwrap_or_default();
    if delay.seconds < 0 {
        return Some(Duration::ZERO);
    }
    Some(delay.try_into().unwrap_or_default())
}

pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Makes a collector's text safe for the log.
pub(crate) fn quote(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    text.trim()
        .chars()
        .take(MAX_MESSAGE_CHARS)
        .map(printable)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn details(kind: &str, seconds: i64, nanos: i32) -> String {
        let retry_delay = Some(prost_types::Duration { seconds, nanos });
        let status = Status {
            message: String::new(),
            details: vec![prost_types::Any {
                type_url: format!("type.googleapis.com/google.rpc.{kind}"),
                value: RetryInfo { retry_delay }.encode_to_vec(),
            }],
        };
        base64::engine::general_purpose::STANDARD.encode(status.encode_to_vec())
    }

    #[test]
    fn retry_info_sets_the_delay_of_statuses_that_may_be_retried() {
        for (code, details, millis) in [
            ("14", details("RetryInfo", 4, 500_000_000), Some(4_500)),
            ("8", details("RetryInfo", 4, 0), Some(4_000)),
            ("8", details("RetryInfo", i64::MIN, -1), Some(0)),
            ("8", details("QuotaFailure", 4, 0), None),
            ("3", details("RetryInfo", 4, 0), None),
            ("14", "not base64".to_owned(), Some(0)),
        ] {
            let headers = headers(&[("grpc-status", code), ("grpc-status-details-bin", &details)]);
            let failure = check_grpc_status(&headers).unwrap_err();
            assert_eq!(
                failure.retry_after,
                millis.map(Duration::from_millis),
                "{code} {details}"
            );
        }
    }

    #[test]
    fn an_http_error_quotes_its_reason_but_no_web_page() {
        for (content_type, body, reason) in [
            ("application/x-protobuf", "\x08\x03\x12\x03a\nb", ": a b"),
            ("application/x-protobuf", "\x12\x7fa", ""),
            ("text/plain; charset=utf-8", "no tenant\n", ": no tenant"),
            ("application/json", "[1]", ": [1]"),
            ("text/html", "<html>", ""),
        ] {
            let headers = headers(&[("content-type", content_type)]);
            let failure = http_failure(StatusCode::BAD_REQUEST, &headers, body.as_bytes());
            assert_eq!(failure.cause, format!("HTTP status 400 Bad Request{reason}"));
        }
    }

    #[test]
    fn only_transient_statuses_are_retried() {
        let http = |status, after| {
            http_failure(
                StatusCode::from_u16(status).unwrap(),
                &headers(&[("retry-after", after)]),
                b"",
            )
            .retry_after
        };
        assert_eq!(http(429, "7"), Some(Duration::from_secs(7)));
        assert_eq!(http(503, "99999999999999999999"), Some(Duration::ZERO));
        assert_eq!(http(503, "Sun, 06 Nov 1994 08:49:37 GMT"), Some(Duration::ZERO));
        assert!(http(503, "Fri, 01 Jan 2100 00:00:00 GMT") > Some(Duration::ZERO));
        assert_eq!([http(302, "1"), http(400, "1"), http(500, "1")], [None; 3]);

        let throttled = details("RetryInfo", 0, 0);
        let is_retried = |pairs: &[_]| {
            check_grpc_status(&headers(pairs))
                .unwrap_err()
                .retry_after
                .is_some()
        };
        assert!(is_retried(&[("grpc-status", "14")]));
        assert!(is_retried(&[
            ("grpc-status", "8"),
            ("grpc-status-details-bin", &throttled)
        ]));
        assert!(
            !is_retried(&[("grpc-status", "8")]) && !is_retried(&[("grpc-status", "3")]) && !is_retried(&[])
        );
    }

    #[test]
    fn a_collectors_text_stays_on_one_line() {
        let failure = check_grpc_status(&headers(&[("grpc-status", "3"), ("grpc-message", "a%0Ab%1B")]));
        assert_eq!(failure.unwrap_err().cause, "gRPC status 3 a b ");
    }
}
