//! Establishes a leaf link, revalidates it after a configuration reload, and closes it.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use front_common::{Close as _, ConnectionPair};
use mainstem_core::Conn;
use mainstem_core::auth::{Connected, Principal};
use mainstem_core::config::SubjectPermission;
use mainstem_core::leaf::{LeafLink, LinkOptions, Role, Rules};
use mainstem_core::limits::Limit;
use mainstem_net::disconnects::{self, Level};

use super::encoder::{LinkEncoder, MAX_LINE_BYTES};
use super::end::{End, SAME_CLUSTER_ERROR};
use super::heartbeat;
use super::hello::Info;
use super::login::{self, Basis};
use super::remote::Outcome;
use super::session::{Connection, Local, Phase, Session, front};
use super::state::{AccountFull, Dialer};
use super::status::LinkSnapshot;
use super::{domains, timers};
use crate::error::CloseReason;
use crate::front::Front;

/// When the peer closes the connection, its last `-ERR` counts as the reason only if it is more recent than this.
const FATAL_ERROR_AGE: Duration = Duration::from_secs(5);

pub(super) struct Linked {
    pub link: Rc<LeafLink>,
    pub identity: Connected,
    pub terms: Terms,
    pub rules: Rules,
    /// The peer's payload limit. Larger messages are not sent to it.
    pub far_max_payload: usize,
    /// The other side's user and server ID.
    pub server_key: String,
    basis: Basis,
    dialer: Option<Dialer>,
}

/// The payload limit and permissions sent in the handshake. A change closes the link, since nats-server would not fully apply it.
#[derive(PartialEq, Eq)]
pub(super) struct Terms {
    pub max_payload: usize,
    pub publish: SubjectPermission,
    pub subscribe: SubjectPermission,
}

impl Terms {
    pub(super) fn of(front: &Front, principal: &Principal) -> Self {
        let permissions = principal.permissions_for_link();
        Self {
            max_payload: front.config.load().max_payload_bytes.min(principal.max_payload()),
            publish: permissions.publish,
            subscribe: permissions.subscribe,
        }
    }
}

/// The user that a link logged in as. A peer chooses its own names, so they identify it only among the links of this user.
pub(super) fn user_of(principal: &Principal) -> &str {
    principal.user().or(principal.service_name()).unwrap_or_default()
}

/// The cluster name that this node announces on leaf links.
pub(super) fn cluster_name(front: &Front) -> Option<String> {
    let name = front.cluster()?.replace(' ', "_");
    Some(match front.leaf.cluster_id.load(Ordering::Relaxed) {
        0 => name,
        id => format!("{name}-{id:x}"),
    })
}

/// Turns the connection into a link. `answer` is the last frame of the handshake, if this side sends it.
pub(super) fn establish(
    connection: &Connection,
    conn: &Rc<Conn>,
    (principal, basis): (Principal, Basis),
    (role, rules): (Role, Rules),
    answer: Option<&Info>,
) -> Result<(), End> {
    let front = front(connection);
    let worker = &connection.local.worker;
    check_settings(connection, &basis)?;
    let session = connection.session.borrow();
    let far = &session.far;
    let account = &principal.account().name;
    let is_identified = session.dial.is_none() && !far.name.is_empty() && !far.account.is_empty();
    let user = user_of(&principal);
    let dialer = is_identified.then(|| Dialer {
        names: [user, &far.name, &far.cluster, &far.account].map(str::to_owned),
        server_id: far.server_id.clone(),
    });
    if let Some(dialer) = &dialer {
        check_namesakes(connection, conn, account, dialer);
    }
    let server_key = format!("{user:?} {}", far.server_id);
    let place = (worker.index(), conn.id());
    let added = front
        .leaf
        .add_link(account, place, dialer.as_ref(), link_limit(front, account));
    let replaced = added.map_err(|AccountFull| refuse_for_limit(account))?;
    let learned = front.leaf.learned_limit(principal.account().id, &server_key);
    let far_max_payload = far
        .max_payload
        .into_iter()
        .chain(learned)
        .min()
        .unwrap_or(usize::MAX);
    let has_headers = far.has_headers && !front.config.load().no_header_support;
    conn.set_encoder(LinkEncoder::get(has_headers, far.is_mainstem));
    drop(session);
    conn.set_echo(false);
    worker.set_principal(conn, &principal);
    if let Some(answer) = answer {
        worker.enqueue(conn, |out| answer.encode(out));
    }
    let options = LinkOptions {
        role,
        rules: rules.clone(),
        write_interest,
        close_for_loop: |id, account| {
            close(id, End::Loop(account.to_owned()));
        },
        is_dialed: connection.session.borrow().dial.is_some(),
        is_system_account: *account == front.system_account,
        max_payload: far_max_payload,
    };
    let linked = Linked {
        link: LeafLink::open(worker, conn, options),
        terms: Terms::of(front, &principal),
        identity: principal.connect_exempt(),
        rules,
        far_max_payload,
        server_key,
        basis,
        dialer,
    };
    connection.session.borrow_mut().phase = Phase::Linked(Box::new(linked));
    heartbeat::start(connection, conn);
    count(&front.leaf.counters.connects);
    let label = connection.label(conn);
    if let Some((worker, id)) = replaced {
        let text = "Replacing connection from same server";
        disconnects::log_as(Level::WARN, &label, text);
        front.node.call(worker, move |_| {
            close(id, End::Duplicate);
        });
    }
    disconnects::log_as(Level::INFO, label, "Leafnode connection established");
    connection.report_connect(conn);
    timers::ping(connection, conn);
    domains::claim(connection, conn);
    Ok(())
}

