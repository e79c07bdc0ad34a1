//! `/v1/mqtt/topics`: publishing, subscribing and unsubscribing.

use std::sync::Arc;

use axum::extract::Path;
use axum::http::StatusCode;
use front_clients::mqtt::{Client, Connect, Publish};
use mainstem_core::address;
use serde::Deserialize;
use utoipa::IntoParams;

use super::{mqtt_sessions as sessions, no_content};
use crate::call::Call;
use crate::consume::response::Messages;
use crate::consume::source::Source;
use crate::consume::subscription::Options;
use crate::consume::{self, AckMode, Read, ReadParams, UNKNOWN_BACKLOG_WAIT};
use crate::error::{Error, Result};
use crate::publish::{HeaderParams, IdempotencyKeyParams, Published, idempotency};
use crate::session::remote::session_owner;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PublishParams {
    /// 1 by default. QoS 0 is answered with 202, before anything is stored.
    #[param(maximum = 2)]
    qos: Option<u8>,
    /// An empty retained message clears the topic.
    retain: Option<bool>,
    /// The message expiry interval.
    #[param(example = "60s")]
    expiry: Option<String>,
    /// The response topic.
    reply_to: Option<String>,
    /// The correlation data.
    correlation_id: Option<String>,
    /// Publish through this session.
    client_id: Option<String>,
}

/// Publish
#[utoipa::path(
    post, path = "/v1/mqtt/topics/{topic}", tag = "mqtt",
    params(("topic" = String, Path, example = "sensors/1/temp"), PublishParams, HeaderParams, IdempotencyKeyParams),
    request_body(content = String, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "Stored by every durable destination", body = Published),
        (status = 202, description = "Accepted, but not stored yet", body = Published),
    )
)]
pub(super) async fn publish(Path(topic): Path<String>, call: Call) -> Result {
    let mut params = call.query::<PublishParams>()?;
    let call = &Arc::new(call);
    if let Some(client_id) = &params.client_id
        && let Some(node) = session_owner(call, client_id).await
    {
        return call.forward(node).await;
    }
    idempotency::publish_once(call, |id| async move {
        let is_unconfirmed = params.qos == Some(0);
        match params.client_id.take() {
            Some(client_id) => {
                let session = sessions::find(call, &client_id).await?;
                let call = Arc::clone(call);
                sessions::run_in_session(
                    &session,
                    Box::new(move |client| {
                        Box::pin(async move { send(client, &call, &topic, &params, &id).await })
                    }),
                )
                .await?;
            }
            None => {
                send(
                    &mut connect_temporary(call, None).await?,
                    call,
                    &topic,
                    &params,
                    &id,
                )
                .await?
            }
        }
        Ok(Published {
            is_unconfirmed,
            ..Published::default()
        })
    })
    .await
}

async fn connect_temporary(call: &Call, window: Option<u16>) -> Result<Client> {
    Ok(Client::connect(
        call.clients(),
        call.principal(),
        &Connect {
            clean: true,
            window,
            ..Connect::default()
        },
    )
    .await?)
}

