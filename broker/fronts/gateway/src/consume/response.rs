//! Encodes deliveries as a JSON batch or as server-sent events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use front_http_common::{Caller, EVENT_STREAM};
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use utoipa::ToSchema;

use super::source::position;
use super::tracker::Delivery;
use crate::error::{Error, Result};
use crate::session::token::Token;

/// Interval of keep-alive comments on an idle event stream; below the 60 s after which proxies commonly close an idle
/// connection.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

pub(crate) struct Batch {
    /// The subscription's token, from which delivery handles are derived. `None` for a replay, whose IDs are stream positions.
    pub(super) token: Option<Token>,
    pub(super) deliveries: Vec<Delivery>,
    pub(super) cursor: Option<String>,
    pub(super) has_gap: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Messages {
    messages: Vec<Message>,
    /// Pass it as `after` to continue. Set for a replay, and while the subscription is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    /// Messages may have been missed.
    gap: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Message {
    /// The subject, topic, routing key or destination.
    address: String,
    /// The payload, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    /// Any other payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    /// Set if the message is leased, and must be settled.
    #[serde(skip_serializing_if = "Option::is_none")]
    handle: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<String>,
    /// Headers or user properties. A repeated one has an array of values.
    #[schema(value_type = Object)]
    headers: BTreeMap<String, Value>,
    /// The protocol's own fields, such as `qos`, `exchange` or `sequence`.
    #[schema(value_type = Object)]
    properties: Map<String, Value>,
    redelivered: bool,
}

impl Batch {
    fn message(&self, delivery: &Delivery) -> Message {
        let message = &delivery.message;
        let mut headers = BTreeMap::new();
        for (name, value) in &message.headers {
            match headers.entry(name.clone()).or_default() {
                first @ Value::Null => *first = value.as_str().into(),
                Value::Array(values) => values.push(value.as_str().into()),
                first => *first = Value::Array(vec![first.take(), value.as_str().into()]),
            }
        }
        // Payloads with control characters go as base64, since JSON needs six bytes to escape each.
        let is_text = |text: &&str| {
            text.bytes()
                .all(|byte| byte >= b' ' || byte.is_ascii_whitespace())
        };
        let text = std::str::from_utf8(&message.payload).ok().filter(is_text);
        Message {
            address: message.address.clone(),
            data: text.map(str::to_owned),
            data_base64: text.is_none().then(|| STANDARD.encode(&message.payload)),
            handle: self.id(delivery).filter(|_| delivery.is_leased),
            reply_to: message.reply.clone(),
            headers,
            properties: message.properties.clone(),
            redelivered: message.redelivered,
        }
    }

    fn id(&self, delivery: &Delivery) -> Option<String> {
        match self.token {
            Some(token) => Some(token.with_number(delivery.number).to_string()),
            None => position(&delivery.message).map(|position| position.to_string()),
        }
    }

    fn to_events(&self) -> String {
        let gap = self.has_gap.then(|| format_event("event", "gap", &Map::new()));
        let messages = self.deliveries.iter().map(|delivery| {
            format_event(
                "id",
                &self.id(delivery).unwrap_or_default(),
                &self.message(delivery),
            )
        });
        gap.into_iter().chain(messages).collect()
    }
}

/// Formats a server-sent event. JSON has no raw line breaks, so a message cannot forge an event.
fn format_event(field: &str, value: &str, data: &impl Serialize) -> String {
    format!(
        "{field}: {value}\ndata: {}\n\n",
        serde_json::to_string(data).unwrap_or_default()
    )
}

pub(super) struct BatchReceiver {
    pub(super) caller: Caller,
    pub(super) batches: mpsc::Receiver<Box<Result<Batch>>>,
}

impl BatchReceiver {
    /// Waits for the subscription's next batch. Cancel safe.
    async fn next(&mut self) -> Result<Batch> {
        loop {
            tokio::select! {
                biased;
                batch = self.batches.recv() => return batch.map_or_else(|| Err(Error::conflict("another request has taken over the subscription")), |batch| *batch),
                changed = self.caller.wait_for_reload() => changed?,
            }
        }
    }

    pub(super) async fn into_batch(mut self) -> Result {
        let batch = self.next().await?;
        let messages = batch
            .deliveries
            .iter()
            .map(|delivery| batch.message(delivery))
            .collect();
        Ok(Json(Messages {
            messages,
            cursor: batch.cursor,
            gap: batch.has_gap,
        })
        .into_response())
    }

    /// Responds with a stream of server-sent events. It starts with `cursor` as its event ID, so that a client can resume before
    /// it has received a message.
    pub(super) fn into_events(self, cursor: Option<String>) -> Response {
        let first = format!(
            "retry: 1000\n{}\n",
            cursor.map(|cursor| format!("id: {cursor}\n")).unwrap_or_default()
        );
        let rest = stream::unfold(Some(self), |feed| async {
            let mut feed = feed?;
            Some(match tokio::time::timeout(KEEP_ALIVE, feed.next()).await {
                Ok(Ok(batch)) => (feed.caller.reserve_output(batch.to_events().into()), Some(feed)),
                Ok(Err(error)) => (format_event("event", "error", &error).into(), None),
                Err(_) => (":\n\n".into(), Some(feed)),
            })
        });
        let body = Body::from_stream(stream::iter([first.into()]).chain(rest).map(Ok::<_, Infallible>));
        (
            [("content-type", EVENT_STREAM), ("x-accel-buffering", "no")],
            body,
        )
            .into_response()
    }
}
