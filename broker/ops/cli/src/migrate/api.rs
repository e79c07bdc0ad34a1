//! JetStream API requests that preserve the response's error code.

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Server;

pub(super) const STREAM_NOT_FOUND: u32 = 10059;
pub(super) const NO_MESSAGE: u32 = 10037;
const UNAVAILABLE: u32 = 10008;

#[derive(Debug, Default, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{description} ({err_code})")]
pub(super) struct Refusal {
    pub(super) err_code: u32,
    description: String,
}

pub(super) fn error_code(error: &anyhow::Error) -> Option<u32> {
    error.downcast_ref::<Refusal>().map(|refusal| refusal.err_code)
}

/// Whether a leader change or a lost connection can explain the error.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    error.is::<async_nats::RequestError>() || error_code(error) == Some(UNAVAILABLE)
}

pub(super) async fn request(server: &Server, subject: &str, body: Vec<u8>) -> Result<async_nats::Message> {
    let request = server
        .client
        .request(format!("{}.{subject}", server.api_prefix), body.into());
    match request.await {
        Ok(response) => Ok(response),
        Err(error) => {
            let refusal = server.last_server_error.borrow().clone();
            ensure!(!refusal.contains(subject), "{refusal}");
            Err(error).with_context(|| subject.to_owned())
        }
    }
}

pub(super) async fn send(server: &Server, subject: &str, body: Vec<u8>) -> Result<Value> {
    let response: Value = serde_json::from_slice(&request(server, subject, body).await?.payload)?;
    match response.get("error") {
        Some(error) => Err(Refusal::deserialize(error)?.into()),
        None => Ok(response),
    }
}

pub(super) async fn call(server: &Server, subject: &str, body: &Value) -> Result<Value> {
    send(server, subject, body.to_string().into_bytes()).await
}

pub(super) async fn info(server: &Server, stream: &str) -> Result<Value> {
    call(server, &format!("STREAM.INFO.{stream}"), &json!({})).await
}

/// Returns a stream's info, or `None` if the stream does not exist.
pub(super) async fn find(server: &Server, stream: &str) -> Result<Option<Value>> {
    match info(server, stream).await {
        Err(error) if error_code(&error) == Some(STREAM_NOT_FOUND) => Ok(None),
        info => info.map(Some),
    }
}

/// Sends a `STREAM.IMPORT` request that has only the header line `head`, and no messages.
pub(super) async fn import(server: &Server, stream: &str, head: &Value) -> Result<()> {
    let body = format!("{head}\n").into_bytes();
    send(server, &format!("STREAM.IMPORT.{stream}"), body)
        .await
        .map(drop)
}

/// Fetches all pages of a list.
pub(super) async fn list(server: &Server, subject: &str, field: &str) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    loop {
        let page = call(server, subject, &json!({"offset": all.len()})).await?;
        ensure!(
            items(&page["missing"]).is_empty(),
            "these {field} are offline: {}",
            page["missing"]
        );
        all.extend_from_slice(items(&page[field]));
        if items(&page[field]).is_empty() || all.len() as u64 >= number(&page["total"]) {
            return Ok(all);
        }
    }
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Parses a timestamp into nanoseconds since the Unix epoch; 0 if it is unset or invalid.
pub(super) fn parse_unix_nanos(time: &str) -> u64 {
    let time = time.parse::<jiff::Timestamp>().ok();
    time.and_then(|time| time.as_nanosecond().try_into().ok())
        .unwrap_or(0)
}
