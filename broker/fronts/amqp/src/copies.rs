//! Live messages of other protocols, for queues that are bound to `amq.topic`: each node takes them where they are published.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use mainstem_core::account::Account;
use mainstem_core::interest::{Trie, Value};
use mainstem_core::{Collector, Run, Source, Tap, TapId};
use mainstem_front::{address, publishing};
use mainstem_queues::topics::{self, EXCHANGE as TOPIC};
use mainstem_queues::{priority_of, stream_of, subject_by_priority};
use mainstem_streams::{FrontId, StreamRef, Streams};
use mainstem_topology::{Message, Topology};
use wire_amqp::Properties;

use crate::store::Store;
use crate::{properties, store};

/// Where an account's exchanges are: without it there are no bindings.
pub(crate) const EXCHANGES: &str = "$EXCHANGES";
/// Time between two looks at the bindings, and their part of the time at most.
const LOOK: Duration = Duration::from_secs(1);
const SHARE: u32 = 50;
/// Bindings that are looked at together.
const PAGE: usize = 1_024;
/// Exchanges whose bindings are listed before those of `amq.topic`.
const BEFORE: [&str; 2] = ["amq.direct", "amq.fanout"];

thread_local! {
    /// This thread publishes for a client of AMQP, whose queues are known.
    static IS_ROUTED: Cell<bool> = const { Cell::new(false) };
}

/// What is published meanwhile goes to no queue by this.
pub(crate) fn without<R>(publish: impl FnOnce() -> R) -> R {
    IS_ROUTED.set(true);
    let published = publish();
    IS_ROUTED.set(false);
    published
}

/// The filters of an account's bindings. A message that matches several is taken by the one with the lowest number.
type Filters = ArcSwap<Trie<Numbered>>;

#[derive(Clone, Default)]
struct Numbered(Option<u64>);

impl Value for Numbered {
    fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// The bindings of one account.
#[derive(Default)]
struct Followed {
    filters: Arc<Filters>,
    taps: HashMap<Vec<u8>, TapId>,
    last: u64,
}

/// Keeps up with the bindings of all accounts, for as long as there is a store.
pub(crate) async fn follow(store: Weak<Store>) {
    let mut all: HashMap<Arc<str>, Followed> = HashMap::new();
    let node = store.upgrade().map(|store| Arc::clone(&store.node));
    let mut pause = LOOK;
    loop {
        tokio::time::sleep(pause).await;
        let Some(store) = store.upgrade() else { break };
        let began = Instant::now();
        for account in store.streams.accounts() {
            if store.streams.find(&account, EXCHANGES).is_err() && !all.contains_key(&account) {
                continue;
            }
            let topology = tokio::time::timeout(LOOK, store.topologies.of(&account)).await;
            if let Ok(Ok(topology)) = topology {
                let of_core = store.node.accounts.get_or_create(&account);
                let followed = all.entry(account).or_default();
                followed.look(&of_core, &topology, &store.streams);
            }
        }
        pause = LOOK.max(began.elapsed() * SHARE);
    }
    for (account, followed) in all {
        let account = node.as_ref().map(|node| node.accounts.get_or_create(&account));
        for tap in followed.taps.values() {
            account.iter().for_each(|account| account.remove_tap(tap));
        }
    }
}

/// The filters of all bindings of `amq.topic`.
fn filters(topology: &Topology) -> HashSet<Vec<u8>> {
    let (mut filters, mut after) = (HashSet::new(), None);
    loop {
        let page = topology.bindings(after, PAGE);
        let Some((last, _)) = page.last() else {
            return filters;
        };
        after = Some(*last);
        for (_, binding) in &page {
            match &*binding.source {
                TOPIC => filters.extend(topics::filters_of(&binding.key)),
                source if BEFORE.contains(&source) => {}
                _ => return filters,
            }
        }
    }
}

impl Followed {
    fn look(&mut self, account: &Arc<Account>, topology: &Arc<Topology>, streams: &Arc<Streams>) {
        let wanted = filters(topology);
        let gone: Vec<_> = self
            .taps
            .keys()
            .filter(|filter| !wanted.contains(*filter))
            .cloned()
            .collect();
        for filter in gone {
            if let Some(tap) = self.taps.remove(&filter) {
                account.remove_tap(&tap);
            }
            self.number(&filter, None);
        }
        for filter in wanted {
            if self.taps.contains_key(&filter) || filter.starts_with(b"$") {
                continue;
            }
            self.last += 1;
            self.number(&filter, Some(self.last));
            let copies = Copies {
                number: self.last,
                filters: Arc::clone(&self.filters),
                account: account.name.as_str().into(),
                topology: Arc::downgrade(topology),
                streams: Arc::downgrade(streams),
                full: ArcSwapOption::empty(),
            };
            let tap = account.add_tap(&filter, Arc::new(copies));
            self.taps.extend(tap.map(|tap| (filter, tap)));
        }
    }

    fn number(&self, filter: &[u8], number: Option<u64>) {
        self.filters.rcu(|filters| {
            let mut filters = Trie::clone(filters);
            filters.update(filter, |numbered: &mut Numbered| numbered.0 = number);
            filters
        });
    }
}

/// Takes what is published to one filter.
struct Copies {
    number: u64,
    filters: Arc<Filters>,
    account: Box<str>,
    topology: Weak<Topology>,
    streams: Weak<Streams>,
    /// A queue that had no room for more.
    full: ArcSwapOption<StreamRef>,
}

impl Copies {
    fn is_first(&self, subject: &[u8]) -> bool {
        let mut first = None;
        self.filters.load().visit(subject, &mut |numbered: &Numbered| {
            first = first.into_iter().chain(numbered.0).min();
        });
        first == Some(self.number)
    }
}

impl Tap for Copies {
    fn take(&self, _source: Source, run: &Run<'_>) {
        let (Some(topology), Some(streams)) = (self.topology.upgrade(), self.streams.upgrade()) else {
            return;
        };
        if IS_ROUTED.get() || run.subject.starts_with(b"$") || !self.is_first(run.subject) {
            return;
        }
        let mut key = Vec::new();
        address::subject_to_dotted(run.subject, &mut key);
        let message = Message {
            keys: &[&key[..]],
            properties: &Properties::default(),
        };
        let mut queues: Vec<StreamRef> = Vec::new();
        let routed = topology.route(TOPIC, &message, |name| {
            queues.extend(streams.find(&self.account, &stream_of(name)));
        });
        if let Err(refusal) = routed {
            tracing::debug!("failed to route a message from another protocol to queues: {refusal}");
        }
        let level = (queues.len() > 1).then(|| streams.try_level_2()).flatten();
        for entry in run.entries {
            let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
            let headers = properties::with_place(headers, TOPIC, &key);
            let priority = priority_of(&headers);
            publishing::with(FrontId::AMQP, |batch| {
                let sharing = level.map(|level| batch.share(level));
                for stream in &queues {
                    let subject = subject_by_priority(Some(&streams), stream, priority);
                    let bytes = subject.len() + headers.len() + payload.len();
                    // Who publishes is not told what becomes of copies.
                    if let Ok(mut publishing) = batch.to(stream, 1, bytes) {
                        publishing.push_shared(
                            sharing,
                            &store::message(subject.as_bytes(), &headers, payload),
                            b"",
                        );
                    }
                }
            });
        }
        let full = queues.into_iter().find(StreamRef::is_full);
        self.full.store(full.map(Arc::new));
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(publishing::collector())
    }

    fn is_full(&self) -> bool {
        self.full.load().as_ref().is_some_and(|stream| stream.is_full())
    }
}
