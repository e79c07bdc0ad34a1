//! CONNECT: authentication, and negotiation of version and heartbeats.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::{Protocol, count};
use mainstem_auth::{Credentials, Login};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Principal};
use wire_stomp::{Frame, HeartBeat, Version, encode};

use crate::connection::Connection;
use crate::connection::dispatch::{Continuation, PendingTask, Session};
use crate::connection::heartbeat;
use crate::consume::encoder;
use crate::error::CloseReason;
use crate::front::limits;
use crate::session::client::Client;

const SERVER: &str = concat!("mainstem/", env!("CARGO_PKG_VERSION"));

/// Minimum interval between heartbeats sent by the broker.
const MIN_HEARTBEAT_MS: u32 = 100;
/// Minimum grace period for a late client heartbeat. Otherwise the grace period is one heartbeat interval.
const MIN_HEARTBEAT_GRACE: Duration = Duration::from_secs(1);

/// Parameters of the CONNECT frame, kept while authentication is pending.
struct ConnectParams {
    version: Version,
    heart_beat: HeartBeat,
    /// The `host` header: an account name, or just the server's host name.
    host: Option<Box<str>>,
}

pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<(), CloseReason> {
    let version = frame.version().ok_or(CloseReason::UnknownVersion)?;
    let params = ConnectParams {
        version,
        heart_beat: frame.heart_beat()?,
        host: frame.headers.get("host").map(|host| (&*host).into()),
    };
    let front = &connection.local.front;
    let config = connection.local.front.config.load();
    let [user, password] = ["login", "passcode"].map(|name| frame.headers.get(name).unwrap_or_default());
    let endpoint = Session::endpoint(&config, &connection.info);
    let mut credentials = Credentials::password(&user, &password);
    credentials.client.id = conn.id();
    let login = endpoint.authenticate(&front.access, &connection.label(conn), credentials);
    match connection.watch_login(conn, (&user, None), login) {
        Login::Done(outcome) => admit(connection, conn, &params, outcome),
        Login::PendingLogin(pending) => {
            connection.session.borrow_mut().pending_task = Some(PendingTask::new(async move {
                let outcome = pending.await;
                let continuation: Continuation =
                    Box::new(move |connection, conn| admit(connection, conn, &params, outcome));
                continuation
            }));
            Ok(())
        }
    }
}

fn admit(
    connection: &Connection,
    conn: &Rc<Conn>,
    params: &ConnectParams,
    outcome: Result<Principal, AuthError>,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    // Ignore a `host` that is not an account, because clients also send the server's host name there.
    let account = params.host.as_deref().filter(|host| {
        front
            .node
            .accounts
            .all()
            .iter()
            .any(|account| account.name == *host)
    });
    let outcome = match account {
        Some(account) => outcome.and_then(|principal| {
            let anonymous = front
                .store()
                .and_then(|store| store.queues.vhost_principal(account));
            anonymous.map_or_else(|| front.access.in_account(&principal, account), Ok)
        }),
        None => outcome,
    };
    let principal = outcome
        .and_then(|principal| connection.info.connect(principal))
        .map_err(|error| match (error, account) {
            (AuthError::Credentials, _) => {
                count(&front.counts.refused);
                CloseReason::refused("invalid login or passcode")
            }
            (AuthError::NoAccess, Some(account)) => {
                CloseReason::refused(format!("user does not belong to account {account:?}"))
            }
            _ => CloseReason::refused(error.to_string()),
        })?;
    connection.local.worker.set_principal(conn, &principal);
    conn.set_encoder(encoder::for_version(params.version));
    conn.set_filters_runs(true);
    let HeartBeat {
        send_interval_ms: sends_ms,
        receive_interval_ms: wants_ms,
    } = params.heart_beat;
    let ours = HeartBeat {
        send_interval_ms: if wants_ms > 0 {
            wants_ms.max(MIN_HEARTBEAT_MS)
        } else {
            0
        },
        receive_interval_ms: sends_ms,
    };
    let interval = |ms: u32| Duration::from_millis(ms.into());
    let mut client = Client::new(principal, params.version);
    client.heartbeat_interval = ours.interval_ms(params.heart_beat).map(interval);
    client.heartbeat_timeout = params
        .heart_beat
        .interval_ms(ours)
        .map(|ms| interval(ms) + interval(ms).max(MIN_HEARTBEAT_GRACE));
    let now = Instant::now();
    {
        let mut session = connection.session.borrow_mut();
        session.version = Some(params.version);
        session.next_heartbeat = client.heartbeat_interval.map(|period| now + period);
        session.set_client(client, limits(front, true));
    }
    let name = format!("{:x}-{}", front.process_id, conn.id());
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        encode::connected(out, params.version, &name, SERVER, ours)
    });
    tracing::debug!("{} - connected", connection.label(conn));
    connection.report_connect(conn);
    heartbeat::check_deadlines(connection, conn, now);
    Ok(())
}
