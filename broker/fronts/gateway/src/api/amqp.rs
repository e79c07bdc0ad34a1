//! `/v1/amqp`: publishing and consuming.

use std::time::Duration;

use axum::extract::Path;
use front_clients::amqp::{Client, Publish, check_short_string, table};
use mainstem_queues::{is_stream_queue, stream_name_of};
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::IntoParams;
use wire_amqp::{Properties, ShortBytes, Table};

use crate::call::Call;
use crate::consume::response::Messages;
use crate::consume::source::Source;
use crate::consume::subscription::Options;
use crate::consume::{AckMode, Read, ReadParams, UNKNOWN_BACKLOG_WAIT};
use crate::error::{Error, Result};
use crate::publish::{HeaderParams, IdempotencyKeyParams, Published, idempotency};

/// How long a read waits for messages that its queue is known to have. Another consumer may take them first.
const KNOWN_BACKLOG_WAIT: Duration = Duration::from_secs(2);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct VhostParams {
    /// An account of the user, other than its default one.
    vhost: Option<String>,
}

pub(super) async fn connect(call: &Call) -> Result<Client> {
    let params: VhostParams = call.query()?;
    Ok(Client::connect(
        call.clients(),
        call.principal(),
        params.vhost.as_deref().unwrap_or("/"),
    )
    .await?)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RouteParams {
    /// The routing key.
    key: Option<String>,
    /// Fail with 404 if nothing receives the message; true by default.
    mandatory: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PropertyParams {
    content_encoding: Option<String>,
    /// True by default. A durable queue stores the message either way.
    persistent: Option<bool>,
    #[param(maximum = 255)]
    priority: Option<u8>,
    correlation_id: Option<String>,
    reply_to: Option<String>,
    /// In milliseconds.
    expiration: Option<u64>,
    message_id: Option<String>,
    /// In seconds since the Unix epoch.
    timestamp: Option<u64>,
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Must be the authenticated user.
    user_id: Option<String>,
    app_id: Option<String>,
    /// A JSON object, for headers that are not text.
    #[param(example = "{\"attempt\":1}")]
    headers: Option<String>,
}

/// Publish to an exchange
///
/// `amq.default` is the default exchange.
#[utoipa::path(
    post, path = "/v1/amqp/exchanges/{exchange}", tag = "amqp",
    params(
        ("exchange" = String, Path, example = "amq.topic"),
        RouteParams, PropertyParams, HeaderParams, IdempotencyKeyParams, VhostParams,
    ),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "Stored by every durable destination", body = Published))
)]
pub(super) async fn publish(Path(exchange): Path<String>, call: Call) -> Result {
    let route: RouteParams = call.query()?;
    let exchange = if exchange == "amq.default" { "" } else { &exchange };
    send(
        &call,
        exchange,
        &route.key.unwrap_or_default(),
        route.mandatory.unwrap_or(true),
    )
    .await
}

/// Publish to a queue
#[utoipa::path(
    post, path = "/v1/amqp/queues/{queue}", tag = "amqp",
    params(
        ("queue" = String, Path, example = "jobs"),
        PropertyParams, HeaderParams, IdempotencyKeyParams, VhostParams,
    ),
    request_body(content = String, content_type = "application/octet-stream"),
    responses((status = 200, description = "Stored by every durable destination", body = Published))
)]
pub(super) async fn enqueue(Path(queue): Path<String>, call: Call) -> Result {
    send(&call, "", &queue, true).await
}

fn short_string(text: Option<&str>) -> Result<Option<ShortBytes<'_>>> {
    Ok(text
        .map(check_short_string)
        .transpose()?
        .map(|text| ShortBytes(text.as_bytes())))
}

