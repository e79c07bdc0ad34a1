//! Producing: a stream of concatenated JSON objects, or a batch. Each record has its own outcome.

mod submit;

use std::collections::HashSet;

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use bytes::{Buf as _, Bytes, BytesMut};
use front_http_common::JsonScanner;
use futures_util::{StreamExt as _, stream};
use mainstem_core::budget::Charge;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::submit::{PendingReceipts, Receipt, submit};
use crate::rest::error::{Code, Error, Result};
use crate::rest::request::{BoundedList, Context, Lenient, parse};

/// Maximum number of records submitted together.
const MAX_RECORDS: usize = 1000;
/// Maximum number of submitted batches per streaming request that may await their commit at once.
const MAX_PENDING_BATCHES: usize = 4;

/// Splits a request body into JSON objects.
struct RecordStreamReader {
    context: Context,
    body: Body,
    buffer: BytesMut,
    scanner: JsonScanner,
    charge: Charge,
    /// A parse error, reported after the objects that precede it.
    error: Option<Error>,
}

impl RecordStreamReader {
    /// Returns the complete objects received so far; an empty list at the end of the body.
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        let mut objects = Vec::new();
        loop {
            while objects.len() < MAX_RECORDS && self.error.is_none() {
                match self.split_next_object() {
                    Ok(Some(object)) => objects.push(object),
                    Ok(None) => break,
                    Err(error) => self.error = Some(error),
                }
            }
            if !objects.is_empty() {
                self.context.caller.refresh()?;
                return Ok(objects);
            }
            self.error.take().map_or(Ok(()), Err)?;
            self.charge.set(self.buffer.len());
            match self
                .context
                .caller
                .next_chunk(&mut self.body, &mut self.charge)
                .await?
            {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(objects),
                None => {
                    return Err(
                        Code::BAD_REQUEST.with_message("malformed JSON: the body ends inside a record")
                    );
                }
            }
        }
    }

    /// Like [`next`](Self::next), but waits for the quota.
    async fn next_paced(&mut self) -> Result<Vec<Bytes>> {
        let objects = self.next().await?;
        if !objects.is_empty() {
            self.context
                .caller
                .pace_messages(objects.len(), total_bytes(&objects), None)
                .await?;
        }
        Ok(objects)
    }

    fn split_next_object(&mut self) -> Result<Option<Bytes>> {
        self.buffer
            .advance(self.buffer.len() - self.buffer.trim_ascii_start().len());
        match self.buffer.first() {
            // Releases the allocation of a large record.
            None => self.buffer = BytesMut::new(),
            Some(b'{') => {}
            Some(_) => return Err(Code::BAD_REQUEST.with_message("malformed JSON: expected an object")),
        }
        let length = self.scanner.scan(&self.buffer)?;
        let limit = self.context.caller.config().max_body_bytes;
        if length.unwrap_or(self.buffer.len()) > limit {
            return Err(
                Code::TOO_LARGE.with_message(format!("record is too large (rest.max_body is {limit} bytes)"))
            );
        }
        Ok(length.map(|length| self.buffer.split_to(length).freeze()))
    }
}

pub(super) async fn stream(context: Context, body: Body) -> Result<impl IntoResponse> {
    let mut input = RecordStreamReader {
        charge: context.caller.charge(),
        context,
        body,
        buffer: BytesMut::new(),
        scanner: JsonScanner::default(),
        error: None,
    };
    // Reading before responding also answers `Expect: 100-continue`.
    let first = input.next().await?;
    if first.is_empty() {
        return Err(Code::INVALID_PAYLOAD.with_message("the request body is empty"));
    }
    input
        .context
        .caller
        .admit_messages(first.len(), total_bytes(&first))
        .await?;
    let first = submit(&input.context, first).await;
    let rest = stream::unfold(Some(input), |input| async move {
        let mut input = input?;
        match input.next_paced().await {
            Ok(objects) if objects.is_empty() => None,
            Ok(objects) => Some((submit(&input.context, objects).await, Some(input))),
            Err(error) => Some((PendingReceipts::failed(&error, 1), None)),
        }
    });
    let lines = stream::iter([first])
        .chain(rest)
        .map(render_outcome_lines)
        .buffered(MAX_PENDING_BATCHES);
    Ok(([(CONTENT_TYPE, super::JSON)], Body::from_stream(lines)))
}

fn total_bytes(objects: &[Bytes]) -> usize {
    objects.iter().map(Bytes::len).sum()
}

async fn render_outcome_lines(pending: PendingReceipts) -> serde_json::Result<Vec<u8>> {
    #[derive(Serialize)]
    struct Success {
        error_code: u16,
        #[serde(flatten)]
        receipt: Receipt,
    }
    let mut lines = Vec::new();
    for outcome in pending.outcomes().await {
        match outcome {
            Ok(receipt) => serde_json::to_writer(
                &mut lines,
                &Success {
                    error_code: 200,
                    receipt,
                },
            )?,
            Err(error) => serde_json::to_writer(&mut lines, &error)?,
        }
        lines.extend_from_slice(b"\r\n");
    }
    Ok(lines)
}

#[derive(Deserialize)]
struct Batch<'a> {
    #[serde(borrow)]
    entries: BoundedList<&'a RawValue, MAX_RECORDS>,
}

#[derive(Deserialize)]
struct EntryId {
    id: Lenient<String>,
}

#[derive(Serialize)]
struct EntryOutcome<T> {
    id: String,
    #[serde(flatten)]
    outcome: T,
}

#[derive(Default, Serialize)]
struct BatchResponse {
    successes: Vec<EntryOutcome<Receipt>>,
    failures: Vec<EntryOutcome<Error>>,
}

pub(super) async fn batch(context: Context, body: Bytes) -> Result<impl IntoResponse> {
    let entries: Vec<_> = parse::<Batch<'_>>(&body)?
        .entries
        .0
        .iter()
        .map(|entry| body.slice_ref(entry.get().as_bytes()))
        .collect();
    let ids: Vec<_> = entries
        .iter()
        .filter_map(|entry| Some(parse::<EntryId>(entry).ok()?.id.0))
        .collect();
    if entries.is_empty() || ids.iter().collect::<HashSet<_>>().len() < entries.len() {
        return Err(Code::INVALID_BATCH
            .with_message("a batch needs at least one entry, and each entry a distinct id"));
    }
    context.caller.admit_messages(entries.len(), body.len()).await?;
    let mut response = BatchResponse::default();
    for (outcome, id) in submit(&context, entries)
        .await
        .outcomes()
        .await
        .into_iter()
        .zip(ids)
    {
        match outcome {
            Ok(outcome) => response.successes.push(EntryOutcome { id, outcome }),
            Err(outcome) => response.failures.push(EntryOutcome { id, outcome }),
        }
    }
    Ok((StatusCode::MULTI_STATUS, Json(response)))
}