/// Closes the silent links of servers with the dialer's names. Closing the others too would make clones evict each other forever.
fn check_namesakes(connection: &Connection, conn: &Conn, account: &str, dialer: &Dialer) {
    let front = front(connection);
    let namesakes = front.leaf.namesakes(account, dialer);
    if !namesakes.is_empty() {
        let text = format!(
            "A leaf named {:?} is already linked; unless it has restarted, two leaves have the same name",
            connection.session.borrow().far.name
        );
        disconnects::log_as(Level::WARN, connection.label(conn), text);
    }
    for (worker, id) in namesakes {
        front.node.call(worker, move |worker| {
            if let Some(pair) = Local::current().and_then(|local| local.pair(id)) {
                timers::check_liveness(&pair.connection, &pair.conn);
                worker.finish_batch();
            }
        });
    }
}

fn write_interest(out: &mut Vec<u8>, filter: &[u8], queue: Option<&[u8]>, weight: u32) {
    use wire_nats::leaf::encode;
    // A subject or queue name from another protocol could make the control line invalid, which would close the link.
    let fits = filter.len() + queue.map_or(0, <[u8]>::len) + 32 <= MAX_LINE_BYTES;
    if fits && encode::is_word(filter) && queue.is_none_or(encode::is_word) {
        encode::interest(out, filter, queue, weight);
    } else if weight > 0 {
        Limit::NatsControlLine.report("a subscription cannot be written in a leaf link's protocol");
    }
}

/// Closes a connection of this worker. Returns whether there is one with this ID.
pub(super) fn close(id: u64, reason: End) -> bool {
    let pair = Local::current().and_then(|local| local.pair(id));
    pair.map(|pair| pair.connection.close(reason)).is_some()
}

/// The `leaf` limit of the account's JWT.
fn link_limit(front: &Front, account: &str) -> usize {
    let users = front.access.users();
    let limit = users.account_jwt(account).map(|jwt| jwt.nats.limits.leaf_nodes);
    limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX)
}

fn refuse_for_limit(account: &str) -> End {
    Limit::AccountLeafNodes.report_in(
        account,
        "refused a link beyond the `leaf` limit of the account's JWT",
    );
    CloseReason::MaxAccountConnections.into()
}

fn check_settings(connection: &Connection, basis: &Basis) -> Result<(), End> {
    let front = front(connection);
    let leaf = front.leaf.config.load();
    let is_pinned = || login::endpoint(&front.config.load(), &leaf, &connection.info).passes_pinning();
    match &connection.session.borrow().dial {
        _ if front.is_out_of_service() => Err(CloseReason::OutOfService.into()),
        Some(dial) if dial.remote.is_stopped() || dial.cluster != cluster_name(front) => {
            Err(End::Reconfigured)
        }
        None if !basis.holds(&leaf) || !is_pinned() => Err(CloseReason::CredentialsChanged.into()),
        _ => Ok(()),
    }
}

