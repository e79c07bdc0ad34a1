//! CONNECT: authentication, session takeover, session lookup and CONNACK.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::account::{Account, AccountId};
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Node};
use mainstem_mqtt_store::message::now_ms;
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::resends::RESEND_WINDOW_S;
use mainstem_mqtt_store::store::{Again, Known, Shelf};
use mainstem_streams::error::Error;
use wire_mqtt::{Connect, ReasonCode, Version, encode};

use crate::config::MAX_PACKET_BYTES;
use crate::connection::authentication::{self, owner_name, refused};
use crate::connection::dispatch::{Seat, Step, Then};
use crate::connection::in_process::is_inside;
use crate::connection::options::{Hello, hello};
use crate::connection::scram;
use crate::connection::{Connection, Local, WithClient};
use crate::consume::outbox::{self, Outbox, State};
use crate::consume::{claims, encoder, retained, shared, subscribe};
use crate::error::{CloseReason, code_of};
use crate::publish::inbound::Inbound;
use crate::publish::{self, retain};
use crate::session::client::{Aliases, Client};
use crate::session::persistence::{self, After, Saved};

/// Time limit and retry interval for opening a session while the account's streams have no leader.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of session lookups, if the record keeps changing before it can be replaced.
const MAX_LOOKS: u8 = 4;

/// An authenticated client whose session is being opened.
#[derive(Clone)]
pub(crate) struct Entering {
    hello: Hello,
    account: Arc<Account>,
    user: Option<Arc<str>>,
    looks: u8,
}

/// The contents of CONNACK, and the deliveries to resend after it.
pub(crate) struct Welcome {
    is_present: bool,
    assigned_id: Option<Box<str>>,
    keep_alive_s: Option<u16>,
    expiry_s: Option<u32>,
    open: Vec<Again>,
}

/// Whether a malformed CONNECT gets a CONNACK. Only errors that a real client could correct do.
pub(crate) fn is_answered(code: ReasonCode) -> bool {
    matches!(
        code,
        ReasonCode::UNSUPPORTED_PROTOCOL_VERSION
            | ReasonCode::CLIENT_IDENTIFIER_NOT_VALID
            | ReasonCode::PACKET_TOO_LARGE
    )
}

pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Connect<'_>,
) -> Result<(), CloseReason> {
    if connection.session.borrow().version.is_some() {
        return Err(CloseReason::told(ReasonCode::PROTOCOL_ERROR, "duplicate CONNECT"));
    }
    connection.session.borrow_mut().version = Some(packet.version);
    conn.set_encoder(encoder::of(packet.version));
    conn.set_picks(true);
    let hello = hello(connection, packet)?;
    if packet.authentication_method.is_some() {
        return scram::connect(connection, conn, packet, hello);
    }
    let login = authentication::authenticate(connection, conn, packet);
    authentication::complete(connection, conn, login, |connection, conn, principal| {
        admit(connection, conn, hello, principal)
    })
}

/// Continues after authentication: closes older connections with the same client ID, then looks up the stored session.
pub(crate) fn admit(
    connection: &Connection,
    conn: &Rc<Conn>,
    hello: Hello,
    principal: Principal,
) -> Result<(), CloseReason> {
    let principal = connection.local.front.access.with_client_id(principal, &hello.id);
    let principal = principal.map_err(|error| refused(connection, error))?;
    connection.local.worker.set_principal(conn, &principal);
    check_will(connection, &hello, &principal)?;
    let user: Option<Arc<str>> = owner_name(&principal).map(Arc::from);
    let key = (principal.account().id, hello.id.clone());
    if !let_go(&connection.local, &key, conn.id(), user.as_deref()) {
        return Err(anothers());
    }
    let clients = &connection.local.own.clients;
    clients.borrow_mut().insert(key.clone(), conn.id());
    connection.session.borrow_mut().seat = Some(Seat {
        account: Arc::clone(principal.account()),
        client_id: hello.id.clone(),
        user: user.clone(),
    });
    let (node, id) = (Arc::clone(&connection.local.front.node), conn.id());
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let is_free = take_over(&node, key, id, user).await;
        let then: Then = Box::new(move |connection, _| match is_free {
            true => look_up(connection, hello, &principal),
            false => Err(anothers()),
        });
        then
    }));
    Ok(())
}

