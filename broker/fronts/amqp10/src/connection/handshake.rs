//! Opens and closes a connection: protocol headers, SASL, `open` and `close`.

use std::time::Duration;

use front_common::connection_registry::truncate_name;
use front_queues::amqp::login::{self, Login};
use front_queues::{Protocol, count};
use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_message::amqp10::encode_segment;
use wire_amqp10::{
    AMQP_HEADER, Close, Encoded, Error, Field, Frame, FrameKind, MIN_MAX_FRAME_BYTES, Open, Performative,
    SASL_HEADER, SaslChallenge, SaslMechanisms, SaslOutcome, Value, condition, write_frame,
};

use super::{Client, ConnectionState, Context, SubscriptionId, timers};
use crate::error::{CloseReason, Refusal};

/// Product name that the broker announces in `open`. RabbitMQ's clients refuse any other product, and choose their features by
/// `ANNOUNCED_VERSION`.
const ANNOUNCED_PRODUCT: &str = "RabbitMQ";
const ANNOUNCED_VERSION: &str = "4.2.0";
/// Capability with which a client, such as a JMS client, requests sole use of its container ID.
const SOLE_CONNECTION: &str = "sole-connection-for-container";
/// The `open` property which announces that container IDs are checked only among clients that request [`SOLE_CONNECTION`].
const WEAK_DETECTION: (&str, Value<'_>) = ("sole-connection-detection-policy", Value::UInt(1));
const CAPABILITIES: [&str; 5] = [
    "ANONYMOUS-RELAY",
    "LINK_PAIR_V1_0",
    "DELAYED_DELIVERY",
    "SHARED-SUBS",
    SOLE_CONNECTION,
];

/// The shortest idle timeout that a client may ask for.
const MIN_IDLE_TIMEOUT_MS: u32 = 100;
const MAX_CONTAINER_ID_BYTES: usize = 1024;
/// Maximum number of checks, `CONTAINER_CHECK_INTERVAL` apart, that a requested container ID is free. The previous connection
/// with the same ID may still be closing on another node.
const CONTAINER_CHECKS: usize = 40;
const CONTAINER_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The phase of the handshake, named after the input that is expected next.
pub(super) enum Phase {
    Header,
    SaslInit,
    /// Expects `sasl-response` with the PLAIN credentials that `sasl-init` did not include.
    SaslResponse,
    /// Expects no input while the credentials are being checked.
    Authenticating,
    AmqpHeader(Principal),
    Open(Principal),
    /// Expects no input while the client is being admitted. The broker has yet to send `open`.
    Opening,
    Running,
}

impl Phase {
    pub(super) fn expects_header(&self) -> bool {
        matches!(self, Self::Header | Self::AmqpHeader(_))
    }

    pub(super) fn is_sasl(&self) -> bool {
        matches!(self, Self::SaslInit | Self::SaslResponse)
    }
}

fn replace_phase(cx: Context<'_>, phase: Phase) -> Phase {
    std::mem::replace(&mut cx.connection.session.borrow_mut().phase, phase)
}

fn send_sasl<'a>(cx: Context<'_>, body: &impl Field<'a>) {
    let mut frame = Vec::new();
    write_frame(&mut frame, FrameKind::Sasl, 0, body);
    cx.send_bytes(&frame);
}

pub(super) fn on_header(cx: Context<'_>, header: &[u8; 8]) -> Result<(), CloseReason> {
    let config = cx.front().config.load();
    let endpoint = ConnectionState::endpoint(&config, &cx.connection.info);
    let principal = match replace_phase(cx, Phase::SaslInit) {
        Phase::AmqpHeader(principal) => principal,
        _ if header == SASL_HEADER => {
            let external = endpoint.maps_certificates().then_some("EXTERNAL");
            let mechanisms = Encoded::symbols(external.into_iter().chain(["PLAIN", "ANONYMOUS"]));
            cx.send_bytes(SASL_HEADER);
            send_sasl(
                cx,
                &SaslMechanisms {
                    mechanisms: mechanisms.value(),
                },
            );
            return Ok(());
        }
        _ => endpoint.implicit_principal(&cx.front().access).ok_or_else(|| {
            count(&cx.front().counts.refused);
            cx.connection.report_malformed_login(cx.conn);
            cx.send_bytes(SASL_HEADER);
            CloseReason::Refused("the client skipped SASL, but must log in")
        })?,
    };
    cx.send_bytes(AMQP_HEADER);
    if header != AMQP_HEADER {
        return Err(CloseReason::Refused("unsupported protocol header"));
    }
    replace_phase(cx, Phase::Open(principal));
    Ok(())
}

