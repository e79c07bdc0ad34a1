//! CONNECT: authentication, session takeover, session lookup and CONNACK.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::account::{Account, AccountId};
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Node};
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::resends::RESEND_WINDOW_S;
use mainstem_mqtt_store::store::StoredSession;
use mainstem_mqtt_store::takeover::OpenedSession;
use mainstem_streams::TrustedClock;
use mainstem_streams::error::Error;
use wire_mqtt::{Connect, ReasonCode, Version, encode};

use crate::config::MAX_PACKET_BYTES;
use crate::connection::authentication::{self, count_refusal, owner_name};
use crate::connection::dispatch::{Continuation, Registration, Step};
use crate::connection::in_process::is_in_process;
use crate::connection::options::{ConnectOptions, connect_options};
use crate::connection::{Connection, Local, WithClient};
use crate::connection::{bearer, scram};
use crate::consume::outbox::{self, FeedState, Outbox};
use crate::consume::redelivery::Redeliveries;
use crate::consume::{claims, encoder, retained, shared, subscribe};
use crate::error::{CloseReason, code_of};
use crate::publish::inbound::Inbound;
use crate::publish::{self, retain};
use crate::session::client::{Aliases, Client};
use crate::session::persistence::{self, AfterSave, SaveState};

/// The longest that a quota delays CONNACK. It is below the clients' connect timeouts.
const MAX_QUOTA_DELAY: Duration = Duration::from_secs(1);

/// Time limit and retry interval for opening a session while the account's streams have no leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum number of session lookups, if the record keeps changing before it can be replaced.
const MAX_LOOKUPS: u8 = 4;

/// An authenticated client whose session is being opened.
#[derive(Clone)]
pub(crate) struct PendingConnect {
    connect_options: ConnectOptions,
    account: Arc<Account>,
    user: Option<Arc<str>>,
    lookups: u8,
}

/// The contents of CONNACK.
pub(crate) struct Acceptance {
    session_present: bool,
    assigned_id: Option<Box<str>>,
    keep_alive_s: Option<u16>,
    expiry_s: Option<u32>,
}

/// Whether a malformed CONNECT gets a CONNACK. Only errors that a real client could correct do.
pub(crate) fn gets_connack(code: ReasonCode) -> bool {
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
        return Err(CloseReason::with_text(
            ReasonCode::PROTOCOL_ERROR,
            "duplicate CONNECT",
        ));
    }
    connection.session.borrow_mut().version = Some(packet.version);
    conn.set_encoder(encoder::for_version(packet.version));
    conn.set_filters_runs(true);
    let connect_options = connect_options(connection, packet)?;
    if bearer::is_selected(connection, packet) {
        return bearer::connect(connection, conn, packet, connect_options);
    }
    if packet.authentication_method.is_some() {
        return scram::connect(connection, conn, packet, connect_options);
    }
    let login = authentication::authenticate(connection, conn, packet);
    let claimed = (packet.username.unwrap_or_default(), Some(packet.client_id));
    let login = connection.watch_login(conn, claimed, login);
    authentication::complete(connection, conn, login, |connection, conn, principal| {
        admit(connection, conn, connect_options, principal)
    })
}