fn check_will(connection: &Connection, hello: &Hello, principal: &Principal) -> Result<(), CloseReason> {
    let (Some(will), Some(summary)) = (&hello.will, &hello.will_summary) else {
        return Ok(());
    };
    publish::subject_of(connection, &will.topic)?;
    summary.check_size(principal.max_payload())?;
    match will.is_permitted(principal) && !summary.has_reserved_reply() {
        true => Ok(()),
        false => Err(CloseReason::told(
            ReasonCode::NOT_AUTHORIZED,
            "not authorized to publish to the will topic",
        )),
    }
}

fn anothers() -> CloseReason {
    CloseReason::told(ReasonCode::NOT_AUTHORIZED, "the session belongs to another user")
}

/// Closes an older connection of the same client on this worker. Returns false if it belongs to another user.
fn let_go(local: &Local, key: &(AccountId, Box<str>), newest: u64, user: Option<&str>) -> bool {
    let old = local.own.clients.borrow().get(key).copied();
    let Some(old) = old.filter(|old| *old < newest).and_then(|old| local.pair(old)) else {
        return true;
    };
    let is_same = {
        let session = old.connection.session.borrow();
        session
            .seat
            .as_ref()
            .is_none_or(|seat| seat.user.as_deref() == user)
    };
    if is_same {
        // The new connection does not wait for a commit, and must not overtake these publishes.
        old.connection
            .with_client(|client| client.defers_publishes = false);
        retain::release(&old.connection, &old.conn);
        let reason = CloseReason::code(ReasonCode::SESSION_TAKEN_OVER);
        old.connection.close(reason);
    }
    is_same
}

/// Closes older connections of the same client on this node. Returns false if one belongs to another user.
async fn take_over(
    node: &Arc<Node>,
    key: (AccountId, Box<str>),
    newest: u64,
    user: Option<Arc<str>>,
) -> bool {
    let close =
        move |_: &_| Local::current().is_none_or(|local| let_go(&local, &key, newest, user.as_deref()));
    let is_free = node.ask_all(close).await.into_iter().all(|is_free| is_free);
    // A second round trip lets each worker run the tasks of the closed connections first.
    node.ask_all(|_| ()).await;
    is_free
}

/// Takes a slot in the account's connection limit, and starts the session lookup.
fn look_up(connection: &Connection, hello: Hello, principal: &Principal) -> Result<(), CloseReason> {
    // A reload during the takeover has not re-checked this connection.
    let renewed = connection.local.front.access.renew(principal);
    let connected = renewed
        .and_then(|principal| connection.facts.connect(principal))
        .map_err(|error| refused(connection, error))?;
    connection.session.borrow_mut().connected = Some(connected);
    let entering = Entering {
        hello,
        account: Arc::clone(principal.account()),
        user: owner_name(principal).map(Arc::from),
        looks: 0,
    };
    open(connection, entering);
    Ok(())
}

/// Retries the lookup after the admitting write conflicted, because the previous connection wrote its final record or the
/// session ended. First undoes everything based on the stale record.
///
/// Returns false if the client is already admitted or has used up its attempts.
pub(crate) fn look_again(connection: &Connection, conn: &Rc<Conn>) -> bool {
    let entering = connection.session.borrow_mut().entering.take();
    let Some(entering) = entering.filter(|entering| entering.looks < MAX_LOOKS) else {
        return false;
    };
    abandon(connection, conn);
    open(connection, *entering);
    connection.wake();
    true
}

/// Undoes [`attach_session`], leaving the stored session unchanged.
fn abandon(connection: &Connection, conn: &Rc<Conn>) {
    let subscriptions = connection.with_client(|client| client.subscriptions.clone());
    for filter in subscriptions.unwrap_or_default().keys() {
        subscribe::remove(connection, conn, filter);
    }
    let client = connection.session.borrow_mut().client.take();
    if let Some(mut client) = client {
        shared::give_back(connection, conn, &mut client);
    }
}

