//! Reads an account's message stream once per node, and hands the messages to every worker.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::Node;
use mainstem_streams::error::Error;

use crate::Connections;
use crate::message::Message;
use crate::store::{MESSAGES, Shelf, Store};

/// Messages that go to the workers together, at most.
const BATCH: usize = 1_024;

/// Until a replica that was not there is asked for again.
const PAUSE: Duration = Duration::from_millis(100);

/// Reads the stream for as long as there is a store.
pub(crate) async fn run(store: Weak<Store>, shelf: Arc<Shelf>, mut from: u64) {
    let account = shelf.account.name.clone();
    loop {
        let Some(strong) = store.upgrade() else { return };
        let node = Arc::clone(&strong.node);
        let connections = strong.tickets.connections;
        let growing = MESSAGES.schema().watch(&strong.streams, &account, from);
        drop(strong);
        if let Err(Error::StreamNotFound) = growing {
            // Somebody has deleted it: the next client has another one made.
            if let Some(store) = store.upgrade() {
                store.forget_shelf(&account);
            }
            return;
        }
        // The stream may be a new one in the place of a longer one.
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

/// Returns when all workers have these messages.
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
