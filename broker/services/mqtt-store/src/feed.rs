//! Reads an account's message stream once per node, and hands the messages to every worker.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::Node;
use mainstem_streams::error::Error;

use crate::Connections;
use crate::message::Message;
use crate::store::{MESSAGES, Shelf, Store};

/// Maximum number of messages sent to the workers at once.
const BATCH: usize = 1_024;

/// Delay before reopening the stream when its replica is unavailable.
const PAUSE: Duration = Duration::from_millis(100);

/// Reads the stream until the store is dropped or the stream is deleted.
pub(crate) async fn run(store: Weak<Store>, shelf: Arc<Shelf>, mut from: u64) {
    let account = shelf.account.name.clone();
    loop {
        let Some(strong) = store.upgrade() else { return };
        let node = Arc::clone(&strong.node);
        let connections = strong.tickets.connections;
        let growing = MESSAGES.schema().watch(&strong.streams, &account, from);
        drop(strong);
        if let Err(Error::StreamNotFound) = growing {
            // The stream was deleted. The next client to connect creates it again.
            if let Some(store) = store.upgrade() {
                store.forget_shelf(&account);
            }
            return;
        }
        // Reset the workers' positions, since this stream may have replaced a longer one.
        hand_to_all(&node, connections, &shelf, Arc::default(), from).await;
        if let Ok(mut growing) = growing {
            while let Ok(stored) = growing.next(BATCH).await {
                from = growing.position();
                let messages = stored
                    .iter()
                    .map(|stored| Message::new(stored, MESSAGES.prefix, false));
                let messages: Arc<[Arc<Message>]> = messages.map(Arc::new).collect();
                hand_to_all(&node, connections, &shelf, messages, from).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Offers messages to all workers, and waits until each has handled them.
async fn hand_to_all(
    node: &Node,
    connections: &'static dyn Connections,
    shelf: &Shelf,
    messages: Arc<[Arc<Message>]>,
    next: u64,
) {
    let account = shelf.account.id;
    let hand = move |_: &_| connections.hand_out(account, &messages, next);
    node.ask_all(hand).await;
}
