//! Reports leaves that share a JetStream domain, on both sides of their links. The core decides which leaf holds the domain.

use std::rc::Rc;
use std::time::Instant;

use mainstem_core::Conn;
use mainstem_core::leaf::Claimant;
use mainstem_net::disconnects::{self, Level};
use serde::{Deserialize, Serialize};
use wire_nats::encode;

use super::hello::Info;
use super::session::{Connection, Local, front};
use super::{accept, timers};

const ADVICE: &str = "Each side needs its own JetStream domain";

/// Whether a link's leaf shares its JetStream domain with another leaf, and with what effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Conflict {
    #[default]
    None,
    /// This leaf holds the domain.
    Holding,
    /// The hub withholds this leaf's JetStream API.
    Withheld,
    /// The hub is nats-server, which lets both leaves answer.
    Unresolved,
}

impl Conflict {
    fn effect(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Holding => Some("the hub withholds the other leaf's JetStream API"),
            Self::Withheld => Some("the hub withholds this leaf's JetStream API"),
            Self::Unresolved => Some("both leaves answer the hub's JetStream requests"),
        }
    }
}

/// Claims the domain of a newly linked leaf.
pub(super) fn claim(connection: &Connection, conn: &Rc<Conn>) {
    let session = connection.session.borrow();
    let far = &session.far;
    if front(connection).node.domain.name() == Some(&*far.domain) {
        let text = format!("{ADVICE}, but this server has {:?} too", far.domain);
        disconnects::log_as(Level::WARN, connection.label(conn), text);
    } else if let Some(linked) = session.linked()
        && !far.is_hub
        && !far.domain.is_empty()
    {
        linked.link.claim_domain(&Claimant {
            domain: &far.domain,
            name: &far.name,
            server_id: &far.server_id,
            has_jetstream: far.has_jetstream,
            linked_at: connection.info.started_at,
            schedule_review,
        });
        drop(session);
        review(connection, conn, false);
    }
}

fn schedule_review(conn: u64) {
    if let Some(local) = Local::current() {
        local.timers.schedule(Instant::now(), conn);
    }
}

/// Updates a leaf's claim at the hub, and tells the leaf of any change. `is_alive` says that it has passed a liveness check.
pub(super) fn review(connection: &Connection, conn: &Rc<Conn>, is_alive: bool) {
    let worker = &connection.local.worker;
    let link = connection
        .session
        .borrow()
        .linked()
        .map(|linked| Rc::clone(&linked.link));
    let Some(status) = link.and_then(|link| link.review_domain(worker, Instant::now(), is_alive)) else {
        return;
    };
    if status.needs_proof {
        timers::check_liveness(connection, conn);
    }
    if let Some(at) = status.review_at {
        connection.local.timers.schedule(at, conn.id());
    }
    let conflict = match status.rival {
        _ if status.is_runner_up => Conflict::Withheld,
        Some(_) => Conflict::Holding,
        None => Conflict::None,
    };
    if !record(connection, conn, conflict, status.rival.as_deref()) {
        return;
    }
    if connection.session.borrow().far.is_mainstem {
        let info = Info {
            domain_conflict: Some(conflict),
            ..accept::info(front(connection), conn.id(), connection.info.ws.is_some())
        };
        worker.enqueue(conn, |out| info.encode(out));
    } else if let Some(effect) = conflict.effect() {
        // nats-server logs this error and keeps the link. It acts on certain phrases, so the text has no name that a leaf chose.
        worker.enqueue(conn, |out| encode::error(out, &format!("{ADVICE}: {effect}")));
    }
}

/// Records the conflict that a hub reports in INFO.
pub(super) fn on_info(connection: &Connection, conn: &Conn, info: &Info) {
    let is_from_hub = connection.session.borrow().far.is_hub;
    if is_from_hub && let Some(conflict) = info.domain_conflict {
        record(connection, conn, conflict, None);
    }
}

/// Detects a conflict behind nats-server, which passes on the filter that another leaf announces for this node's domain. In a
/// cluster that filter may be a peer's, so only a standalone node can tell.
pub(super) fn on_interest(connection: &Connection, conn: &Conn, filter: &[u8], is_wanted: bool) {
    let front = front(connection);
    let domain = &front.node.domain;
    if !filter.starts_with(b"$JS.FC.") || domain.name().is_none() || front.cluster().is_some() {
        return;
    }
    let session = connection.session.borrow();
    if session.far.is_hub
        && !session.far.is_mainstem
        && domain.announced(b"$JS.FC.>").as_deref() == Some(filter)
    {
        drop(session);
        let conflict = if is_wanted {
            Conflict::Unresolved
        } else {
            Conflict::None
        };
        record(connection, conn, conflict, None);
    }
}

/// Stores and logs a link's conflict. Returns whether it has changed.
fn record(connection: &Connection, conn: &Conn, conflict: Conflict, rival: Option<&str>) -> bool {
    if std::mem::replace(&mut connection.session.borrow_mut().domain_conflict, conflict) == conflict {
        return false;
    }
    let label = connection.label(conn);
    match describe(connection, rival) {
        Some(text) => disconnects::log_as(Level::WARN, label, text),
        None => disconnects::log_as(Level::INFO, label, "The JetStream domain conflict has ended"),
    }
    true
}

/// Describes the link's conflict, if it has one. `rival` is the name of the other leaf.
pub(super) fn describe(connection: &Connection, rival: Option<&str>) -> Option<String> {
    let session = connection.session.borrow();
    let effect = session.domain_conflict.effect()?;
    let domain = if session.far.is_hub {
        front(connection).node.domain.token()
    } else {
        &session.far.domain
    };
    let rival = rival.map_or_else(|| "another leaf".to_owned(), |name| format!("{name:?}"));
    Some(format!("{ADVICE}, but {rival} has {domain:?} too: {effect}"))
}
