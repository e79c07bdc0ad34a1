//! Routes subjects to queues, through the bindings of `amq.topic` and through durable subscriptions.

mod bindings;
mod presence;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use mainstem_core::account::Account;
use mainstem_routing::{Destination, Message, Router, Routes, Target};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{Error, StreamRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::bindings::Bindings;
pub use self::presence::Presence;
use crate::queues::Queues;
use crate::{names, topics};

/// Maximum length of a routing key. The `CC` and `BCC` headers can hold longer strings.
const MAX_KEY_BYTES: usize = 255;

pub(crate) struct QueueRoutes {
    pub(crate) router: Arc<Router>,
    bindings: Mutex<HashMap<Box<str>, Weak<Bindings>>>,
    /// The time at which this node learned of each durable subscription.
    subscriptions: Mutex<HashMap<StreamId, Instant>>,
    consumer_presence: Mutex<HashMap<StreamId, Weak<Presence>>>,
}

impl QueueRoutes {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        Self {
            router: Arc::clone(router),
            bindings: Mutex::default(),
            subscriptions: Mutex::default(),
            consumer_presence: Mutex::default(),
        }
    }
}

impl Queues {
    /// See [`Router::routes`].
    pub fn routes(&self, account: &str) -> Arc<Routes> {
        self.routes.router.routes(account)
    }

    /// Routes the `CC` and `BCC` keys of a message on `amq.topic`, which follow the routing key in `keys`. Adds the subscriptions that
    /// only they match to `queues`, and returns the [`copies`](topics::Subjects::copies).
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn route_cc_keys(
        &self,
        account: &str,
        keys: &[Box<[u8]>],
        queues: &mut Vec<Box<str>>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let routes = self.routes(account);
        routes.ready_with_streams().await?;
        let mut found: HashMap<StreamId, Option<Box<str>>> = HashMap::new();
        let mut seen = HashSet::new();
        let mut copies = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let Some(subject) = topics::routed_subject(key).filter(|subject| seen.insert(subject.clone()))
            else {
                continue;
            };
            for queue in routes.streams_of(&subject).into_iter().filter(names::is_queue) {
                found
                    .entry(queue.id())
                    .or_insert_with(|| (index > 0).then(|| names::name_of(&queue).into_boxed_str()));
            }
            if index > 0
                && key.len() <= MAX_KEY_BYTES
                && routes.may_have_receiver(&topics::message(&subject, true))
            {
                copies.push(subject);
            }
        }
        queues.extend(found.into_values().flatten());
        Ok(copies)
    }

    pub(crate) fn update_routes(self: &Arc<Self>, stream: &StreamRef, config: Option<&StreamConfig>) {
        if &**stream.name() == mainstem_exchanges::STREAM && config.is_some() {
            return self.route_bindings(stream);
        }
        if config.is_none() {
            self.routes.consumer_presence.lock().remove(&stream.id());
        }
        let filters = config
            .filter(|_| names::is_queue(stream))
            .map(names::collected_topics)
            .unwrap_or_default();
        let key = || format!("subscription/{}", stream.id().0);
        let mut subscriptions = self.routes.subscriptions.lock();
        if !filters.is_empty() {
            let filters = filters.into_iter().filter(|filter| !filter.starts_with(b"$"));
            let subscription = Subscription {
                queues: Arc::downgrade(self),
                queue: stream.clone(),
                prefix: names::topic_prefix_of(stream),
            };
            self.routes(stream.account())
                .set(&key(), filters.collect(), Arc::new(subscription));
            subscriptions.entry(stream.id()).or_insert_with(Instant::now);
        } else if subscriptions.remove(&stream.id()).is_some() {
            self.routes(stream.account()).unset(&key());
        }
    }

    /// Waits until no node can acknowledge a message without routing it to this durable subscription.
    pub(crate) async fn enforce_subscription(&self, queue: &StreamRef) -> Result<(), Error> {
        let since = self.routes.subscriptions.lock().get(&queue.id()).copied();
        self.streams()?
            .cluster()
            .enforce(queue.id(), since.unwrap_or_else(Instant::now))
            .await;
        Ok(())
    }
}

struct Subscription {
    queues: Weak<Queues>,
    queue: StreamRef,
    prefix: String,
}

impl Subscription {
    fn is_active(&self) -> bool {
        self.queues
            .upgrade()
            .is_some_and(|queues| !queues.is_suspended(&self.queue))
    }
}

impl Destination for Subscription {
    fn resolve(&self, message: &Message<'_>, targets: &mut Vec<Target>) -> Result<(), Error> {
        if !message.is_carbon_copy && self.is_active() {
            let subject = [self.prefix.as_bytes(), message.subject].concat();
            targets.push(Target {
                stream: self.queue.clone(),
                subject,
                headers: None,
            });
        }
        Ok(())
    }

    fn has_responder(&self, account: &Account, _request: &Message<'_>) -> bool {
        self.is_active() && presence::has_consumer(account, &self.queue)
    }
}
