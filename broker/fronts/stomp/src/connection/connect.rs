//! CONNECT: authentication, and negotiation of version and heartbeats.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::{Protocol, count};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Credentials, Login, Principal};
use wire_stomp::{Frame, HeartBeat, Version, encode};

use crate::connection::Connection;
use crate::connection::dispatch::{Session, Step, Then};
use crate::connection::heartbeat;
use crate::consume::encoder;
use crate::error::CloseReason;
use crate::front::limits;
use crate::session::client::Client;

const SERVER: &str = concat!("mainstem/", env!("CARGO_PKG_VERSION"));

/// Minimum interval between heartbeats sent by the broker.
const SHORTEST_BEAT_MS: u32 = 100;
/// Minimum grace period for a late client heartbeat. Otherwise the grace period is one heartbeat interval.
const TOLERANCE: Duration = Duration::from_secs(1);

/// Parameters of the CONNECT frame, kept while authentication is pending.
struct Hello {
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
    let hello = Hello {
        version,
        heart_beat: frame.heart_beat()?,
        host: frame.headers.get("host").map(|host| (&*host).into()),
    };
    let (front, config) = (&connection.local.front, connection.local.front.config.load());
    let [user, password] = ["login", "passcode"].map(|name| frame.headers.get(name).unwrap_or_default());
    let endpoint = Session::endpoint(&config, &connection.facts);
    match endpoint.authenticate(
        &front.access,
        &connection.label(conn),
        Credentials::password(&user, &password),
    ) {
        Login::Done(outcome) => admit(connection, conn, &hello, outcome),
        Login::Pending(pending) => {
            connection.session.borrow_mut().step = Some(Step::new(async move {
                let outcome = pending.await;
                let then: Then = Box::new(move |connection, conn| admit(connection, conn, &hello, outcome));
                then
            }));
            Ok(())
        }
    }
}

fn admit(
    connection: &Connection,
    conn: &Rc<Conn>,
    hello: &Hello,
    outcome: Result<Principal, AuthError>,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    // Ignore a `host` that is not an account, because clients also send the server's host name there.
    let account = hello.host.as_deref().filter(|host| {
        front
            .node
            .accounts
            .all()
            .iter()
            .any(|account| account.name == *host)
    });
    let outcome = match account {
        Some(account) => outcome.and_then(|principal| {
            let anonymous = front.store().and_then(|store| store.queues.enter_vhost(account));
            anonymous.map_or_else(|| front.access.in_account(&principal, account), Ok)
        }),
        None => outcome,
    };
    let principal = outcome
        .and_then(|principal| connection.facts.connect(principal))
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
    conn.set_encoder(encoder::of(hello.version));
    conn.set_picks(true);
    let HeartBeat { sends_ms, wants_ms } = hello.heart_beat;
    let ours = HeartBeat {
        sends_ms: if wants_ms > 0 {
            wants_ms.max(SHORTEST_BEAT_MS)
        } else {
            0
        },
        wants_ms: sends_ms,
    };
    let interval = |ms: u32| Duration::from_millis(ms.into());
    let mut client = Client::new(principal, hello.version);
    client.beat = ours.interval_ms(hello.heart_beat).map(interval);
    client.patience = hello
        .heart_beat
        .interval_ms(ours)
        .map(|ms| interval(ms) + interval(ms).max(TOLERANCE));
    let now = Instant::now();
    {
        let mut session = connection.session.borrow_mut();
        session.version = Some(hello.version);
        session.next_beat = client.beat.map(|beat| now + beat);
        session.enter(client, limits(front, true));
    }
    let name = format!("{:x}-{}", front.start, conn.id());
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        encode::connected(out, hello.version, &name, SERVER, ours)
    });
    tracing::debug!("{} - connected", connection.label(conn));
    heartbeat::look(connection, conn, now);
    Ok(())
}
