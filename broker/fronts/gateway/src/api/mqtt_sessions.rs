//! `/v1/mqtt/sessions`: connecting, reading and ending named MQTT sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use front_clients::mqtt::{Client, Connect, Publish};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::no_content;
use crate::call::{Call, parse_duration_param};
use crate::consume::response::Messages;
use crate::consume::source::Source;
use crate::consume::subscription::{self, Command, MqttJob, Options, SubscriptionHandle};
use crate::consume::{self, AckMode, MAX_DURATION, Read, ReadParams, UNKNOWN_BACKLOG_WAIT};
use crate::error::{Error, Result};
use crate::session::remote::session_owner;

const KEEP_ALIVE: Duration = Duration::from_secs(60);
const DEFAULT_SESSION_EXPIRY_S: u32 = 24 * 3600;
/// Maximum number of unsettled messages per session.
const MAX_UNSETTLED: Option<u16> = Some(100);

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Session {
    /// Discard the stored session.
    #[serde(default)]
    clean: bool,
    /// How long the session is stored once it is disconnected. By default 0 if it is clean, and otherwise 24h.
    #[schema(example = "1h")]
    expiry: Option<String>,
    /// After this long without a request or a lease, the session is disconnected and its will is published; 60s by default.
    #[schema(example = "60s")]
    keep_alive: Option<String>,
    /// Filters to add, with their QoS.
    #[serde(default)]
    subscriptions: BTreeMap<String, u8>,
    will: Option<Will>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Will {
    topic: String,
    data: Option<String>,
    /// Instead of `data`.
    data_base64: Option<String>,
    /// 1 by default.
    #[schema(maximum = 2)]
    qos: Option<u8>,
    #[serde(default)]
    retain: bool,
    #[schema(example = "10s")]
    delay: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Connected {
    /// A stored session was resumed.
    session_present: bool,
}

/// Parses a duration parameter and rounds it up to whole seconds, MQTT's unit.
pub(super) fn parse_seconds(name: &str, text: Option<&str>) -> Result<Option<u32>> {
    Ok(
        parse_duration_param(name, text, Duration::from_secs(u32::MAX.into()))?
            .map(|duration| duration.as_millis().div_ceil(1000) as u32),
    )
}

/// Connect a session
///
/// It is the same session that an MQTT client with this ID has, and takes over from such a client.
#[utoipa::path(
    put, path = "/v1/mqtt/sessions/{client_id}", tag = "mqtt",
    params(("client_id" = String, Path, example = "device-1")),
    request_body = Session,
    responses((status = 200, description = "Connected", body = Connected))
)]
pub(super) async fn open_session(Path(client_id): Path<String>, call: Call) -> Result {
    let session: Session = call.json()?;
    if let Some(node) = session_owner(&call, &client_id).await {
        return call.forward(node).await;
    }
    let will = session.will.as_ref();
    let payload = match will.map_or((&None, &None), |will| (&will.data, &will.data_base64)) {
        (text, None) => text.clone().unwrap_or_default().into_bytes(),
        (None, Some(encoded)) => STANDARD
            .decode(encoded)
            .map_err(|error| Error::invalid(format!("invalid data_base64: {error}")))?,
        _ => return Err(Error::invalid("a will has either data or data_base64")),
    };
    let options = Connect {
        client_id: &client_id,
        clean: session.clean,
        expiry_s: parse_seconds("expiry", session.expiry.as_deref())?.or(Some(if session.clean {
            0
        } else {
            DEFAULT_SESSION_EXPIRY_S
        })),
        window: MAX_UNSETTLED,
        will: will.map(|will| Publish {
            topic: &will.topic,
            qos: will.qos.unwrap_or(1),
            retain: will.retain,
            payload: &payload,
            ..Publish::default()
        }),
        will_delay_s: parse_seconds("delay", will.and_then(|will| will.delay.as_deref()))?
            .unwrap_or_default(),
    };
    let keep = parse_duration_param("keep_alive", session.keep_alive.as_deref(), MAX_DURATION)?
        .unwrap_or(KEEP_ALIVE);
    if keep.is_zero() {
        return Err(Error::invalid("keep_alive must not be 0"));
    }
    options.check()?;
    for (filter, qos) in &session.subscriptions {
        Client::check_filter(filter, *qos)?;
    }
    disconnect(&call, &client_id).await;
    let mut client = Client::connect(call.clients(), call.principal(), &options).await?;
    for (filter, qos) in &session.subscriptions {
        if let Err(error) = client.subscribe(filter, *qos, true).await {
            client.disconnect().await;
            return Err(error.into());
        }
    }
    let connected = Connected {
        session_present: client.session_present,
    };
    register_session(&call, client, keep)?;
    Ok(Json(connected).into_response())
}

