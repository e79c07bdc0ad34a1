//! Reads an account's message stream once per node, and hands the messages to every worker.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::Node;
use mainstem_streams::error::Error;

use crate::Connections;
use crate::message::Message;
use crate::store::{AccountStreams, MESSAGES, Store};

/// Maximum number of messages sent to the workers at once.
const MAX_BATCH_MESSAGES: usize = 1_024;

/// Delay before reopening the stream when its replica is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reads the stream until the store is dropped or the stream is deleted.
pub(crate) async fn run(store: Weak<Store>, account_streams: Arc<AccountStreams>, mut from: u64) {
    let account = account_streams.account.name.clone();
    loop {
        let Some(strong) = store.upgrade() else { return };
        let node = Arc::clone(&strong.node);
        let connections = strong.tickets.connections;
        let tail = MESSAGES.schema().watch(&strong.streams, &account, from);
        let current = strong.streams.find(&account, MESSAGES.name);
        let is_replaced = current.is_ok_and(|current| current.id() != account_streams.messages.id());
        if is_replaced || matches!(tail, Err(Error::StreamNotFound)) {
            // The stream was deleted. The next client to connect opens a new one, unless one already has.
            let cached = strong.cached_account_streams(&account);
            if cached.is_some_and(|cached| Arc::ptr_eq(&cached, &account_streams)) {
                strong.invalidate_account_streams(&account);
            }
            return;
        }
        drop(strong);
        // Reset the workers' positions, since this stream may have replaced a longer one.
        broadcast(&node, connections, &account_streams, Arc::default(), from).await;
        if let Ok(mut tail) = tail {
            while let Ok(stored) = tail.next(MAX_BATCH_MESSAGES).await {
                from = tail.position();
                let messages = stored
                    .iter()
                    .map(|stored| Message::new(stored, MESSAGES.prefix, false));
                let messages: Arc<[Arc<Message>]> = messages.map(Arc::new).collect();
                broadcast(&node, connections, &account_streams, messages, from).await;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Offers messages to all workers, and waits until each has handled them.
async fn broadcast(
    node: &Node,
    connections: &'static dyn Connections,
    account_streams: &AccountStreams,
    messages: Arc<[Arc<Message>]>,
    next: u64,
) {
    let account = account_streams.account.id;
    let deliver = move |_: &_| connections.dispatch_messages(account, &messages, next);
    node.query_workers(deliver).await;
}