/// Handles a frame before the connection is open.
pub(super) fn on_frame(
    cx: Context<'_>,
    frame: &Frame<'_>,
    performative: &Performative<'_>,
) -> Result<(), CloseReason> {
    match (replace_phase(cx, Phase::Authenticating), frame.kind, performative) {
        (Phase::SaslInit, FrameKind::Sasl, Performative::SaslInit(init)) => {
            if init.mechanism.0 == "PLAIN" && init.initial_response.is_none() {
                replace_phase(cx, Phase::SaslResponse);
                send_sasl(cx, &SaslChallenge::default());
                return Ok(());
            }
            authenticate(cx, init.mechanism.0, init.initial_response.unwrap_or_default())
        }
        (Phase::SaslResponse, FrameKind::Sasl, Performative::SaslResponse(response)) => {
            authenticate(cx, "PLAIN", response.response)
        }
        (Phase::Open(principal), _, performative) => {
            replace_phase(cx, Phase::Opening);
            match performative {
                _ if frame.channel != 0 => Err(CloseReason::error(
                    condition::FRAMING_ERROR,
                    "open must be on channel 0",
                )),
                Performative::Open(open) => Ok(on_open(cx, principal, open)?),
                _ => Err(CloseReason::error(
                    condition::ILLEGAL_STATE,
                    "the first frame must be open",
                )),
            }
        }
        _ => Err(CloseReason::Refused("unexpected frame during SASL")),
    }
}

fn authenticate(cx: Context<'_>, mechanism: &str, response: &[u8]) -> Result<(), CloseReason> {
    let login = match mechanism {
        "ANONYMOUS" => Some(Login::default()),
        "PLAIN" | "EXTERNAL" => Login::parse(mechanism, response).ok(),
        _ => None,
    };
    let Some(login) = login else {
        cx.connection.report_malformed_login(cx.conn);
        return end_sasl(cx, Err(AuthError::Credentials));
    };
    login::authenticate(cx.connection, cx.conn, &login, |connection, conn, outcome| {
        end_sasl(Context { connection, conn }, outcome)
    })
}

fn end_sasl(cx: Context<'_>, outcome: Result<Principal, AuthError>) -> Result<(), CloseReason> {
    match outcome {
        Ok(principal) => {
            send_sasl(cx, &SaslOutcome::OK);
            replace_phase(cx, Phase::AmqpHeader(principal));
            Ok(())
        }
        Err(AuthError::Busy) => {
            send_sasl(cx, &SaslOutcome::TEMPORARY_FAILURE);
            Err(CloseReason::Refused("too many logins are in progress"))
        }
        Err(_) => {
            count(&cx.front().counts.refused);
            send_sasl(cx, &SaslOutcome::AUTHENTICATION_FAILED);
            Err(CloseReason::Refused("login refused"))
        }
    }
}

/// The settings from the client's `open` that are still needed after the frame has been handled.
struct Requested {
    vhost: Box<str>,
    container_id: Box<str>,
    max_frame_bytes: usize,
    max_channel: u16,
    idle_timeout: Option<Duration>,
    /// The subject whose subscription marks the container ID as in use, if the client has requested sole use of the ID.
    container_subject: Option<String>,
}

fn on_open(cx: Context<'_>, principal: Principal, open: &Open<'_>) -> Result<(), Refusal> {
    let property = |name| open.properties.get(name).text();
    let mut state = cx.connection.session.borrow_mut();
    state.name = truncate_name(property("connection_name").unwrap_or(open.container_id)).into();
    let software = [property("product"), property("version")].into_iter().flatten();
    state.software = truncate_name(&software.collect::<Vec<_>>().join(" ")).into();
    drop(state);

    let max_frame_bytes = open.max_frame_size.unwrap_or(u32::MAX) as usize;
    let idle_timeout_ms = open.idle_time_out.filter(|timeout_ms| *timeout_ms > 0);
    if max_frame_bytes < MIN_MAX_FRAME_BYTES {
        return Err(Refusal::invalid(format!(
            "max-frame-size must be at least {MIN_MAX_FRAME_BYTES}"
        )));
    }
    if idle_timeout_ms.is_some_and(|timeout_ms| timeout_ms < MIN_IDLE_TIMEOUT_MS) {
        return Err(Refusal::invalid(format!(
            "idle-time-out must be at least {MIN_IDLE_TIMEOUT_MS} ms"
        )));
    }
    if open.container_id.len() > MAX_CONTAINER_ID_BYTES {
        return Err(Refusal::invalid(format!(
            "container-id is limited to {MAX_CONTAINER_ID_BYTES} bytes"
        )));
    }
    let container_token = || encode_segment(open.container_id.as_bytes()).replace('.', "%2E");
    let requested = Requested {
        vhost: open
            .hostname
            .and_then(|name| name.strip_prefix("vhost:"))
            .unwrap_or("/")
            .into(),
        container_id: open.container_id.into(),
        max_frame_bytes,
        max_channel: open.channel_max.unwrap_or(u16::MAX),
        idle_timeout: idle_timeout_ms.map(|timeout_ms| Duration::from_millis(timeout_ms.into())),
        container_subject: (open.desired_capabilities.contains(SOLE_CONNECTION))
            .then(|| format!("$AMQP.container.id-{}", container_token())),
    };
    let connected = login::enter_vhost(cx.connection, cx.conn, &principal, &requested.vhost)
        .map_err(|text| Refusal::new(condition::NOT_ALLOWED, text))?;
    let store = cx.store()?;
    let principal = connected.clone();
    let subject = requested.container_subject.clone();
    let release = async move {
        await_container_release(principal, subject).await;
        Ok(())
    };
    cx.run(&store, release, move |cx, released| {
        if let Err(reason) = released
            .map_err(CloseReason::from)
            .and_then(|()| start(cx, connected, requested))
        {
            cx.connection.close(reason);
        }
    });
    Ok(())
}

