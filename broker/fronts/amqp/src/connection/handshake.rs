//! The connection handshake, from the protocol header to an open virtual host. Authentication is in [`login`].

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_common::connection_registry::truncate_name;
use front_queues::amqp::login::{self, Login};
use front_queues::count;
use mainstem_core::Conn;
use mainstem_core::auth::AuthError;
use mainstem_core::limits::Limit;
use wire_amqp::{
    ConnectionOpen, ConnectionOpenOk, ConnectionStart, ConnectionStartOk, ConnectionTune, ConnectionTuneOk,
    ConnectionUpdateSecret, ConnectionUpdateSecretOk, MethodId, ReplyCode, Table, Value,
};

use crate::connection::dispatch::Phase;
use crate::connection::heartbeat;
use crate::connection::{Connection, send_method};
use crate::error::{CloseReason, Refusal};
use crate::session::client::{Client, NegotiatedParams};

/// The smallest `frame_max` that the specification allows.
const MIN_FRAME_BYTES: u32 = 4096;

const OPEN: MethodId = MethodId {
    class: 10,
    method: 40,
};
const TUNE_OK: MethodId = MethodId {
    class: 10,
    method: 31,
};

/// The RabbitMQ extensions that this server supports.
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// Sends `connection.start` after a valid protocol header.
pub(crate) fn start(connection: &Connection, conn: &Rc<Conn>) {
    let mut capabilities = Vec::new();
    let mut properties = Vec::new();
    let capabilities = Table::build(
        &mut capabilities,
        CAPABILITIES.map(|name| (name, Value::Bool(true))),
    );
    let fields = [
        ("capabilities", Value::Table(capabilities)),
        ("product", Value::Text(b"Mainstem")),
        ("version", Value::Text(env!("CARGO_PKG_VERSION").as_bytes())),
        ("cluster_name", Value::Text(b"mainstem")),
        ("platform", Value::Text(b"Rust")),
    ];
    let start = ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: Table::build(&mut properties, fields),
        mechanisms: if login::maps_certificates(connection) {
            b"EXTERNAL PLAIN AMQPLAIN"
        } else {
            b"PLAIN AMQPLAIN"
        },
        locales: b"en_US",
    };
    send_method(connection, conn, 0, start);
    connection.session.borrow_mut().phase = Phase::StartOk;
}

/// Handles `connection.start-ok`: authenticates the client and sends `connection.tune`.
pub(crate) fn start_ok(
    connection: &Connection,
    conn: &Rc<Conn>,
    start: &ConnectionStartOk<'_>,
) -> Result<(), CloseReason> {
    let property = |name: &str| -> Box<str> {
        let value = start.client_properties.get(name).unwrap_or(Value::Void);
        truncate_name(value.text().unwrap_or_default()).into()
    };
    let [name, software @ ..] = ["connection_name", "product", "version"].map(property);
    connection.session.borrow_mut().name = name;
    connection.session.borrow_mut().software = software;
    let capabilities = start.client_properties.get("capabilities");
    let has_capability = |name: &str| match capabilities {
        Some(Value::Table(table)) => table.get(name) == Some(Value::Bool(true)),
        _ => false,
    };
    let supports_auth_failure_close = has_capability("authentication_failure_close");
    let supports_cancel = has_capability("consumer_cancel_notify");
    let supports_blocked = has_capability("connection.blocked");
    let mechanism: Box<str> = start.mechanism.into();
    let refused = move |connection: &Connection| {
        count(&connection.local.front.counts.refused);
        if !supports_auth_failure_close {
            return CloseReason::Refused("login refused");
        }
        let text = format!(
            "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
        );
        CloseReason::exception(ReplyCode::ACCESS_REFUSED, text)
    };
    let login = Login::parse(start.mechanism, start.response).map_err(|refusal| {
        connection.report_malformed_login(conn);
        Refusal::from(refusal).close_connection(MethodId {
            class: 10,
            method: 11,
        })
    })?;
    login::authenticate(connection, conn, &login, move |connection, conn, outcome| {
        let principal = outcome.map_err(|error| busy_or(error, || refused(connection)))?;
        let config = connection.local.front.config.load();
        let tuned = NegotiatedParams {
            principal,
            supports_cancel,
            supports_blocked,
            max_channels: config.max_channels,
            max_frame_bytes: config.max_frame_bytes,
            heartbeat: None,
        };
        let tune = ConnectionTune {
            channel_max: config.max_channels,
            frame_max: config.max_frame_bytes as u32,
            heartbeat: config.heartbeat_s,
        };
        send_method(connection, conn, 0, tune);
        connection.session.borrow_mut().phase = Phase::TuneOk(Box::new(tuned));
        Ok(())
    })
}