/// Continues after authentication: closes older connections with the same client ID, then looks up the stored session.
pub(crate) fn admit(
    connection: &Connection,
    conn: &Rc<Conn>,
    connect_options: ConnectOptions,
    principal: Principal,
) -> Result<(), CloseReason> {
    let principal = connection
        .local
        .front
        .access
        .with_client_id(principal, &connect_options.id);
    let principal = principal.map_err(|error| count_refusal(connection, error))?;
    connection.local.worker.set_principal(conn, &principal);
    check_will(connection, &connect_options, &principal)?;
    let user: Option<Arc<str>> = owner_name(&principal).map(Arc::from);
    let key = (principal.account().id, connect_options.id.clone());
    if !close_older_connection(&connection.local, &key, conn.id(), user.as_deref()) {
        return Err(foreign_session_error());
    }
    let clients = &connection.local.state.clients;
    clients.borrow_mut().insert(key.clone(), conn.id());
    connection.session.borrow_mut().registration = Some(Registration {
        account: Arc::clone(principal.account()),
        client_id: connect_options.id.clone(),
        user: user.clone(),
    });
    let node = Arc::clone(&connection.local.front.node);
    let id = conn.id();
    let is_limited = connection.info.embedded.is_none();
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let is_free = take_over(&node, key, id, user).await;
        // A takeover discards the messages that wait for a quota, so slow down a client that reconnects for each message.
        let debt = principal.throttle().debt();
        if is_limited && !debt.is_zero() {
            tokio::time::sleep(debt.min(MAX_QUOTA_DELAY)).await;
        }
        let then: Continuation = Box::new(move |connection, _| {
            if is_free {
                start_lookup(connection, connect_options, &principal)
            } else {
                Err(foreign_session_error())
            }
        });
        then
    }));
    Ok(())
}

fn check_will(
    connection: &Connection,
    connect_options: &ConnectOptions,
    principal: &Principal,
) -> Result<(), CloseReason> {
    let (Some(will), Some(summary)) = (&connect_options.will, &connect_options.will_summary) else {
        return Ok(());
    };
    publish::subject_of(connection, &will.topic)?;
    summary.check_size(principal.max_payload(), principal)?;
    if will.is_permitted(principal) && !summary.has_reserved_reply() {
        Ok(())
    } else {
        Err(CloseReason::with_text(
            ReasonCode::NOT_AUTHORIZED,
            "not authorized to publish to the will topic",
        ))
    }
}

fn foreign_session_error() -> CloseReason {
    CloseReason::with_text(ReasonCode::NOT_AUTHORIZED, "the session belongs to another user")
}

/// Closes an older connection of the same client on this worker. Returns false if it belongs to another user.
fn close_older_connection(
    local: &Local,
    key: &(AccountId, Box<str>),
    newest: u64,
    user: Option<&str>,
) -> bool {
    let old = local.state.clients.borrow().get(key).copied();
    let Some(old) = old.filter(|old| *old < newest).and_then(|old| local.pair(old)) else {
        return true;
    };
    let is_same_user = {
        let session = old.connection.session.borrow();
        session
            .registration
            .as_ref()
            .is_none_or(|seat| seat.user.as_deref() == user)
    };
    if is_same_user {
        // Release the old connection's deferred publishes now: the new connection does not wait for their commit, and must not
        // overtake them.
        old.connection
            .with_client(|client| client.defers_publishes = false);
        retain::release(&old.connection, &old.conn);
        let reason = CloseReason::code(ReasonCode::SESSION_TAKEN_OVER);
        old.connection.close(reason);
    }
    is_same_user
}

/// Closes older connections of the same client on this node. Returns false if one belongs to another user.
async fn take_over(
    node: &Arc<Node>,
    key: (AccountId, Box<str>),
    newest: u64,
    user: Option<Arc<str>>,
) -> bool {
    let close = move |_: &_| {
        Local::current().is_none_or(|local| close_older_connection(&local, &key, newest, user.as_deref()))
    };
    let is_free = node.query_workers(close).await.into_iter().all(|is_free| is_free);
    // A second round trip lets each worker run the tasks of the closed connections first.
    node.query_workers(|_| ()).await;
    is_free
}

/// Takes a slot in the account's connection limit, and starts the session lookup.
fn start_lookup(
    connection: &Connection,
    connect_options: ConnectOptions,
    principal: &Principal,
) -> Result<(), CloseReason> {
    // A reload during the takeover has not re-checked this connection.
    let renewed = connection.local.front.access.renew(principal);
    let connected = renewed
        .and_then(|principal| connection.info.connect(principal))
        .map_err(|error| count_refusal(connection, error))?;
    connection.session.borrow_mut().connected = Some(connected);
    let pending = PendingConnect {
        connect_options,
        account: Arc::clone(principal.account()),
        user: owner_name(principal).map(Arc::from),
        lookups: 0,
    };
    spawn_lookup(connection, pending);
    Ok(())
}