fn open(connection: &Connection, mut entering: Entering) {
    entering.looks += 1;
    let store = connection.local.front.store_for(&entering.account.name);
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let Entering {
            hello, account, user, ..
        } = &entering;
        let opened = match store {
            None => Ok(None),
            Some(store) => {
                let (account, user) = (Arc::clone(account), user.clone());
                let (client_id, runtime) = (hello.id.clone(), store.runtime.clone());
                let clean_start = hello.clean_start;
                let opening = runtime.spawn(async move {
                    let until = Instant::now() + PATIENCE;
                    let user = user.as_deref().unwrap_or_default();
                    loop {
                        match store.open(&account, &client_id, user).await {
                            // A new leader is usually elected soon.
                            Err(Error::NotAvailable) if Instant::now() < until => {
                                tokio::time::sleep(PAUSE).await
                            }
                            Ok((shelf, Some(mut known)))
                                if !clean_start
                                    && *known.record.user == *user
                                    && can_resume(&known.record) =>
                            {
                                let claimed = claims::resume(&store, &shelf, &client_id, &mut known);
                                match tokio::time::timeout(PATIENCE, claimed).await {
                                    Ok(Ok(())) => return Ok(Some((shelf, Some(known)))),
                                    // The record was replaced, or may have been: read it again.
                                    Ok(Err(error)) if is_stale(&error) && Instant::now() < until => {
                                        tokio::time::sleep(PAUSE).await
                                    }
                                    Ok(Err(error)) if !is_stale(&error) => return Err(error),
                                    _ => return Err(Error::NotAvailable),
                                }
                            }
                            opened => return opened.map(Some),
                        }
                    }
                });
                opening.await.unwrap_or(Err(Error::NotAvailable))
            }
        };
        let then: Then = Box::new(move |connection, conn| match opened {
            Ok(opened) => enter(connection, conn, entering, opened),
            Err(error) => Err(CloseReason::told(code_of(&error), error.to_string())),
        });
        then
    }));
}

type Opened = Option<(Arc<Shelf>, Option<Known>)>;

/// Resumes the stored session or starts a new one.
fn enter(
    connection: &Connection,
    conn: &Rc<Conn>,
    entering: Entering,
    opened: Opened,
) -> Result<(), CloseReason> {
    let mut hello = entering.hello.clone();
    connection.session.borrow_mut().entering = Some(Box::new(entering));
    let principal = connection.session.borrow().connected.as_deref().cloned();
    let principal = principal.ok_or(CloseReason::code(ReasonCode::NOT_AUTHORIZED))?;
    connection.local.worker.set_principal(conn, &principal);
    let user = owner_name(&principal).unwrap_or_default();
    let (shelf, known) = opened.map_or((None, None), |(shelf, known)| (Some(shelf), known));
    if known.as_ref().is_some_and(|known| {
        !is_over(&known.record) && !known.record.extension.has_ended && *known.record.user != *user
    }) {
        return Err(anothers());
    }
    let seq = known.as_ref().map_or(0, |known| known.seq);
    let has_state = known
        .as_ref()
        .is_some_and(|known| known.record.expiry_s > 0 || known.record.will.is_some());
    // Clients also resend after a clean start. `has_state` holds, so the record is replaced before the CONNACK.
    let resends = known
        .as_ref()
        .map(|known| &known.record)
        .filter(|record| *record.user == *user && is_within_resend_window(record))
        .map(|record| record.extension.resends.clone());
    let known = known.filter(|known| !hello.clean_start && can_resume(&known.record));
    if let (Some(known), Some(embedded)) = (&known, &connection.facts.embedded)
        && embedded.keeps_expiry
    {
        hello.expiry_s = known.record.expiry_s;
    }
    let is_clustered = connection
        .local
        .front
        .store()
        .is_some_and(|store| store.streams.is_clustered());
    let registers = is_clustered && shelf.is_some() && !hello.is_assigned && !is_inside(connection);
    // An earlier record is overwritten now, and deleted when the client disconnects.
    let must_replace = if registers { has_state } else { seq > 0 };
    let is_kept = shelf.is_some() && (hello.expiry_s > 0 || hello.will.is_some() || must_replace);
    let enforces_maximum = hello.version == Version::V5 && hello.clean_start && hello.expiry_s == 0;
    let mut client = Client {
        id: hello.id.clone(),
        is_id_assigned: hello.is_assigned,
        max_payload: principal.max_payload(),
        principal,
        version: hello.version,
        is_bridge: hello.is_bridge,
        patience: (hello.keep_alive_s > 0)
            .then(|| Duration::from_millis(u64::from(hello.keep_alive_s) * 1_500)),
        max_packet_bytes: hello.max_packet_bytes,
        aliases: Vec::new(),
        own_aliases: RefCell::new(Aliases::new(hello.topic_alias_maximum)),
        will: hello.will,
        expiry_s: hello.expiry_s,
        subscriptions: HashMap::default(),
        filter_cost: 0,
        uses_no_local: false,
        overlaps: Default::default(),
        defers_publishes: is_clustered,
        inbound: Inbound::new(is_clustered, enforces_maximum, is_inside(connection)),
        outbox: Outbox::new(hello.receive_maximum),
        saved: Saved::new(is_kept, seq),
        shares: None,
        shelf,
        live: Default::default(),
        replays: Default::default(),
    };
    client.inbound.resends = resends.unwrap_or_default();
    let mut welcome = Welcome {
        is_present: known.is_some(),
        assigned_id: hello.is_assigned.then_some(hello.id),
        keep_alive_s: hello.shortened.keep_alive.then_some(hello.keep_alive_s),
        expiry_s: hello.shortened.expiry.then_some(hello.expiry_s),
        open: Vec::new(),
    };
    let (mut subscriptions, mut unsent) = (Vec::new(), Vec::new());
    if let Some(Known { record, open, .. }) = known {
        client.outbox.open = open.iter().map(|(open, _)| *open).collect();
        (client.outbox.cursor, client.outbox.state) = (record.cursor, State::Behind);
        client.inbound.resume(record.received);
        (subscriptions, welcome.open) = (record.subscriptions, open);
        unsent = record.extension.replays;
    }
    connection.session.borrow_mut().client = Some(Box::new(client));
    for (filter, options) in &subscriptions {
        // Without the subscription, the session's position would move past messages that it is owed.
        if let Err(code) = subscribe::resume(connection, conn, filter, *options) {
            let why = "cannot restore the session's subscriptions (auth.accounts[].max_subscriptions)";
            tracing::warn!("{} - {why}", connection.label(conn));
            abandon(connection, conn);
            return Err(CloseReason::told(code, why));
        }
    }
    connection.with_client(|client| retained::resume(client, &unsent));
    let after = After::Welcome(Box::new(welcome));
    match registers {
        true => persistence::register(connection, conn, after),
        false => persistence::save(connection, conn, Some(after)),
    }
    Ok(())
}