/// Read a session's messages
#[utoipa::path(
    get, path = "/v1/mqtt/sessions/{client_id}", tag = "mqtt",
    params(("client_id" = String, Path, example = "device-1"), ReadParams),
    responses((status = 200, description = "A batch, or one event per message",
        content((Messages = "application/json"), (String = "text/event-stream"))))
)]
pub(super) async fn read_session(Path(client_id): Path<String>, call: Call) -> Result {
    let read = Read::new(&call, AckMode::Manual)?;
    match session_owner(&call, &client_id).await {
        Some(node) => call.forward(node).await,
        None => read.join(&find(&call, &client_id).await?).await,
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct CloseParams {
    /// With false, the stored session stays until it expires.
    discard: Option<bool>,
}

/// End a session without its will
#[utoipa::path(
    delete, path = "/v1/mqtt/sessions/{client_id}", tag = "mqtt",
    params(("client_id" = String, Path, example = "device-1"), CloseParams),
    responses((status = 204, description = "Ended"))
)]
pub(super) async fn close_session(Path(client_id): Path<String>, call: Call) -> Result {
    let params: CloseParams = call.query()?;
    if let Some(node) = session_owner(&call, &client_id).await {
        return call.forward(node).await;
    }
    disconnect(&call, &client_id).await;
    if params.discard.unwrap_or(true) {
        let options = Connect {
            client_id: &client_id,
            clean: true,
            ..Connect::default()
        };
        Client::connect(call.clients(), call.principal(), &options)
            .await?
            .disconnect()
            .await;
    }
    no_content()
}

async fn disconnect(call: &Call, client_id: &str) {
    if let Some(session) = call
        .gateway
        .subscriptions
        .get_by_name(call.principal(), client_id)
    {
        session.request(Command::Close).await;
    }
}

fn register_session(call: &Call, client: Client, keep: Duration) -> Result<SubscriptionHandle> {
    let options = Options {
        keep,
        name: Some(client.client_id.clone()),
        latency: UNKNOWN_BACKLOG_WAIT,
        ..Options::default()
    };
    subscription::start(call, Source::Mqtt(Box::new(client), Vec::new()), options)
}

/// Returns the session connected on this node, or else resumes the stored session.
pub(super) async fn find(call: &Call, client_id: &str) -> Result<SubscriptionHandle> {
    if let Some(session) = call
        .gateway
        .subscriptions
        .get_by_name(call.principal(), client_id)
    {
        return Ok(session);
    }
    let client = Client::connect(
        call.clients(),
        call.principal(),
        &Connect {
            client_id,
            window: MAX_UNSETTLED,
            ..Connect::default()
        },
    )
    .await?;
    if client.session_present {
        register_session(call, client, KEEP_ALIVE)
    } else {
        Err(Error::not_found(format!(
            "session {client_id:?} does not exist or has expired: create it with PUT"
        )))
    }
}

pub(super) async fn run_in_session(session: &SubscriptionHandle, job: MqttJob) -> Result<()> {
    session
        .request(|reply| Command::Mqtt(job, reply))
        .await
        .ok_or_else(consume::subscription_ended)?
}
