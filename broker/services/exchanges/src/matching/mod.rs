//! AMQP 0-9-1 and RabbitMQ exchange routing: maps a message to the queues that get it.
//!
//! Owns the matching of messages against bindings. It must not know about connections, permissions, storage or queues: queues
//! and exchanges are numbers, which must be the same on every node. The caller implements the default exchange, which routes to
//! the queue named by the routing key.
//!
//! | Type | Bindings are indexed by | Cost per message |
//! |---|---|---|
//! | `direct` | The whole key | One lookup |
//! | `fanout` | | The number of targets |
//! | `topic` | The whole key; patterns with `*` and `#` in a trie of words | One lookup, plus one per word for each pattern that still matches |
//! | `headers` | The rarest condition of each binding | One lookup per header, plus the bindings that share a condition |
//! | `x-consistent-hash` | A hash of the routing key, a header or a property, on a ring | One search |
//!
//! `x-delayed-message` routes as the type that it names; the publisher implements the delay.
//!
//! Exchange-to-exchange bindings may form cycles: each exchange and each queue gets a message only once. A message that matches
//! no binding goes to the exchange's alternate.

mod direct;
mod headers;
mod kind;
mod ring;
mod targets;
#[cfg(test)]
mod tests;
mod topic;

use foldhash::{HashMap, HashSet};
use thiserror::Error;
use wire_amqp::{Properties, Table};

pub use kind::{DELAYED, HashOn, Kind, KindError};
pub use ring::MAX_WEIGHT;

use direct::Direct;
use headers::Headers;
use ring::Ring;
use targets::Targets;
use topic::{MAX_WORDS_AFTER_HASH, Topic};

/// The destination of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    Queue(u64),
    Exchange(u64),
}

/// The parts of a message that routing depends on.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// The routing key, followed by the keys in the `CC` and `BCC` headers.
    pub keys: &'a [&'a [u8]],
    pub properties: &'a Properties<'a>,
}

impl Message<'_> {
    /// The delay in the `x-delay` header. As in RabbitMQ, only a positive 32-bit number delays a message.
    pub(crate) fn delay_ms(&self) -> Option<u64> {
        let delay = self.properties.headers?.get("x-delay")?;
        let delay_ms: u32 = match delay.integer() {
            Some(delay_ms) => delay_ms.try_into().ok()?,
            None => delay.text()?.parse().ok()?,
        };
        (delay_ms > 0).then_some(delay_ms.into())
    }
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum BindingError {
    #[error("no such exchange")]
    NoExchange,
    #[error("x-match must be all, any, all-with-x or any-with-x")]
    Match,
    #[error("the binding key of a consistent-hash exchange must be a weight from 1 to {MAX_WEIGHT}")]
    Weight,
    #[error("a topic binding key can have at most {MAX_WORDS_AFTER_HASH} words after its first #")]
    Pattern,
}

#[derive(Debug, Default)]
pub struct Exchanges {
    numbers: HashMap<Box<str>, u64>,
    exchanges: HashMap<u64, Exchange>,
}

#[derive(Debug)]
struct Exchange {
    name: Box<str>,
    bindings: Bindings,
    /// The alternate exchange, which need not exist.
    alternate: Option<Box<str>>,
}

#[derive(Debug)]
enum Bindings {
    Direct(Direct),
    Fanout(Targets),
    Topic(Topic),
    Headers(Headers),
    ConsistentHash(HashOn, Ring),
}

impl Exchanges {
    /// Adds an exchange, replacing any with the same name. `number` must never have been used before.
    pub fn declare(&mut self, name: &str, number: u64, kind: Kind, alternate: Option<&str>) {
        self.delete(name);
        let bindings = match kind {
            Kind::Direct => Bindings::Direct(Direct::default()),
            Kind::Fanout => Bindings::Fanout(Targets::default()),
            Kind::Topic => Bindings::Topic(Topic::default()),
            Kind::Headers => Bindings::Headers(Headers::default()),
            Kind::ConsistentHash(on) => Bindings::ConsistentHash(on, Ring::default()),
        };
        let alternate = alternate.map(Into::into);
        self.exchanges.insert(
            number,
            Exchange {
                name: name.into(),
                bindings,
                alternate,
            },
        );
        self.numbers.insert(name.into(), number);
    }

    /// Changes the alternate exchange and keeps the bindings.
    pub fn set_alternate(&mut self, name: &str, alternate: Option<&str>) {
        if let Some(exchange) = self
            .numbers
            .get(name)
            .and_then(|number| self.exchanges.get_mut(number))
        {
            exchange.alternate = alternate.map(Into::into);
        }
    }

    /// Removes an exchange and its bindings. Bindings to it from other exchanges route nothing until they are removed.
    pub fn delete(&mut self, name: &str) {
        if let Some(number) = self.numbers.remove(name) {
            self.exchanges.remove(&number);
        }
    }

