//! Who is there, for all nodes to see: the owners of exclusive queues, and consumers that read a queue alone.
//! Each listens at a subject to which nobody publishes.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_core::account::Account;
use mainstem_queues::{owner_subject, stream_of, subject_of};
use mainstem_streams::Place;
use wire_amqp::ReplyCode;

use crate::connection::Connection;
use crate::consume::encoder::Id;
use crate::error::Refusal;
use crate::session::store::Store;

/// Time between two looks for queues whose owners are gone.
const LOOK: Duration = Duration::from_secs(60);
/// Streams that are looked at together.
const PAGE: usize = 1_024;

/// What the exclusive queues of a connection are marked with.
pub(crate) fn owner(connection: &Connection, conn: &Conn) -> Box<str> {
    format!("{:016x}.{}", connection.local.front.start, conn.id()).into()
}

fn of_sole_reader(queue: &str) -> String {
    format!("$AMQP.sole.{}", subject_of(queue))
}

/// The connection that a queue belongs to is there.
pub(crate) fn is_owner_there(account: &Account, owner: &str) -> bool {
    account.has_named_interest(owner_subject(owner).as_bytes())
}

/// Somebody reads the queue, and nobody else may.
pub(crate) fn has_sole_reader(account: &Account, queue: &str) -> bool {
    account.has_named_interest(of_sole_reader(queue).as_bytes())
}

/// The client has exclusive queues from now on.
pub(crate) fn own(connection: &Connection, conn: &Rc<Conn>, owner: &str) -> Result<(), Refusal> {
    listen(connection, conn, &owner_subject(owner), Id::Owner)
}

/// The consumer is the only one of its queue.
pub(crate) fn read_alone(
    connection: &Connection,
    conn: &Rc<Conn>,
    queue: &str,
    reader: u32,
) -> Result<(), Refusal> {
    listen(connection, conn, &of_sole_reader(queue), Id::Sole(reader))
}

fn listen(connection: &Connection, conn: &Rc<Conn>, subject: &str, id: Id) -> Result<(), Refusal> {
    if conn.subscription(&id.write()).is_some() {
        return Ok(());
    }
    let worker = &connection.local.worker;
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, &id.write());
    subscribed.map_err(|error| {
        let text = format!("failed to create a subscription for the connection: {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    Ok(())
}

/// Removes the bindings of queues that a node which is alone had in memory, and has no more.
async fn forget_lost(store: &Store) {
    for account in store.streams.accounts() {
        if store.streams.find(&account, mainstem_exchanges::STREAM).is_err() {
            continue;
        }
        let Ok(topology) = store.topologies.of(&account).await else {
            continue;
        };
        let (mut lost, mut after) = (HashSet::new(), None);
        loop {
            let page = topology.bindings(after, PAGE);
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            let of_queues = page.into_iter().filter(|(_, binding)| !binding.leads_to_exchange);
            let queues = of_queues.map(|(_, binding)| binding.destination);
            lost.extend(queues.filter(|queue| store.streams.find(&account, &stream_of(queue)).is_err()));
        }
        for queue in lost {
            if let Err(error) = topology.forget_queue(&queue).await {
                tracing::warn!("failed to remove the bindings of deleted queue {queue:?}: {error}");
            }
        }
    }
}

/// Removes queues whose owners were lost with their nodes.
pub(crate) async fn sweep(store: Weak<Store>) {
    let alone = store.upgrade().filter(|store| !store.streams.is_clustered());
    if let Some(store) = alone {
        forget_lost(&store).await;
    }
    let mut lost = HashSet::new();
    loop {
        {
            let Some(store) = store.upgrade() else { return };
            let mut found = HashSet::new();
            for account in store.streams.accounts() {
                let of_core = store.node.accounts.get_or_create(&account);
                let mut offset = 0;
                loop {
                    let names = store
                        .streams
                        .stream_names(&account, Some("$QUEUE.>"), offset, PAGE);
                    offset += names.items.len();
                    if names.items.is_empty() {
                        break;
                    }
                    for name in names.items {
                        let Ok(stream) = store.streams.find(&account, &name) else {
                            continue;
                        };
                        let owner = store.queues.life_of(&stream).owner;
                        let is_lost = owner.is_some_and(|owner| !is_owner_there(&of_core, &owner))
                            && store.streams.place_of(&stream) == Place::Here;
                        // Another node may be cut off for a moment.
                        if is_lost && store.streams.is_clustered() && !lost.contains(&stream.id()) {
                            found.insert(stream.id());
                        } else if is_lost && let Err(error) = store.queues.expire(&stream).await {
                            tracing::warn!(
                                "failed to delete {stream:?} after its connection closed: {error}"
                            );
                        }
                    }
                }
            }
            lost = found;
        }
        tokio::time::sleep(LOOK).await;
    }
}
