//! One request to a collector, over HTTP/1.1 or as a unary gRPC call.

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::Request;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, TE, USER_AGENT};
use mainstem_net::http::{Client, Mode, describe};
use tokio::time::timeout;

use crate::config::Protocol;
use crate::failure::{Failure, check_grpc_status, http_failure, quote, text};
use crate::plan::Target;

const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// How long to wait for the body of an error response, which only explains the status.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the compression flag and the length that precede a gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;

/// Returns an HTTP client that keeps its connection to the collector open, with no idle timer.
pub(crate) fn client(target: &Target) -> Client {
    let mode = match target.protocol {
        Protocol::Http => Mode::Http1,
        Protocol::Grpc => Mode::Http2,
    };
    Client::new(target.tls.clone(), mode)
}

/// Sends an encoded message, and returns the encoded response. Follows no redirects.
pub(crate) async fn send(client: &Client, target: &Target, message: &Bytes) -> Result<Bytes, Failure> {
    let exchange = async {
        let response = client.request(build(target, message)?).await?;
        let (head, body) = response.into_parts();
        let reading = Limited::new(body, MAX_RESPONSE_BYTES).collect();
        let body = if head.status.is_success() {
            reading.await?
        } else {
            // The status decides about a retry, even if the body is too large, cut off or late.
            let body = timeout(ERROR_BODY_TIMEOUT, reading).await;
            body.ok().and_then(Result::ok).unwrap_or_default()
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
    if !head.status.is_success() {
        return Err(http_failure(head.status, &head.headers, &body.to_bytes()));
    }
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

fn build(target: &Target, message: &Bytes) -> Result<Request<Full<Bytes>>, Box<dyn Error + Send + Sync>> {
    let gzip = target.gzip;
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