    /// Adds a binding. The caller must not add duplicates.
    ///
    /// # Errors
    /// The exchange does not exist, or the binding is invalid for its type.
    pub fn bind(
        &mut self,
        exchange: &str,
        target: Target,
        key: &[u8],
        arguments: &Table<'_>,
    ) -> Result<(), BindingError> {
        match self.bindings(exchange).ok_or(BindingError::NoExchange)? {
            Bindings::Direct(direct) => direct.add(key, target),
            Bindings::Fanout(targets) => targets.add(target),
            Bindings::Topic(topic) => topic.add(key, target),
            Bindings::Headers(headers) => headers.add(arguments, target)?,
            Bindings::ConsistentHash(_, ring) => ring.add(key, target)?,
        }
        Ok(())
    }

    /// Removes a binding and returns whether it existed.
    pub fn unbind(&mut self, exchange: &str, target: Target, key: &[u8], arguments: &Table<'_>) -> bool {
        match self.bindings(exchange) {
            None => false,
            Some(Bindings::Direct(direct)) => direct.remove(key, target),
            Some(Bindings::Fanout(targets)) => targets.remove(target),
            Some(Bindings::Topic(topic)) => topic.remove(key, target),
            Some(Bindings::Headers(headers)) => headers.remove(arguments, target),
            Some(Bindings::ConsistentHash(_, ring)) => ring.remove(key, target),
        }
    }

    /// The total weight of all consistent-hash bindings, which determines their memory use.
    pub fn hash_weight(&self) -> usize {
        let weight = |exchange: &Exchange| match &exchange.bindings {
            Bindings::ConsistentHash(_, ring) => ring.total_weight(),
            _ => 0,
        };
        self.exchanges.values().map(weight).sum()
    }

    fn bindings(&mut self, exchange: &str) -> Option<&mut Bindings> {
        let number = self.numbers.get(exchange)?;
        self.exchanges
            .get_mut(number)
            .map(|exchange| &mut exchange.bindings)
    }

    /// The queues that get a message, sorted and deduplicated; `None` if the exchange does not exist.
    pub fn route(&self, exchange: &str, message: &Message<'_>) -> Option<Vec<u64>> {
        self.route_via(exchange, message, |_, _| true, |_| None)
    }

    /// Like [`route`](Self::route), and calls `visit` with the number and name of each exchange reached. The message passes through
    /// it only if that returns true. `fallback` supplies the alternate of an exchange that declares none.
    pub fn route_via(
        &self,
        exchange: &str,
        message: &Message<'_>,
        mut visit: impl FnMut(u64, &str) -> bool,
        fallback: impl Fn(&str) -> Option<Box<str>>,
    ) -> Option<Vec<u64>> {
        let first = *self.numbers.get(exchange)?;
        let mut queues = Vec::new();
        let mut found = Vec::new();
        let mut waiting = vec![first];
        let mut seen = HashSet::default();
        while let Some(number) = waiting.pop() {
            let Some(exchange) = self.exchanges.get(&number) else {
                continue;
            };
            if !visit(number, &exchange.name) {
                continue;
            }
            exchange.bindings.find(message, &mut found);
            if found.is_empty() {
                let alternate = match &exchange.alternate {
                    Some(name) => self.numbers.get(name),
                    None => fallback(&exchange.name).and_then(|name| self.numbers.get(&name)),
                };
                found.extend(alternate.map(|number| Target::Exchange(*number)));
            }
            for target in found.drain(..) {
                match target {
                    Target::Queue(queue) => queues.push(queue),
                    Target::Exchange(next) if next != first && seen.insert(next) => waiting.push(next),
                    Target::Exchange(_) => {}
                }
            }
        }
        queues.sort_unstable();
        queues.dedup();
        Some(queues)
    }
}

impl Bindings {
    fn find(&self, message: &Message<'_>, found: &mut Vec<Target>) {
        match self {
            Self::Direct(direct) => find_by_keys(message.keys, found, |key, found| direct.find(key, found)),
            Self::Fanout(targets) => targets.copy_to(found),
            Self::Topic(topic) => find_by_keys(message.keys, found, |key, found| topic.find(key, found)),
            Self::Headers(headers) => headers.find(&message.properties.headers.unwrap_or_default(), found),
            Self::ConsistentHash(on, ring) => ring.find(&on.read(message), found),
        }
    }
}

/// Calls `find` for each routing key. Removes duplicate targets as it goes, so that `found` does not grow with the number of
/// keys times the number of targets.
fn find_by_keys(keys: &[&[u8]], found: &mut Vec<Target>, find: impl Fn(&[u8], &mut Vec<Target>)) {
    let mut distinct = 0;
    for key in keys {
        if found.len() > 2 * distinct {
            found.sort_unstable();
            found.dedup();
            distinct = found.len();
        }
        find(key, found);
    }
}
