//! Fans out the message stream, which the store reads once per node, to the sessions on each worker.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::account::AccountId;
use mainstem_core::interest::{Trie, Value};
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::subscription::Options;

use crate::connection::Local;
use crate::consume::message::DeliveryOptions;
use crate::consume::outbox;

/// The workers' unflushed deliveries are at most the output budget divided by this.
const UNFLUSHED_BUDGET_DIVISOR: usize = 4;

/// The stream subscriptions of one account's sessions on one worker.
#[derive(Default)]
pub(crate) struct Interest {
    trie: Trie<Targets>,
    /// The feed's next sequence. Earlier messages will not be offered again.
    pub(crate) position: u64,
}

#[derive(Clone, Default)]
struct Targets(Vec<Target>);

#[derive(Clone, Copy)]
struct Target {
    conn: u64,
    /// Hash that identifies the client as a publisher, for `no_local`.
    client: u32,
    options: Options,
    /// Messages up to this sequence predate the subscription.
    since: u64,
}

impl Target {
    fn is_entry_of(&self, conn: u64, is_parent_level: bool) -> bool {
        self.conn == conn && self.options.is_parent_level == is_parent_level
    }
}

impl Value for Targets {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Interest {
    pub(crate) fn add(&mut self, filter: &[u8], (conn, client): (u64, u32), options: Options, since: u64) {
        self.trie.update(filter, |targets| {
            targets
                .0
                .retain(|target| !target.is_entry_of(conn, options.is_parent_level));
            targets.0.push(Target {
                conn,
                client,
                options,
                since,
            });
        });
    }

    pub(crate) fn remove(&mut self, filter: &[u8], conn: u64, is_parent_level: bool) {
        self.trie.update(filter, |targets| {
            targets
                .0
                .retain(|target| !target.is_entry_of(conn, is_parent_level));
        });
    }

    /// Returns the connections that receive a message: one entry each, with the highest QoS of its matching subscriptions.
    fn targets(&self, message: &Message) -> Vec<(u64, DeliveryOptions)> {
        let is_dollar_subject = message.subject.first() == Some(&b'$');
        let mut found: Vec<(u64, DeliveryOptions)> = Vec::new();
        let mut may_repeat = false;
        self.trie.visit(&message.subject, &mut |targets| {
            // A client's `a` and `a/#` both have an entry at `a`.
            may_repeat |= !found.is_empty() || targets.0.iter().any(|target| target.options.is_parent_level);
            for target in &targets.0 {
                let is_own = target.options.no_local && message.publisher == Some(target.client);
                if is_own
                    || (is_dollar_subject && target.options.starts_with_wildcard)
                    || message.seq <= target.since
                {
                    continue;
                }
                found.push((target.conn, DeliveryOptions::new(message, target.options)));
            }
        });
        if may_repeat {
            found.sort_by_key(|(conn, _)| *conn);
            found.dedup_by(|(conn, delivery), (first, merged)| {
                let is_same = conn == first;
                if is_same {
                    merged.merge(std::mem::take(delivery));
                }
                is_same
            });
        }
        found
    }
}

impl DeliveryOptions {
    pub(crate) fn new(message: &Message, options: Options) -> Self {
        let id = options.subscription_id;
        Self {
            qos: message.qos.min(options.qos),
            retain: message.is_retained || (message.was_retained && options.retain_as_published),
            subscription_ids: Some(id).filter(|id| *id != 0).into_iter().collect(),
            share: None,
            group: None,
        }
    }

    pub(crate) fn add_subscription(&mut self, message: &Message, options: Options) {
        self.merge(Self::new(message, options));
    }

    fn merge(&mut self, other: Self) {
        self.qos = self.qos.max(other.qos);
        self.retain |= other.retain;
        self.subscription_ids.extend(other.subscription_ids);
    }
}

/// A worker's stream subscriptions, by account.
pub(crate) type Interests = RefCell<HashMap<AccountId, Interest>>;

/// The next sequence of an account's feed on this worker.
pub(crate) fn position(local: &Local, account: AccountId) -> u64 {
    let interests = local.state.interests.borrow();
    interests.get(&account).map_or(0, |interest| interest.position)
}

/// Offers messages to this worker's sessions, and advances its position to `next`. It advances even without subscribers, because
/// new subscriptions start there.
pub(crate) fn deliver_on_worker(local: &Rc<Local>, account: AccountId, messages: &[Arc<Message>], next: u64) {
    // The budget counts output only once it is flushed.
    let max_unflushed_bytes =
        local.front.node.output_budget().limit() / UNFLUSHED_BUDGET_DIVISOR / local.front.node.worker_count();
    let mut unflushed_bytes = 0;
    for message in messages {
        let targets = match local.state.interests.borrow().get(&account) {
            Some(interest) => interest.targets(message),
            None => break,
        };
        for (conn, delivery) in targets {
            if let Some(pair) = local.pair(conn) {
                outbox::offer(&pair.connection, &pair.conn, message, delivery);
            }
            unflushed_bytes += message.topic.len() + message.properties.len() + message.payload.len();
            if unflushed_bytes > max_unflushed_bytes {
                unflushed_bytes = 0;
                local.worker.finish_batch();
            }
        }
    }
    local
        .state
        .interests
        .borrow_mut()
        .entry(account)
        .or_default()
        .position = next;
    local.state.batch.borrow_mut().send();
    local.worker.finish_batch();
}
