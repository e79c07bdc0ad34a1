//! The bindings of an account's `amq.topic`, as a single routing destination.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_exchanges::{Delays, TopicChange, Topology};
use mainstem_message::amqp::DecodedMessage;
use mainstem_routing::{BoxFuture, Destination, Message, RouteSource, Target};
use mainstem_streams::{Error, StreamRef, Streams};
use parking_lot::Mutex;
use wire_amqp::Properties;

use super::presence;
use crate::queues::Queues;
use crate::{names, subject_by_priority, topics};

/// One account's `amq.topic` bindings. The account's routing table holds the strong reference.
#[derive(Default)]
pub(super) struct Bindings {
    account: Box<str>,
    service: OnceLock<(Arc<Topology>, Arc<Streams>)>,
    /// The number of bindings that need each filter.
    filters: Mutex<HashMap<Vec<u8>, usize>>,
    /// Set once an exchange is bound to `amq.topic`, since it may route by headers.
    needs_headers: AtomicBool,
}

impl Queues {
    /// Registers the account's exchange stream as a route source, so that acknowledgements wait until its bindings are loaded.
    pub(super) fn route_bindings(&self, exchanges: &StreamRef) {
        let bindings = self.bindings(exchanges.account());
        self.routes(exchanges.account())
            .set_source(exchanges, Arc::<Bindings>::clone(&bindings));
        self.load(&bindings);
    }

    /// Loads the bindings of the accounts that were discovered while the stream service was starting.
    pub(crate) fn load_bindings(&self) {
        let all: Vec<_> = self
            .routes
            .bindings
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        all.iter().for_each(|bindings| self.load(bindings));
    }

    fn load(&self, bindings: &Bindings) {
        if let (Ok(topologies), Ok(streams)) = (self.topologies(), self.streams()) {
            bindings
                .service
                .get_or_init(|| (topologies.follow(&bindings.account), streams));
        }
    }

    fn bindings(&self, account: &str) -> Arc<Bindings> {
        let mut all = self.routes.bindings.lock();
        all.get(account).and_then(Weak::upgrade).unwrap_or_else(|| {
            let bindings = Arc::new(Bindings {
                account: account.into(),
                ..Bindings::default()
            });
            all.insert(account.into(), Arc::downgrade(&bindings));
            bindings
        })
    }

    pub(crate) fn on_topic_bindings_changed(&self, account: &str, changes: &[TopicChange]) {
        let bindings = self.bindings(account);
        let (added, removed) = bindings.apply(changes);
        self.routes(account)
            .update(&(bindings as Arc<dyn Destination>), &added, &removed);
    }
}

impl Bindings {
    /// Returns the filters that were added, and those that were removed.
    fn apply(&self, changes: &[TopicChange]) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let mut filters = self.filters.lock();
        let mut added = Vec::new();
        let mut removed = Vec::new();
        for change in changes {
            match change {
                TopicChange::Reset => removed.extend(filters.drain().map(|(filter, _)| filter)),
                TopicChange::Bound { key, to_exchange } => {
                    self.needs_headers.fetch_or(*to_exchange, Ordering::Release);
                    for filter in topics::filters_of(key)
                        .into_iter()
                        .filter(|filter| !filter.starts_with(b"$"))
                    {
                        added.extend((!filters.contains_key(&filter)).then(|| filter.clone()));
                        *filters.entry(filter).or_default() += 1;
                    }
                }
                TopicChange::Unbound { key } => {
                    for filter in topics::filters_of(key) {
                        match filters.get_mut(&filter) {
                            Some(count) if *count > 1 => *count -= 1,
                            _ => removed.extend(filters.remove(&filter).map(|_| filter)),
                        }
                    }
                }
            }
        }
        (added, removed)
    }

    /// Calls `each` with every queue that gets the message, and its routing key.
    fn route(
        &self,
        message: &Message<'_>,
        mut each: impl FnMut(&Streams, StreamRef, &[u8]),
    ) -> Result<(), Error> {
        let (topology, streams) = self.service.get().ok_or(Error::NotAvailable)?;
        let mut key = Vec::with_capacity(message.subject.len());
        address::subject_to_dotted(message.subject, &mut key);
        let stored = self
            .needs_headers
            .load(Ordering::Acquire)
            .then(|| DecodedMessage::read(message.headers, ""));
        let properties = stored
            .as_ref()
            .and_then(|stored| Properties::parse(&stored.properties).ok());
        let message = mainstem_exchanges::Message {
            keys: &[&key],
            properties: &properties.unwrap_or_default(),
        };
        let routed = topology.route_without_lease(topics::EXCHANGE, &message, Delays::NotAmqp, |name| {
            if let Ok(queue) = streams.find(&self.account, &names::stream_name_of(name)) {
                each(streams, queue, &key);
            }
        });
        routed.map(drop).map_err(|_| Error::NotAvailable)
    }
}

impl Destination for Bindings {
    fn resolve(&self, message: &Message<'_>, targets: &mut Vec<Target>) -> Result<(), Error> {
        if message.from_exchange {
            return Ok(());
        }
        let priority = mainstem_message::priority(message.headers);
        let mut headers = None;
        self.route(message, |streams, stream, key| {
            headers.get_or_insert_with(|| {
                Bytes::from(mainstem_message::with_route(
                    message.headers,
                    topics::EXCHANGE,
                    key,
                ))
            });
            let subject = subject_by_priority(Some(streams), &stream, priority).into_bytes();
            targets.push(Target {
                stream,
                subject,
                headers: headers.clone(),
            });
        })
    }

    fn has_responder(&self, account: &Account, request: &Message<'_>) -> bool {
        let mut found = false;
        let routed = self.route(request, |_, queue, _| {
            found = found || presence::has_consumer(account, &queue)
        });
        routed.is_ok() && found
    }
}

impl RouteSource for Bindings {
    fn is_loaded(&self) -> bool {
        self.service
            .get()
            .is_some_and(|(topology, _)| topology.is_current())
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            let (topology, _) = self.service.get().ok_or(Error::NotAvailable)?;
            topology.wait_until_current().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_lasts_as_long_as_a_binding_needs_it() {
        let bindings = Bindings::default();
        let bound = |key: &str| TopicChange::Bound {
            key: key.into(),
            to_exchange: false,
        };
        let exact = || b"a".to_vec();
        let below = || b"a.>".to_vec();
        assert_eq!(
            bindings.apply(&[bound("a.#"), bound("a"), bound("$JS.#")]),
            (vec![exact(), below()], vec![])
        );
        assert_eq!(
            bindings.apply(&[TopicChange::Unbound { key: "a.#".into() }]),
            (vec![], vec![below()])
        );
        assert_eq!(bindings.apply(&[TopicChange::Reset]), (vec![], vec![exact()]));
    }
}