async fn send(client: &mut Client, call: &Call, topic: &str, params: &PublishParams, id: &str) -> Result<()> {
    let qos = params.qos.unwrap_or(client.max_qos.min(1));
    if qos == 0 {
        // Check the permission here: the MQTT frontend would silently drop a forbidden QoS 0 message.
        let principal = call
            .clients()
            .access
            .with_client_id(call.principal().clone(), &client.client_id)?;
        let mut subject = Vec::new();
        address::to_subject(topic.as_bytes(), &mut subject);
        if !principal.may_publish(&subject) {
            return Err(Error::new(
                StatusCode::FORBIDDEN,
                format!("permission denied to publish to {topic:?}"),
            ));
        }
    }
    client.set_message_id(id.as_bytes());
    client.set_http_context(call.trace_context());
    client
        .publish(&Publish {
            topic,
            qos,
            retain: params.retain.unwrap_or_default(),
            expiry_s: sessions::parse_seconds("expiry", params.expiry.as_deref())?,
            content_type: call.content_type()?,
            response_topic: params.reply_to.as_deref(),
            correlation_data: params.correlation_id.as_deref().map(str::as_bytes),
            user_properties: &call.user_headers()?,
            payload: &call.body,
        })
        .await?;
    Ok(client.confirm().await?)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SubscribeParams {
    /// 1 by default.
    #[param(maximum = 2)]
    qos: Option<u8>,
    /// Whether a new subscription starts with the retained messages; true by default.
    retained: Option<bool>,
    /// Add the filter to this session, and read all of the session's messages.
    client_id: Option<String>,
}

/// Subscribe
///
/// Write `#` as `%23`. `$share/GROUP/FILTER` is a shared subscription. Without a session or a share, `ack` defaults to `auto`.
#[utoipa::path(
    get, path = "/v1/mqtt/topics/{topic}", tag = "mqtt",
    params(
        ("topic" = String, Path, example = "sensors/1/temp"),
        SubscribeParams, ReadParams,
        ("also" = Option<Vec<String>>, Query, description = "More filters."),
    ),
    responses((status = 200, description = "A batch, or one event per message",
        content((Messages = "application/json"), (String = "text/event-stream"))))
)]
pub(super) async fn read(Path(topic): Path<String>, call: Call) -> Result {
    let mut params = call.query::<SubscribeParams>()?;
    let filters = consume::filters(&call, topic)?;
    let is_shared = filters.iter().any(|filter| filter.starts_with("$share/"));
    let read = Read::new(
        &call,
        if is_shared || params.client_id.is_some() {
            AckMode::Manual
        } else {
            AckMode::Auto
        },
    )?;
    if let Some(client_id) = params.client_id.take() {
        if let Some(node) = session_owner(&call, &client_id).await {
            return call.forward(node).await;
        }
        let session = sessions::find(&call, &client_id).await?;
        sessions::run_in_session(
            &session,
            Box::new(move |client| Box::pin(async move { subscribe(client, &filters, &params).await })),
        )
        .await?;
        return read.join(&session).await;
    }
    if let Some(response) = read.resume().await? {
        return Ok(response);
    }
    let mut client = connect_temporary(&call, Some(read.mode.max)).await?;
    subscribe(&mut client, &filters, &params).await?;
    read.start(
        Source::Mqtt(Box::new(client), filters),
        Options {
            is_shared,
            latency: UNKNOWN_BACKLOG_WAIT,
            ..Options::default()
        },
    )
    .await
}

async fn subscribe(client: &mut Client, filters: &[String], params: &SubscribeParams) -> Result<()> {
    for filter in filters {
        client
            .subscribe(filter, params.qos.unwrap_or(1), params.retained.unwrap_or(true))
            .await?;
    }
    Ok(())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct UnsubscribeParams {
    /// End the subscription of this cursor or event ID.
    cursor: Option<String>,
    /// Remove the filter from this session.
    client_id: Option<String>,
}

/// Unsubscribe
#[utoipa::path(
    delete, path = "/v1/mqtt/topics/{topic}", tag = "mqtt",
    params(("topic" = String, Path, example = "sensors/1/temp"), UnsubscribeParams),
    responses((status = 204, description = "Unsubscribed"))
)]
pub(super) async fn unsubscribe(Path(topic): Path<String>, call: Call) -> Result {
    let client_id = match call.query()? {
        UnsubscribeParams {
            cursor: Some(cursor),
            client_id: None,
        } => return consume::close(&call, &cursor).await,
        UnsubscribeParams {
            cursor: None,
            client_id: Some(client_id),
        } => client_id,
        _ => return Err(Error::invalid("pass either cursor or client_id")),
    };
    if let Some(node) = session_owner(&call, &client_id).await {
        return call.forward(node).await;
    }
    let session = sessions::find(&call, &client_id).await?;
    sessions::run_in_session(
        &session,
        Box::new(move |client| Box::pin(async move { Ok(client.unsubscribe(&topic).await?) })),
    )
    .await?;
    no_content()
}
