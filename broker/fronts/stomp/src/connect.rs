//! CONNECT: who it is, and what both sides agree on.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use mainstem_core::auth::{Authenticator, Certificate, Credentials, Identity, Verdict};
use wire_stomp::{Frame, HeartBeat, Version, encode};

use crate::client::Client;
use crate::connection::Connection;
use crate::encoder;
use crate::error::CloseReason;
use crate::front::count;
use crate::session::{Step, Then};
use crate::timers;

const SERVER: &str = concat!("mainstem/", env!("CARGO_PKG_VERSION"));

/// The broker shows that it is alive no more often than that.
const SHORTEST_BEAT_MS: u32 = 100;
/// How late a sign of life may be: twice its time, and this at least.
const TOLERANCE: Duration = Duration::from_secs(1);

/// What a client wants, kept while it is found out who it is.
struct Hello {
    version: Version,
    heart_beat: HeartBeat,
    /// An account, or what the client calls this machine.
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
    let auth = connection.local.front.auth.load_full();
    match check(connection, &auth, frame) {
        Verdict::Accepted(identity) => admit(connection, conn, &hello, identity),
        Verdict::Refused => Err(refused(connection, conn)),
        Verdict::NeedsHash { check, identity } => {
            let checked = connection.local.front.hash_pool.verify(check);
            connection.session.borrow_mut().step = Some(Step::new(async move {
                let is_right = checked.await;
                let then: Then = Box::new(move |connection, conn| match is_right {
                    Ok(true) => {
                        // Users may have been loaded anew meanwhile.
                        let now = connection.local.front.auth.load().renewed(&identity, &auth);
                        let identity = now.ok_or_else(|| refused(connection, conn))?;
                        admit(connection, conn, &hello, identity)
                    }
                    Ok(false) => Err(refused(connection, conn)),
                    Err(_) => Err(CloseReason::refused(
                        "too many concurrent authentication attempts: try again",
                    )),
                });
                then
            }));
            Ok(())
        }
    }
}

fn refused(connection: &Connection, conn: &Rc<Conn>) -> CloseReason {
    count(&connection.local.front.counts.refused);
    tracing::error!("{} - authentication error", connection.label(conn));
    CloseReason::refused("invalid login or passcode")
}

fn check(connection: &Connection, auth: &Authenticator, frame: &Frame<'_>) -> Verdict {
    let front = &connection.local.front;
    let config = front.config.load();
    let is_websocket = connection.facts.ws.is_some();
    let tls = match &config.websocket {
        Some(websocket) if is_websocket => websocket.tls.as_ref(),
        _ => config.tls.as_ref(),
    };
    let certificate = match tls.is_some_and(|tls| tls.verify_and_map) {
        true => {
            let peer = connection.facts.tls.as_ref().and_then(|tls| tls.peer.as_ref());
            peer.and_then(|peer| peer.user(|name| auth.find(name), auth.distinguished_names()))
                .map_or(Certificate::Nobody, Certificate::User)
        }
        false => Certificate::Irrelevant,
    };
    let (user, password) = (frame.headers.get("login"), frame.headers.get("passcode"));
    let password = password.as_deref().unwrap_or_default();
    let credentials = Credentials {
        user: user.as_deref().unwrap_or_default(),
        password,
        certificate,
        connection_type: if is_websocket { "STOMP_WS" } else { "STOMP" },
        ..Credentials::default()
    };
    match auth.check(&credentials) {
        // A token stands in the passcode, whatever the user is called.
        Verdict::Refused if !password.is_empty() => auth.check(&Credentials {
            user: "",
            password: "",
            token: password,
            ..credentials
        }),
        verdict => verdict,
    }
}

/// The client is who it says.
fn admit(
    connection: &Connection,
    conn: &Rc<Conn>,
    hello: &Hello,
    identity: Identity,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let account = &identity.account;
    // Clients put the name of this machine there as well, which is no account.
    let is_other = |host: &str| {
        let accounts = front.node.accounts.all();
        host != account.name && accounts.iter().any(|account| account.name == host)
    };
    if let Some(host) = hello.host.as_deref().filter(|host| is_other(host)) {
        return Err(CloseReason::refused(format!(
            "user does not belong to account {host:?}"
        )));
    }
    if !account.try_connect() {
        return Err(CloseReason::refused(
            "account connection limit reached (auth.accounts[].max_connections)",
        ));
    }
    conn.set_account(account.id);
    conn.set_permissions(identity.permissions.clone());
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
    let mut client = Client::new(identity, hello.version);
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
        session.enter(client, front.limits(true));
    }
    let name = format!("{:x}-{}", front.start, conn.id());
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        encode::connected(out, hello.version, &name, SERVER, ours)
    });
    tracing::debug!("{} - connected", connection.label(conn));
    timers::look(connection, conn, now);
    Ok(())
}