/// The close reason for a failed login. An overloaded broker has not checked the credentials, so it does not refuse them.
fn busy_or(error: AuthError, refused: impl FnOnce() -> CloseReason) -> CloseReason {
    match error {
        AuthError::Busy => CloseReason::exception(ReplyCode::RESOURCE_ERROR, error.to_string()),
        _ => refused(),
    }
}

pub(crate) fn tune_ok(
    connection: &Connection,
    conn: &Rc<Conn>,
    mut tuned: NegotiatedParams,
    tune: ConnectionTuneOk,
) -> Result<(), CloseReason> {
    let negotiate = |parameter, limit: Limit, min, max: u32, requested: u32| {
        let (comparison, bound, value) = match requested {
            0 => ("higher", "maximum", max),
            requested if requested < min => ("lower", "minimum", min),
            requested if requested > max => ("higher", "maximum", max),
            requested => return Ok(requested),
        };
        let no_limit = if requested == 0 { " (no limit)" } else { "" };
        let text = format!(
            "negotiated {parameter} = {requested}{no_limit} is {comparison} than the {bound} allowed value ({value})"
        );
        if requested == 0 || requested > max {
            limit.report(&text);
        }
        Err(Refusal::new(ReplyCode::NOT_ALLOWED, text).close_connection(TUNE_OK))
    };
    let max = tuned.max_frame_bytes as u32;
    tuned.max_frame_bytes = negotiate(
        "frame_max",
        Limit::AmqpFrame,
        MIN_FRAME_BYTES,
        max,
        tune.frame_max,
    )? as usize;
    let max = tuned.max_channels.into();
    tuned.max_channels = negotiate(
        "channel_max",
        Limit::AmqpChannels,
        1,
        max,
        tune.channel_max.into(),
    )? as u16;
    tuned.heartbeat = (tune.heartbeat > 0).then(|| Duration::from_secs(tune.heartbeat.into()));
    let now = Instant::now();
    {
        let mut session = connection.session.borrow_mut();
        session.max_frame_bytes = tuned.max_frame_bytes;
        session.heartbeat = tuned.heartbeat;
        session.next_heartbeat = tuned.heartbeat.map(|heartbeat| now + heartbeat / 2);
        session.phase = Phase::Open(Box::new(tuned));
    }
    heartbeat::check_liveness(connection, conn, now);
    Ok(())
}

/// Handles `connection.open`.
pub(crate) fn open(
    connection: &Connection,
    conn: &Rc<Conn>,
    tuned: NegotiatedParams,
    open: &ConnectionOpen<'_>,
) -> Result<(), CloseReason> {
    let vhost = open.virtual_host;
    let principal = login::enter_vhost(connection, conn, &tuned.principal, vhost)
        .map_err(|text| Refusal::new(ReplyCode::NOT_ALLOWED, text).close_connection(OPEN))?;
    connection.session.borrow_mut().client = Some(Box::new(Client::new(principal, &tuned, vhost)));
    send_method(connection, conn, 0, ConnectionOpenOk { known_hosts: "" });
    tracing::debug!("{} - connected", connection.label(conn));
    connection.report_connect(conn);
    Ok(())
}

/// Handles `connection.update-secret`, which replaces the client's token.
pub(crate) fn update_secret(
    connection: &Connection,
    conn: &Rc<Conn>,
    update: &ConnectionUpdateSecret<'_>,
) -> Result<(), CloseReason> {
    let refused = || {
        let method = MethodId {
            class: 10,
            method: 70,
        };
        let text = "New secret was refused by one of the backends";
        Refusal::new(ReplyCode::NOT_ALLOWED, text).close_connection(method)
    };
    login::renew(
        connection,
        conn,
        update.new_secret,
        move |connection, conn, renewed| {
            renewed.map_err(|error| busy_or(error, refused))?;
            send_method(connection, conn, 0, ConnectionUpdateSecretOk {});
            Ok(())
        },
    )
}