/// Applies the current users, limits and remotes to a link.
pub(super) fn recheck(connection: &Connection, conn: &Rc<Conn>) -> Result<(), End> {
    let front = front(connection);
    match connection.session.borrow().linked() {
        Some(linked) => check_settings(connection, &linked.basis)?,
        None => return Ok(()),
    }
    let mut session = connection.session.borrow_mut();
    let Phase::Linked(linked) = &mut session.phase else {
        return Ok(());
    };
    let rechecked = front.access.recheck(&mut linked.identity);
    rechecked.map_err(CloseReason::of_lost_access)?;
    let principal = Principal::clone(&linked.identity);
    let account = &principal.account().name;
    if front
        .leaf
        .is_beyond(account, conn.id(), link_limit(front, account))
    {
        return Err(refuse_for_limit(account));
    }
    if Terms::of(front, &principal) != linked.terms {
        return Err(End::Reconfigured);
    }
    let link = Rc::clone(&linked.link);
    let rules = linked.rules.clone();
    drop(session);
    let worker = &connection.local.worker;
    worker.set_principal(conn, &principal);
    link.set_rules(worker, &rules);
    connection.schedule_expiry(conn);
    Ok(())
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(super) fn on_closed(connection: &Connection, conn: &Conn, reason: &End) {
    let nodes = &front(connection).leaf;
    let counters = &nodes.counters;
    let label = connection.label(conn);
    let mut session = connection.session.borrow_mut();
    let error = session
        .last_error
        .take()
        .filter(|(at, _)| at.elapsed() < FATAL_ERROR_AGE);
    let text = match error {
        Some((_, error)) if reason.is_disconnect() || *reason == End::Refused => {
            format!("the other side sent -ERR {error}")
        }
        _ => reason.to_string(),
    };
    let is_loop = matches!(reason, End::Loop(_));
    if is_loop {
        count(&counters.loops);
    }
    let phase = std::mem::replace(&mut session.phase, Phase::AwaitingConnect);
    let dial = session.dial.take();
    drop(session);
    let was_linked = matches!(phase, Phase::Linked(_));
    if let Phase::Linked(linked) = phase {
        nodes.remove_link(&linked.identity.account().name, conn.id(), linked.dialer.as_ref());
        nodes.closed_traffic.lock().add(&conn.traffic());
        count(&counters.disconnects);
        let discarded = conn.pending_bytes() as u64;
        counters.discarded_bytes.fetch_add(discarded, Ordering::Relaxed);
        if reason.is_slow_consumer() {
            count(&counters.slow_consumers);
        } else if reason.is(&CloseReason::StaleConnection) {
            count(&counters.stale);
        }
        let is_planned = *reason == End::Reconfigured || reason.is(&CloseReason::ServerShutdown);
        let level = if is_planned { Level::INFO } else { Level::WARN };
        let lost = (discarded > 0).then(|| format!(" ({discarded} bytes were not sent)"));
        let line = format!("Leafnode connection closed: {text}{}", lost.unwrap_or_default());
        disconnects::log_as(level, label, line);
    } else if dial.is_none() && !reason.is_disconnect() {
        count(&counters.refused);
        disconnects::log_as(
            Level::WARN,
            label,
            format_args!("Leafnode connection refused: {text}"),
        );
    }
    if let Some(dial) = dial {
        let outcome = Outcome {
            was_linked,
            is_misconfigured: is_loop || text.contains(SAME_CLUSTER_ERROR),
            text,
        };
        // The remote may have been removed.
        let _ = dial.ended.send(outcome);
    }
}

pub(super) fn snapshot(pair: &ConnectionPair<Session>, with_subjects: bool) -> Option<LinkSnapshot> {
    let ConnectionPair { conn, connection } = pair;
    let session = connection.session.borrow();
    let linked = session.linked()?;
    let far = &session.far;
    let dial = session.dial.as_ref();
    Some(LinkSnapshot {
        id: conn.id(),
        name: far.name.clone(),
        server_id: far.server_id.clone(),
        cluster: far.cluster.clone(),
        domain: far.domain.clone(),
        domain_conflict: domains::describe(connection, None),
        version: far.version.clone(),
        is_spoke: far.is_hub,
        remote: dial.map(|dial| dial.remote.config.display_name()),
        account: linked.identity.account().name.clone(),
        remote_account: far.account.clone(),
        user: match &linked.basis {
            Basis::LeafUser(user) => Some(user.name.clone()),
            _ => linked.identity.user().map(str::to_owned),
        },
        peer: connection.info.peer,
        is_tls: connection.info.tls.is_some() || dial.is_some_and(|dial| dial.is_tls),
        is_websocket: connection.info.ws.is_some(),
        start: connection.info.started_at,
        rtt: session.rtt,
        traffic: conn.traffic(),
        pending_bytes: conn.pending_bytes(),
        subscriptions: linked.link.stats().remote_interest,
        subjects: if with_subjects {
            linked.link.remote_filters()
        } else {
            Vec::new()
        },
    })
}