/// Retries the session lookup after the write of the new session record conflicted, because the previous connection wrote its
/// final record or the session ended. First undoes everything based on the stale record.
///
/// Returns false if the client is already admitted or has used up its attempts.
pub(crate) fn retry_lookup(connection: &Connection, conn: &Rc<Conn>) -> bool {
    let pending = connection.session.borrow_mut().pending_connect.take();
    let Some(pending) = pending.filter(|pending| pending.lookups < MAX_LOOKUPS) else {
        return false;
    };
    detach_session(connection, conn);
    spawn_lookup(connection, *pending);
    connection.wake();
    true
}

/// Undoes [`attach_session`], leaving the stored session unchanged.
fn detach_session(connection: &Connection, conn: &Rc<Conn>) {
    let subscriptions = connection.with_client(|client| client.subscriptions.clone());
    for filter in subscriptions.unwrap_or_default().keys() {
        subscribe::remove(connection, conn, filter);
    }
    let client = connection.session.borrow_mut().client.take();
    if let Some(mut client) = client {
        shared::requeue_all(connection, conn, &mut client);
    }
}

fn spawn_lookup(connection: &Connection, mut pending: PendingConnect) {
    pending.lookups += 1;
    let store = connection.local.front.store_for(&pending.account.name);
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let PendingConnect {
            connect_options,
            account,
            user,
            ..
        } = &pending;
        let opened = match store {
            None => Ok(None),
            Some(store) => {
                let account = Arc::clone(account);
                let user = user.clone();
                let client_id = connect_options.id.clone();
                let runtime = store.runtime.clone();
                let clean_start = connect_options.clean_start;
                let opening = runtime.spawn(async move {
                    let deadline = Instant::now() + OPEN_TIMEOUT;
                    let user = user.as_deref().unwrap_or_default();
                    loop {
                        match store.open_session(&account, &client_id, user).await {
                            // A new leader is usually elected soon.
                            Err(Error::NotAvailable) if Instant::now() < deadline => {
                                tokio::time::sleep(RETRY_DELAY).await
                            }
                            Ok(OpenedSession {
                                account_streams,
                                presence,
                                stored: Some(mut stored),
                            }) if !clean_start
                                && stored.record.belongs_to(user)
                                && can_resume(&stored.record, store.streams.clock()) =>
                            {
                                let claimed =
                                    claims::resume(&store, &account_streams, &client_id, &mut stored);
                                match tokio::time::timeout(OPEN_TIMEOUT, claimed).await {
                                    Ok(Ok(())) => {
                                        return Ok(Some(OpenedSession {
                                            account_streams,
                                            presence,
                                            stored: Some(stored),
                                        }));
                                    }
                                    // The record was replaced, or may have been: read it again.
                                    Ok(Err(error))
                                        if is_retryable_conflict(&error) && Instant::now() < deadline =>
                                    {
                                        tokio::time::sleep(RETRY_DELAY).await
                                    }
                                    Ok(Err(error)) if !is_retryable_conflict(&error) => return Err(error),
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
        let then: Continuation = Box::new(move |connection, conn| match opened {
            Ok(opened) => attach_session(connection, conn, pending, opened),
            Err(error) => Err(CloseReason::with_text(code_of(&error), error.to_string())),
        });
        then
    }));
}

/// Resumes the stored session or starts a new one.
fn attach_session(
    connection: &Connection,
    conn: &Rc<Conn>,
    pending: PendingConnect,
    opened: Option<OpenedSession>,
) -> Result<(), CloseReason> {
    let mut connect_options = pending.connect_options.clone();
    connection.session.borrow_mut().pending_connect = Some(Box::new(pending));
    let principal = connection.session.borrow().connected.as_deref().cloned();
    let principal = principal.ok_or(CloseReason::code(ReasonCode::NOT_AUTHORIZED))?;
    connection.local.worker.set_principal(conn, &principal);
    let user = owner_name(&principal).unwrap_or_default();
    let (account_streams, presence, stored) = match opened {
        Some(opened) => (Some(opened.account_streams), Some(opened.presence), opened.stored),
        None => (None, None, None),
    };
    let clock = &connection.local.front.clock;
    if stored.as_ref().is_some_and(|stored| {
        !is_expired(&stored.record, clock)
            && !stored.record.extension.has_ended
            && !stored.record.belongs_to(user)
    }) {
        return Err(foreign_session_error());
    }
    let seq = stored.as_ref().map_or(0, |stored| stored.seq);
    let has_state = stored
        .as_ref()
        .is_some_and(|stored| stored.record.expiry_s > 0 || stored.record.will.is_some());
    // Keep the old record's list of unacknowledged publishes even after a clean start, because clients resend them then too.
    // `has_state` holds, so the record is replaced before the CONNACK.
    let resends = stored
        .as_ref()
        .map(|stored| &stored.record)
        .filter(|record| record.belongs_to(user) && is_within_resend_window(record, clock))
        .map(|record| record.extension.resends.clone());
    if let Some(stored) = &stored
        && stored.record.expiry_s > 0
        && is_expired(&stored.record, clock)
        && let Some(store) = connection.local.front.store()
    {
        let account = principal.account().name.as_str().into();
        store.report_replaced_expired(account, connect_options.id.clone(), stored.record.clone());
    }
    let stored = stored.filter(|stored| !connect_options.clean_start && can_resume(&stored.record, clock));
    if let (Some(stored), Some(embedded)) = (&stored, &connection.info.embedded)
        && embedded.keeps_expiry
    {
        connect_options.expiry_s = stored.record.expiry_s;
    }
    let is_clustered = connection
        .local
        .front
        .store()
        .is_some_and(|store| store.streams.is_clustered());
    let registers = is_clustered
        && account_streams.is_some()
        && !connect_options.is_id_assigned
        && !is_in_process(connection);
    // An existing session record is overwritten now, and deleted when the client disconnects.
    let must_replace = if registers { has_state } else { seq > 0 };
    let needs_record = account_streams.is_some()
        && (connect_options.expiry_s > 0 || connect_options.will.is_some() || must_replace);
    let enforces_maximum = connect_options.version == Version::V5
        && connect_options.clean_start
        && connect_options.expiry_s == 0;
    let mut client = Client {
        id: connect_options.id.clone(),
        is_id_assigned: connect_options.is_id_assigned,
        max_payload: principal.max_payload(),
        principal,
        version: connect_options.version,
        is_bridge: connect_options.is_bridge,
        keep_alive_timeout: (connect_options.keep_alive_s > 0)
            .then(|| Duration::from_millis(u64::from(connect_options.keep_alive_s) * 1_500)),
        max_packet_bytes: connect_options.max_packet_bytes,
        incoming_aliases: Vec::new(),
        outgoing_aliases: RefCell::new(Aliases::new(connect_options.topic_alias_maximum)),
        will: connect_options.will,
        expiry_s: connect_options.expiry_s,
        subscriptions: HashMap::default(),
        filter_cost: 0,
        uses_no_local: false,
        overlaps: Default::default(),
        defers_publishes: is_clustered,
        inbound: Inbound::new(is_clustered, enforces_maximum, is_in_process(connection)),
        outbox: Outbox::new(connect_options.receive_maximum),
        save_state: SaveState::new(needs_record, seq),
        shares: None,
        account_streams,
        presence,
        live_subjects: Default::default(),
        replays: Default::default(),
        stream_end: Default::default(),
    };
    client.inbound.resends = resends.unwrap_or_default();
    let acceptance = Acceptance {
        session_present: stored.is_some(),
        assigned_id: connect_options.is_id_assigned.then_some(connect_options.id),
        keep_alive_s: connect_options
            .capped
            .keep_alive
            .then_some(connect_options.keep_alive_s),
        expiry_s: connect_options.capped.expiry.then_some(connect_options.expiry_s),
    };
    let mut subscriptions = Vec::new();
    let mut unsent = Vec::new();
    if let Some(StoredSession { record, .. }) = stored {
        client.replays.restore_copies(&record);
        client.outbox.in_flight = record.in_flight.into();
        client.outbox.redeliveries = Redeliveries::new(client.outbox.in_flight.clone());
        (client.outbox.cursor, client.outbox.state) = (record.cursor, FeedState::Behind);
        client.inbound.resume(record.received_qos2);
        subscriptions = record.subscriptions;
        unsent = record.extension.retained_replays;
        let starts = record.extension.subscription_starts.into_iter();
        client.outbox.new_subscriptions = starts.map(|start| (start.filter, start.since)).collect();
    }
    connection.session.borrow_mut().client = Some(Box::new(client));
    for (filter, options) in &subscriptions {
        // Without the subscription, the session's position would move past messages that it is owed.
        if let Err(code) = subscribe::resume(connection, conn, filter, *options) {
            let reason = "cannot restore the session's subscriptions (auth.accounts[].max_subscriptions)";
            detach_session(connection, conn);
            return Err(CloseReason::with_text(code, reason));
        }
    }
    connection.with_client(|client| retained::resume(client, &unsent));
    let after = AfterSave::ConnAck(Box::new(acceptance));
    if registers {
        persistence::register(connection, conn, after);
    } else {
        persistence::save(connection, conn, Some(after));
    }
    Ok(())
}

fn is_retryable_conflict(error: &Error) -> bool {
    matches!(error, Error::WrongLastSequence { .. }) || mainstem_routing::is_transient(error)
}

fn can_resume(record: &Record, clock: &TrustedClock) -> bool {
    record.expiry_s > 0 && !is_expired(record, clock) && !record.extension.has_ended
}

fn is_within_resend_window(record: &Record, clock: &TrustedClock) -> bool {
    clock.wall_ms().saturating_sub(record.detached_ms) < u64::from(RESEND_WINDOW_S) * 1_000
}

fn is_expired(record: &Record, clock: &TrustedClock) -> bool {
    let until_ms = record
        .detached_ms
        .saturating_add(u64::from(record.expiry_s) * 1_000);
    record.attached_process == 0 && record.expiry_s != u32::MAX && clock.has_passed_ms(until_ms)
}

/// Sends CONNACK, then resends the unacknowledged deliveries.
pub(crate) fn send_connack(connection: &Connection, conn: &Rc<Conn>, acceptance: &Acceptance) {
    let config = connection.local.front.config.load();
    let client_state = connection.with_client(|client| (client.version, client.account_streams.is_some()));
    let Some((version, has_streams)) = client_state else {
        return;
    };
    let proof = scram::take_connack_data(connection);
    let properties = encode::ConnAck {
        session_expiry_s: acceptance.expiry_s,
        receive_maximum: Some(config.receive_maximum),
        maximum_qos: (!has_streams).then_some(0),
        retain_available: (!has_streams).then_some(false),
        max_packet_bytes: u32::try_from(config.max_packet_bytes)
            .ok()
            .filter(|_| config.max_packet_bytes < MAX_PACKET_BYTES - 4),
        assigned_client_id: acceptance.assigned_id.as_deref(),
        topic_alias_maximum: config.max_topic_aliases,
        server_keep_alive_s: acceptance.keep_alive_s,
        authentication_method: proof.as_ref().map(|(method, _)| *method),
        authentication_data: proof.as_ref().map(|(_, proof)| proof.as_bytes()),
        ..encode::ConnAck::default()
    };
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| {
        encode::connack(
            out,
            version,
            acceptance.session_present,
            ReasonCode::SUCCESS,
            &properties,
        );
    });
    connection.session.borrow_mut().is_connack_sent = true;
    connection.session.borrow_mut().pending_connect = None;
    tracing::debug!("{} - connected", connection.label(conn));
    connection.report_connect(conn);
    crate::connection::dispatch::check_keep_alive(connection, conn, Instant::now());
    outbox::pump(connection, conn);
    connection.wake();
}
