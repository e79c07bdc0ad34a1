//! From the stream of messages to the sessions of this node: the store reads it once, and it is fanned out on each worker.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::account::AccountId;
use mainstem_core::interest::{Trie, Value};
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::subscription::Options;

use crate::connection::Local;
use crate::consume::message::Way;
use crate::consume::outbox;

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
    /// The client's publisher mark, for `no_local`.
    client: u32,
    options: Options,
    /// Messages up to this sequence predate the subscription.
    since: u64,
}

impl Target {
    fn is(&self, conn: u64, is_above: bool) -> bool {
        self.conn == conn && self.options.is_above == is_above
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
            targets.0.retain(|target| !target.is(conn, options.is_above));
            targets.0.push(Target {
                conn,
                client,
                options,
                since,
            });
        });
    }

    pub(crate) fn remove(&mut self, filter: &[u8], conn: u64, is_above: bool) {
        self.trie.update(filter, |targets| {
            targets.0.retain(|target| !target.is(conn, is_above));
        });
    }

    /// Returns the connections that receive a message: one entry each, with the highest QoS of its matching subscriptions.
    fn targets(&self, message: &Message) -> Vec<(u64, Way)> {
        let is_special = message.subject.first() == Some(&b'$');
        let mut found: Vec<(u64, Way)> = Vec::new();
        let mut may_repeat = false;
        self.trie.visit(&message.subject, &mut |targets| {
            // A client's `a` and `a/#` both have an entry at `a`.
            may_repeat |= !found.is_empty() || targets.0.iter().any(|target| target.options.is_above);
            for target in &targets.0 {
                let is_own = target.options.no_local && message.publisher == Some(target.client);
                if is_own || (is_special && target.options.is_wild) || message.seq <= target.since {
                    continue;
                }
                found.push((target.conn, Way::new(message, target.options)));
            }
        });
        if may_repeat {
            found.sort_by_key(|(conn, _)| *conn);
            found.dedup_by(|(conn, way), (first, widest)| {
                let is_same = conn == first;
                if is_same {
                    widest.join(std::mem::take(way));
                }
                is_same
            });
        }
        found
    }
}

impl Way {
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

    pub(crate) fn widen(&mut self, message: &Message, options: Options) {
        self.join(Self::new(message, options));
    }

    fn join(&mut self, other: Self) {
        self.qos = self.qos.max(other.qos);
        self.retain |= other.retain;
        self.subscription_ids.extend(other.subscription_ids);
    }
}

/// A worker's stream subscriptions, by account.
pub(crate) type Interests = RefCell<HashMap<AccountId, Interest>>;

/// Offers messages to this worker's sessions, and advances its position to `next`. It advances even without subscribers, because
/// new subscriptions start there.
pub(crate) fn hand_out(local: &Rc<Local>, account: AccountId, messages: &[Arc<Message>], next: u64) {
    for message in messages {
        let targets = match local.own.interests.borrow().get(&account) {
            Some(interest) => interest.targets(message),
            None => break,
        };
        for (conn, way) in targets {
            if let Some(pair) = local.pair(conn) {
                outbox::offer(&pair.connection, &pair.conn, message, way);
            }
        }
    }
    local
        .own
        .interests
        .borrow_mut()
        .entry(account)
        .or_default()
        .position = next;
    local.own.batch.borrow_mut().send();
    local.worker.finish_batch();
}