fn is_stale(error: &Error) -> bool {
    matches!(error, Error::WrongLastSequence { .. }) || mainstem_routing::is_transient(error)
}

fn can_resume(record: &Record) -> bool {
    record.expiry_s > 0 && !is_over(record) && !record.extension.has_ended
}

fn is_within_resend_window(record: &Record) -> bool {
    now_ms().saturating_sub(record.detached_ms) < u64::from(RESEND_WINDOW_S) * 1_000
}

fn is_over(record: &Record) -> bool {
    let until_ms = record
        .detached_ms
        .saturating_add(u64::from(record.expiry_s) * 1_000);
    record.attached == 0 && record.expiry_s != u32::MAX && now_ms() >= until_ms
}

/// Sends CONNACK, then resends the unacknowledged deliveries.
pub(crate) fn welcome(connection: &Connection, conn: &Rc<Conn>, welcome: &Welcome) {
    let config = connection.local.front.config.load();
    let told = connection.with_client(|client| (client.version, client.shelf.is_some()));
    let Some((version, has_streams)) = told else {
        return;
    };
    let proof = scram::welcome(connection);
    let properties = encode::ConnAck {
        session_expiry_s: welcome.expiry_s,
        receive_maximum: Some(config.receive_maximum),
        maximum_qos: (!has_streams).then_some(0),
        retain_available: (!has_streams).then_some(false),
        max_packet_bytes: u32::try_from(config.max_packet_bytes)
            .ok()
            .filter(|_| config.max_packet_bytes < MAX_PACKET_BYTES - 4),
        assigned_client_id: welcome.assigned_id.as_deref(),
        topic_alias_maximum: config.max_topic_aliases,
        server_keep_alive_s: welcome.keep_alive_s,
        authentication_method: proof.as_ref().map(|(method, _)| *method),
        authentication_data: proof.as_ref().map(|(_, proof)| proof.as_bytes()),
        ..encode::ConnAck::default()
    };
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        encode::connack(out, version, welcome.is_present, ReasonCode::SUCCESS, &properties);
    });
    connection.session.borrow_mut().is_welcome = true;
    connection.session.borrow_mut().entering = None;
    tracing::debug!("{} - connected", connection.label(conn));
    crate::connection::dispatch::look(connection, conn, Instant::now());
    outbox::send_again(connection, conn, &welcome.open);
    outbox::pump(connection, conn);
    connection.wake();
}
