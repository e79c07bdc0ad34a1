//! What goes with consumers and connections: exclusive queues, and those that are deleted when nobody reads them any more.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_streams::StreamRef;

use crate::connection::Connection;
use crate::consume::deliver::{Kind, Reader};
use crate::session::client::Client;
use crate::session::presence;
use crate::session::store::Store;

/// How often it is looked whether a queue still has readers: another node hears a moment later that one is gone.
const LOOKS: usize = 10;
const PAUSE: Duration = Duration::from_millis(100);
/// A new leader hears of its readers within half a second: in a cluster it has to find none so often, one after the other.
const SURE: usize = 7;

/// The client is gone: all that it has is others' at once.
pub(crate) fn leave(connection: &Connection, conn: &Rc<Conn>, client: &mut Client) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    for reader in client.readers.values_mut() {
        reader.let_go(conn, &store.streams);
        connection.local.front.returning.note(reader.of_queue.stream());
        may_be_last(&store, reader);
    }
    let account = client.principal.account().name.clone();
    for name in client.exclusive.clone() {
        let (store, account, owner) = (store.clone(), account.clone(), presence::owner(connection, conn));
        let departure = store.departures.begin(&account, &name);
        store.runtime.clone().spawn(async move {
            let stream = mainstem_queues::stream_of(&name);
            // Its own may have been deleted, and the name be another one's.
            if let Ok(stream) = store.streams.look_up(&account, &stream).await
                && store.queues.life_of(&stream).owner == Some(owner)
                && let Err(error) = store.queues.expire(&stream).await
            {
                tracing::warn!("failed to delete {stream:?} after its connection closed: {error}");
            }
            drop(departure);
        });
    }
}

/// A reader ends, which may have been the last consumer of a queue that goes with it.
pub(crate) fn may_be_last(store: &Arc<Store>, reader: &Reader) {
    let stream = reader.of_queue.stream();
    if reader.kind != Kind::Getter && store.queues.life_of(stream).is_auto_delete {
        delete_unread(Arc::clone(store), &reader.queue, stream.clone());
    }
}

fn delete_unread(store: Arc<Store>, name: &str, stream: StreamRef) {
    let sure = if store.streams.is_clustered() { SURE } else { 1 };
    let mut departure = Some(store.departures.begin(stream.account(), name));
    store.runtime.clone().spawn(async move {
        let (account, mut unread) = (store.node.accounts.get_or_create(stream.account()), 0);
        for _ in 0..LOOKS + sure {
            tokio::time::sleep(PAUSE).await;
            match store.queues.counts(&stream).await {
                // One that is made under the same name is not meant.
                _ if store.streams.by_id(stream.id()).is_none() => return,
                Ok(counts) if counts.readers == 0 && !presence::is_kept(&account, &stream) => {
                    unread += 1;
                    if unread < sure {
                        continue;
                    }
                    if let Err(error) = store.queues.expire(&stream).await {
                        tracing::warn!("failed to auto-delete {stream:?}: {error}");
                    }
                    return;
                }
                Ok(_) => {
                    // Mostly it stays, and nobody is to wait for the other looks.
                    drop(departure.take());
                    unread = 0;
                }
                Err(_) => return,
            }
        }
    });
}