/// Waits a limited time for the previous connection with the same container ID to close.
async fn await_container_release(principal: Principal, container_subject: Option<String>) {
    let Some(subject) = container_subject else { return };
    for _ in 0..CONTAINER_CHECKS {
        if !principal.account().has_named_interest(subject.as_bytes()) {
            break;
        }
        tokio::time::sleep(CONTAINER_CHECK_INTERVAL).await;
    }
}

fn start(cx: Context<'_>, principal: Connected, requested: Requested) -> Result<(), CloseReason> {
    if let Some(subject) = &requested.container_subject {
        if principal.account().has_named_interest(subject.as_bytes()) {
            return Err(CloseReason::ContainerInUse);
        }
        cx.announce(subject, SubscriptionId::Container)?;
    }
    let config = cx.front().config.load();
    cx.connection.session.borrow_mut().client = Some(Box::new(Client {
        principal,
        vhost: requested.vhost,
        container_id: requested.container_id,
        offered_frame_bytes: config.max_frame_bytes,
        max_frame_bytes: requested.max_frame_bytes.min(config.max_frame_bytes),
        max_channel: requested.max_channel.min(config.max_channels.saturating_sub(1)),
        sessions: Default::default(),
        readers: Default::default(),
        needs_pump: false,
        partial_deliveries: Default::default(),
        pending: Default::default(),
        transactions: Default::default(),
        routes: Default::default(),
        exclusive_queues: Default::default(),
    }));
    // A configuration reload may have changed the user's credentials or permissions since authentication.
    front_queues::recheck(cx.connection, cx.conn)?;
    send_open(cx, true);
    timers::start_heartbeats(cx, requested.idle_timeout);
    tracing::debug!("{} - connected", cx.label());
    cx.connection.report_connect(cx.conn);
    Ok(())
}

fn send_open(cx: Context<'_>, is_admitted: bool) {
    replace_phase(cx, Phase::Running);
    let config = cx.front().config.load();
    let node = cx.front().state.node_name.get().map_or("", String::as_str);
    let identity = [
        ("product", ANNOUNCED_PRODUCT),
        ("version", ANNOUNCED_VERSION),
        ("node", node),
        ("server", "Mainstem"),
        ("server-version", env!("CARGO_PKG_VERSION")),
    ];
    let failure = (!is_admitted).then_some(("amqp:connection-establishment-failed", Value::Bool(true)));
    let properties = identity.map(|(name, text)| (name, Value::String(text)));
    let properties = Encoded::fields(properties.into_iter().chain([WEAK_DETECTION]).chain(failure));
    let capabilities = Encoded::symbols(CAPABILITIES);
    let open = Open {
        container_id: node,
        max_frame_size: Some(config.max_frame_bytes as u32),
        channel_max: Some(config.max_channels.saturating_sub(1)),
        idle_time_out: Some(u32::from(config.heartbeat_s) * 1000).filter(|timeout_ms| *timeout_ms > 0),
        offered_capabilities: capabilities.value(),
        properties: properties.as_map(),
        ..Open::default()
    };
    cx.send(0, &open);
}

/// Sends `close`, provided that the AMQP protocol headers have been exchanged. Sends `open` first if the broker has not sent it
/// yet, because `close` must follow `open`.
pub(super) fn write_close(cx: Context<'_>, reason: &CloseReason) {
    let in_use = Refusal::invalid(CloseReason::ContainerInUse.name());
    let field = Encoded::fields([("invalid-field", Value::Symbol("container-id"))]);
    let error = match reason {
        CloseReason::Closed => None,
        CloseReason::Error(refusal) => Some(refusal.to_error()),
        CloseReason::ContainerInUse => Some(Error {
            info: field.as_map(),
            ..in_use.to_error()
        }),
        _ => return,
    };
    match replace_phase(cx, Phase::Running) {
        Phase::Running => {}
        Phase::Open(_) | Phase::Opening => send_open(cx, false),
        _ => return,
    }
    cx.send(0, &Close { error });
}
