//! JetStream API requests that preserve the response's error code.

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::Server;
use crate::jetstream::{self, Page, STREAM_NOT_FOUND, StreamInfo};
use crate::response::{ApiError, none_if};

pub(super) const NO_MESSAGE: u64 = 10037;
const UNAVAILABLE: u64 = 10008;

/// Whether a leader change or a lost connection can explain the error.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    let is_unavailable = |error: &ApiError| error.err_code == UNAVAILABLE;
    error.is::<async_nats::RequestError>() || error.downcast_ref().is_some_and(is_unavailable)
}

pub(super) async fn request(server: &Server, subject: &str, body: Vec<u8>) -> Result<async_nats::Message> {
    let request = server
        .client
        .request(format!("{}.{subject}", server.api_prefix), body.into());
    let response = async { request.await.with_context(|| subject.to_owned()) };
    // Unlike the target, the origin is not watched for denials as a whole.
    let response = server.unless_denied("_INBOX.", response);
    server.unless_denied(subject, response).await
}

/// Sends a request, and only checks that it succeeded.
pub(super) async fn send(server: &Server, subject: &str, body: Vec<u8>) -> Result<()> {
    jetstream::parse::<IgnoredAny, ApiError>(&request(server, subject, body).await?.payload)??;
    Ok(())
}

pub(super) async fn call<T: DeserializeOwned>(
    server: &Server,
    subject: &str,
    body: &impl Serialize,
) -> Result<T> {
    let response = request(server, subject, serde_json::to_vec(body)?).await?;
    Ok(jetstream::parse::<T, ApiError>(&response.payload)??)
}

pub(super) async fn info(server: &Server, stream: &str) -> Result<StreamInfo> {
    call(server, &format!("STREAM.INFO.{stream}"), &json!({})).await
}

/// Returns a stream's info, or `None` if the stream does not exist.
pub(super) async fn find(server: &Server, stream: &str) -> Result<Option<StreamInfo>> {
    none_if(STREAM_NOT_FOUND, info(server, stream).await)
}

/// Sends a `STREAM.IMPORT` request that has only the header line `head`, and no messages.
pub(super) async fn import(server: &Server, stream: &str, head: &Value) -> Result<()> {
    let body = format!("{head}\n").into_bytes();
    send(server, &format!("STREAM.IMPORT.{stream}"), body).await
}

/// Fetches all pages of a list. Fails if any of its items, which `noun` names, is offline.
pub(super) async fn list<T: DeserializeOwned>(server: &Server, subject: &str, noun: &str) -> Result<Vec<T>> {
    let fetch = async |offset: usize| -> Result<Page<T>> {
        let page: Page<T> = call(server, subject, &json!({"offset": offset})).await?;
        ensure!(
            page.missing.is_empty(),
            "these {noun} are offline: {}",
            json!(page.missing)
        );
        Ok(page)
    };
    Ok(Page::all(fetch).await?.items)
}

/// Whether an amount is above a limit of a stream's configuration.
pub(super) fn exceeds(amount: u64, limit: i64) -> bool {
    limit > 0 && amount > limit.unsigned_abs()
}

/// Formats a name for a message, as a JSON string.
pub(super) fn quoted(name: &str) -> String {
    json!(name).to_string()
}

/// Parses a timestamp into nanoseconds since the Unix epoch; 0 if it is unset or invalid.
pub(super) fn parse_unix_nanos(time: &str) -> u64 {
    let time = time.parse::<jiff::Timestamp>().ok();
    time.and_then(|time| time.as_nanosecond().try_into().ok())
        .unwrap_or(0)
}