async fn send(call: &Call, exchange: &str, key: &str, mandatory: bool) -> Result {
    let params: PropertyParams = call.query()?;
    let headers = params.headers.as_deref().unwrap_or("{}");
    let mut headers: Map<String, Value> = mainstem_text::json::from_slice(headers.as_bytes())
        .map_err(|error| Error::invalid(format!("invalid headers: {error}")))?;
    headers.extend(
        call.user_headers()?
            .into_iter()
            .map(|(name, value)| (name, value.into())),
    );
    let headers = table(&headers)?;
    let expiration = params.expiration.map(|ms| ms.to_string());
    let properties = Properties {
        content_type: short_string(call.content_type()?)?,
        content_encoding: short_string(params.content_encoding.as_deref())?,
        headers: Some(Table::new(&headers).map_err(front_clients::Error::from)?)
            .filter(|table| !table.is_empty()),
        delivery_mode: Some(1 + u8::from(params.persistent.unwrap_or(true))),
        priority: params.priority,
        correlation_id: short_string(params.correlation_id.as_deref())?,
        reply_to: short_string(params.reply_to.as_deref())?,
        expiration: short_string(expiration.as_deref())?,
        message_id: short_string(params.message_id.as_deref())?,
        timestamp: params.timestamp,
        kind: short_string(params.kind.as_deref())?,
        user_id: short_string(params.user_id.as_deref())?,
        app_id: short_string(params.app_id.as_deref())?,
        cluster_id: None,
    };
    idempotency::publish_once(call, |id| async move {
        let mut client = connect(call).await?;
        client.set_message_id(id.as_bytes());
        client.set_http_context(call.trace_context());
        client
            .publish(&Publish {
                exchange,
                key,
                mandatory,
                properties,
                payload: &call.body,
            })
            .await?;
        client.confirm().await?;
        Ok(Published::default())
    })
    .await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct OffsetParams {
    /// Replay a stream queue from `first`, `last`, `next` (the default), an offset, or an age such as `7D`.
    offset: Option<String>,
}

/// Whether the queue is a stream queue, which retains messages after delivery. It never redelivers, so readers resume by offset.
pub(super) fn refers_to_stream_queue(call: &Call, vhost: Option<&str>, queue: &str) -> bool {
    let account = vhost
        .filter(|vhost| *vhost != "/")
        .unwrap_or(&call.principal().account().name);
    let metadata = call
        .clients()
        .streams
        .load()
        .as_ref()
        .and_then(|streams| streams.metadata(account, &stream_name_of(queue)));
    metadata.is_some_and(|metadata| is_stream_queue(&metadata))
}

/// Returns the value for the `x-stream-offset` consumer argument, if the read replays a stream queue.
fn stream_offset(call: &Call, read: &Read<'_>, queue: &str) -> Result<Option<String>> {
    let default = refers_to_stream_queue(call, call.query::<VhostParams>()?.vhost.as_deref(), queue)
        .then(|| "next".to_owned());
    let Some(text) = call.query::<OffsetParams>()?.offset.or(default) else {
        return Ok(None);
    };
    let number = read.next_position()?.or(text.parse().ok());
    Ok(Some(number.map_or(text, |number| format!("offset={number}"))))
}

/// Consume
#[utoipa::path(
    get, path = "/v1/amqp/queues/{queue}", tag = "amqp",
    params(("queue" = String, Path, example = "jobs"), ReadParams, OffsetParams, VhostParams),
    responses((status = 200, description = "A batch, or one event per message",
        content((Messages = "application/json"), (String = "text/event-stream"))))
)]
pub(super) async fn read(Path(queue): Path<String>, call: Call) -> Result {
    let read = Read::new(&call, AckMode::Manual)?;
    let arguments: Map<_, _> = stream_offset(&call, &read, &queue)?
        .map(|offset| (mainstem_message::OFFSET.to_owned(), offset.into()))
        .into_iter()
        .collect();
    let is_replay = !arguments.is_empty();
    if !is_replay && let Some(response) = read.resume().await? {
        return Ok(response);
    }
    let mut client = Box::new(connect(&call).await?);
    let latency = if is_replay || read.keep.is_some() || read.mode.wait >= KNOWN_BACKLOG_WAIT {
        UNKNOWN_BACKLOG_WAIT
    } else if client.inspect_queue(&queue).await?.messages > 0 {
        KNOWN_BACKLOG_WAIT
    } else {
        Duration::ZERO
    };
    read.start(
        Source::Amqp {
            client,
            queue,
            arguments,
            is_paused: true,
        },
        Options {
            is_durable: true,
            is_replay,
            latency,
            ..Options::default()
        },
    )
    .await
}
