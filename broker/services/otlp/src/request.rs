//! One request to a collector, over HTTP/1.1 or as a unary gRPC call.

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER, TE, USER_AGENT};
use hyper::{HeaderMap, Request, StatusCode};
use mainstem_net::http::{Client, Mode, describe};

use crate::config::Protocol;
use crate::plan::Target;

const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// A collector's explanation is cut to this length for the log.
const MAX_MESSAGE_CHARS: usize = 200;
/// Size of the compression flag and the length that precede a gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;
/// The gRPC statuses that are retried: CANCELLED, DEADLINE_EXCEEDED, ABORTED, OUT_OF_RANGE, UNAVAILABLE and DATA_LOSS.
const TRANSIENT_GRPC_CODES: [&str; 6] = ["1", "4", "10", "11", "14", "15"];
const RESOURCE_EXHAUSTED: &str = "8";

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

/// Returns an HTTP client that keeps its connection to the collector open, with no idle timer.
pub(crate) fn client(target: &Target) -> Client {
    let mode = match target.protocol {
        Protocol::Http => Mode::Http1,
        Protocol::Grpc => Mode::Http2,
    };
    Client::new(target.tls.clone(), mode)
}

/// Sends an encoded message, and returns the encoded response. Follows no redirects.
pub(crate) async fn send(
    client: &Client,
    target: &Target,
    message: &Bytes,
    gzip: bool,
) -> Result<Bytes, Failure> {
    let exchange = async {
        let response = client.request(build(target, message, gzip)?).await?;
        let (head, body) = response.into_parts();
        // Skip the body of an error response, which may be a large page.
        let body = if head.status.is_success() {
            Some(Limited::new(body, MAX_RESPONSE_BYTES).collect().await?)
        } else {
            None
        };
        Ok::<_, Box<dyn Error + Send + Sync>>((head, body))
    };
    let (head, body) = exchange.await.map_err(|error| {
        // An oversized response is not retried: the collector may have accepted the data, so a retry would duplicate it.
        if error.is::<LengthLimitError>() {
            Failure::permanent("the response is too large".to_owned())
        } else if error
            .source()
            .and_then(|cause| cause.downcast_ref())
            .is_some_and(hyper::Error::is_parse)
        {
            Failure::transient(format!(
                "{} (a gRPC port needs the protocol grpc)",
                quote(&describe(&*error))
            ))
        } else {
            Failure::transient(quote(&describe(&*error)))
        }
    })?;
    let Some(body) = body else {
        return Err(http_failure(head.status, &head.headers));
    };
    // Detect an endpoint that points at a trace viewer's web UI, which answers any path with an HTML page.
    if text(&head.headers, CONTENT_TYPE.as_str()).is_some_and(|kind| kind.starts_with("text/html")) {
        return Err(Failure::permanent("the response is a web page".to_owned()));
    }
    if target.protocol == Protocol::Http {
        return Ok(body.to_bytes());
    }
    // The gRPC status is in the trailers, or in the headers if the response has no message.
    check_grpc_status(body.trailers().unwrap_or(&head.headers))?;
    Ok(grpc_message(&body.to_bytes()).unwrap_or_default())
}

fn build(
    target: &Target,
    message: &Bytes,
    gzip: bool,
) -> Result<Request<Full<Bytes>>, Box<dyn Error + Send + Sync>> {
    let mut body = message.clone();
    if gzip {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message)?;
        body = encoder.finish()?.into();
    }
    let builder =
        Request::post(&target.url).header(USER_AGENT, concat!("mainstem/", env!("CARGO_PKG_VERSION")));
    let (mut builder, encoding_header) = match target.protocol {
        Protocol::Http => (
            builder.header(CONTENT_TYPE, "application/x-protobuf"),
            CONTENT_ENCODING.as_str(),
        ),
        Protocol::Grpc => {
            let length = u32::try_from(body.len())?.to_be_bytes();
            body = [&[u8::from(gzip)][..], &length, &body].concat().into();
            (
                builder
                    .header(CONTENT_TYPE, "application/grpc")
                    .header(TE, "trailers"),
                "grpc-encoding",
            )
        }
    };
    if gzip {
        builder = builder.header(encoding_header, "gzip");
    }
    let mut request = builder.body(Full::new(body))?;
    request.headers_mut().extend(target.headers.clone());
    Ok(request)
}

fn http_failure(status: StatusCode, headers: &HeaderMap) -> Failure {
    let seconds = text(headers, RETRY_AFTER.as_str()).and_then(|seconds| seconds.parse::<u32>().ok());
    Failure {
        cause: format!("HTTP status {status}"),
        retry_after: matches!(status.as_u16(), 429 | 502..=504)
            .then(|| Duration::from_secs(seconds.unwrap_or(0).into())),
    }
}

fn check_grpc_status(headers: &HeaderMap) -> Result<(), Failure> {
    let code = match text(headers, "grpc-status") {
        Some("0") => return Ok(()),
        Some(code) => code,
        None => return Err(Failure::permanent("the response has no gRPC status".to_owned())),
    };
    let message = percent_encoding::percent_decode_str(text(headers, "grpc-message").unwrap_or_default());
    let cause = quote(&format!("gRPC status {code} {}", message.decode_utf8_lossy()));
    // `RESOURCE_EXHAUSTED` with details (`RetryInfo`) means throttling. Without details, the request is too large.
    let is_throttled = code == RESOURCE_EXHAUSTED && headers.contains_key("grpc-status-details-bin");
    if is_throttled || TRANSIENT_GRPC_CODES.contains(&code) {
        Err(Failure::transient(cause))
    } else {
        Err(Failure::permanent(cause))
    }
}

/// Extracts the message from a gRPC response body. The server may have compressed it if the request was compressed.
fn grpc_message(body: &[u8]) -> Option<Bytes> {
    let (prefix, message) = body.split_at_checked(GRPC_PREFIX_BYTES)?;
    if prefix[0] == 0 {
        return Some(Bytes::copy_from_slice(message));
    }
    let mut plain = Vec::new();
    GzDecoder::new(message)
        .take(MAX_RESPONSE_BYTES as u64)
        .read_to_end(&mut plain)
        .ok()?;
    Some(plain.into())
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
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

    #[test]
    fn only_transient_statuses_are_retried() {
        let http = |status, after| {
            http_failure(
                StatusCode::from_u16(status).unwrap(),
                &headers(&[("retry-after", after)]),
            )
            .retry_after
        };
        assert_eq!(http(429, "7"), Some(Duration::from_secs(7)));
        assert_eq!(http(503, "99999999999999999999"), Some(Duration::ZERO));
        assert_eq!([http(302, "1"), http(400, "1"), http(500, "1")], [None; 3]);

        let is_retried = |pairs: &[_]| {
            check_grpc_status(&headers(pairs))
                .unwrap_err()
                .retry_after
                .is_some()
        };
        assert!(is_retried(&[("grpc-status", "14")]));
        assert!(is_retried(&[
            ("grpc-status", "8"),
            ("grpc-status-details-bin", "AA")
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
