//! Publishing and getting messages. As in RabbitMQ, both are AMQP operations of the user.

use axum::Json;
use axum::response::IntoResponse;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use front_clients::amqp::{self, Client, Publish};
use front_clients::{Message, Verdict, buffer_limit};
use mainstem_core::auth::Right;
use serde_json::{Value, json};
use wire_amqp::{Properties, ShortBytes, Table};

use super::Reply;
use super::request::{DEFAULT_VHOST, Fields, Request};
use crate::access::audit::audit_publish;
use crate::{Error, Kind, Result};

/// Maximum messages per get request. A request also ends once it holds [`buffer_limit`] bytes.
const MAX_MESSAGES: usize = 1000;

pub(super) async fn publish(request: Request, body: Bytes) -> Reply {
    let actor = request.vhost()?.actor;
    let exchange = request.path("exchange");
    let fields = Fields::parse(&body)?;
    let key = fields.required("routing_key")?;
    let text = fields.required("payload")?;
    let payload = match fields.required("payload_encoding")? {
        "string" => text.as_bytes().to_vec(),
        "base64" => BASE64_STANDARD
            .decode(text.replace(['\r', '\n'], ""))
            .map_err(|error| Kind::Invalid.with(format!("payload is not base64: {error}")))?,
        _ => {
            return Err(Kind::Invalid
                .with("payload_encoding must be string or base64")
                .into());
        }
    };
    let given = Fields(fields.table("properties")?.unwrap_or_default());
    let headers = given.table("headers")?.as_ref().map(amqp::table).transpose()?;
    let message = Publish {
        exchange,
        key,
        mandatory: true,
        properties: properties(&given, headers.as_deref())?,
        payload: &payload,
    };
    let work = async {
        let mut client = Client::connect(&request.service.clients, actor.principal(), DEFAULT_VHOST).await?;
        client.publish(&message).await?;
        match client.confirm().await {
            Ok(()) => Ok(true),
            Err(error) if error.message.starts_with("NO_ROUTE") => Ok(false),
            Err(error) => Err(Error::from(error)),
        }
    };
    let target = format!("exchange {exchange:?}, key {key:?}");
    let routed = audit_publish(&actor, "exchange.publish", &target, work).await?;
    Ok(request.respond_with(json!({ "routed": routed })))
}

fn properties<'a>(given: &'a Fields, headers: Option<&'a [u8]>) -> Result<Properties<'a>> {
    let text = |name| {
        Ok::<_, Error>(
            given
                .text(name)?
                .map(amqp::check_short_string)
                .transpose()?
                .map(|text| ShortBytes(text.as_bytes())),
        )
    };
    Ok(Properties {
        content_type: text("content_type")?,
        content_encoding: text("content_encoding")?,
        headers: headers
            .map(Table::new)
            .transpose()
            .map_err(|error| Kind::Invalid.with(error))?,
        delivery_mode: given.integer("delivery_mode")?,
        priority: given.integer("priority")?,
        correlation_id: text("correlation_id")?,
        reply_to: text("reply_to")?,
        expiration: text("expiration")?,
        message_id: text("message_id")?,
        timestamp: given.integer("timestamp")?,
        kind: text("type")?,
        user_id: text("user_id")?,
        app_id: text("app_id")?,
        cluster_id: text("cluster_id")?,
    })
}

/// Gets messages from a queue. Even a requeue is audited as a change, because it counts against the queue's delivery limit.
pub(super) async fn get(request: Request, body: Bytes) -> Reply {
    let actor = request.vhost()?.actor;
    let queue = request.path("queue");
    let fields = Fields::parse(&body)?;
    let (verdict, action) = match fields.required("ackmode")? {
        "ack_requeue_true" | "reject_requeue_true" => (Verdict::Requeue, "queue.requeue"),
        "ack_requeue_false" => (Verdict::Ack, "queue.consume"),
        "reject_requeue_false" => (Verdict::Reject, "queue.reject"),
        _ => return Err(Kind::Invalid.with("ackmode must be ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false").into()),
    };
    let allows_text = match fields.required("encoding")? {
        "auto" => true,
        "base64" => false,
        _ => return Err(Kind::Invalid.with("encoding must be auto or base64").into()),
    };
    let count: usize = fields
        .integer("count")?
        .ok_or_else(|| Kind::Invalid.with("count is required"))?;
    let truncate = fields.integer("truncate")?.unwrap_or(usize::MAX);
    let work = async {
        let mut client = Client::connect(&request.service.clients, actor.principal(), DEFAULT_VHOST).await?;
        let mut messages = Vec::new();
        let mut verdicts = Vec::new();
        let mut bytes = 0;
        while messages.len() < count.min(MAX_MESSAGES)
            && bytes < buffer_limit(client.inbox.budget())
            && let Some(message) = client.get(queue).await?
        {
            bytes += message.size_bytes();
            verdicts.extend(message.tag.map(|tag| (tag, verdict)));
            messages.push(message);
        }
        client.settle(&verdicts).await?;
        Ok::<_, Error>(messages)
    };
    let messages = actor.change(Right::Messages, action, queue, work).await?;
    let rendered: Value = messages
        .iter()
        .map(|message| render(message, allows_text, truncate))
        .collect();
    // Skip the `columns` filter: no query parameter may hide messages that were just consumed.
    Ok(Json(rendered).into_response())
}

fn render(message: &Message, allows_text: bool, truncate: usize) -> Value {
    let shown = message.payload.get(..truncate).unwrap_or(&message.payload);
    let (payload, encoding) = match str::from_utf8(shown) {
        Ok(text) if allows_text => (text.to_owned(), "string"),
        _ => (BASE64_STANDARD.encode(shown), "base64"),
    };
    // RabbitMQ encodes empty properties as an empty list.
    let properties = message
        .properties
        .get("amqp")
        .filter(|all| **all != json!({}))
        .cloned()
        .unwrap_or(json!([]));
    json!({
        "payload": payload,
        "payload_encoding": encoding,
        "payload_bytes": message.payload.len(),
        "redelivered": message.redelivered,
        "exchange": message.properties.get("exchange"),
        "routing_key": message.address,
        "message_count": message.properties.get("message_count"),
        "properties": properties,
    })
}
