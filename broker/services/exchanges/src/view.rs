//! What messages are routed by. There are two of it: one is read, the other one is changed, and then they take each other's places. So
//! nobody who routes waits, and a binding among a million costs no copy of the others.

use std::sync::Arc;
use std::time::Duration;

use crate::matching::{Exchanges, Message, Target};
use arc_swap::ArcSwap;
use foldhash::HashMap;
use wire_amqp::Table;

use crate::exchange::Exchange;
use crate::{row, topic};

/// Until somebody who stands still while he routes is looked for again.
const PAUSE: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(crate) struct View {
    exchanges: Exchanges,
    /// Queues that something is bound to, by their numbers.
    queues: HashMap<u64, Arc<str>>,
    declared: HashMap<Arc<str>, Arc<Exchange>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Declare {
        name: Arc<str>,
        number: u64,
        exchange: Arc<Exchange>,
    },
    Delete(Arc<str>),
    Alternate {
        exchange: Arc<str>,
        is_suspended: bool,
    },
    Bind {
        exchange: Arc<str>,
        row: Arc<[u8]>,
    },
    Unbind {
        exchange: Arc<str>,
        row: Arc<[u8]>,
    },
    /// Bindings lead to a queue.
    Name {
        number: u64,
        queue: Arc<str>,
    },
    /// None does any more.
    Forget {
        number: u64,
    },
}

impl View {
    /// Calls `each` with the names of the queues that get a message. Returns whether it reaches `amq.topic`;
    /// `None` if there is no such exchange.
    pub(crate) fn route(
        &self,
        exchange: &str,
        message: &Message<'_>,
        mut each: impl FnMut(&str),
        fallback: impl Fn(&str) -> Option<Box<str>>,
    ) -> Option<bool> {
        let mut reaches_topic = false;
        let numbers = self.exchanges.route_via(
            exchange,
            message,
            |number| reaches_topic |= number == topic::NUMBER,
            fallback,
        )?;
        for number in numbers {
            if let Some(name) = self.queues.get(&number) {
                each(name);
            }
        }
        Some(reaches_topic)
    }

    pub(crate) fn hash_weight(&self) -> usize {
        self.exchanges.hash_weight()
    }

    pub(crate) fn exchange(&self, name: &str) -> Option<&Exchange> {
        self.declared.get(name).map(|exchange| &**exchange)
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Declare {
                name,
                number,
                exchange,
            } => {
                self.declared.insert(Arc::clone(name), Arc::clone(exchange));
                // A version that knows more types may have stored it.
                if let Ok(kind) = exchange.parse_kind() {
                    self.exchanges.declare(name, *number, kind, exchange.alternate());
                }
            }
            Change::Delete(name) => {
                self.declared.remove(name);
                self.exchanges.delete(name);
            }
            Change::Alternate {
                exchange,
                is_suspended,
            } => {
                let declared = self.declared.get(exchange).filter(|_| !is_suspended);
                self.exchanges
                    .set_alternate(exchange, declared.and_then(|declared| declared.alternate()));
            }
            Change::Bind { exchange, row } => {
                if let Some((target, key, arguments)) = parts(row) {
                    // What its type refuses was not stored, or by a version that knows more.
                    let _ = self.exchanges.bind(exchange, target, key, &arguments);
                }
            }
            Change::Unbind { exchange, row } => {
                if let Some((target, key, arguments)) = parts(row) {
                    self.exchanges.unbind(exchange, target, key, &arguments);
                }
            }
            Change::Name { number, queue } => drop(self.queues.insert(*number, Arc::clone(queue))),
            Change::Forget { number } => drop(self.queues.remove(number)),
        }
    }
}

fn parts(row: &[u8]) -> Option<(Target, &[u8], Table<'_>)> {
    let binding = row::binding(row)?;
    let arguments = Table::new(binding.arguments).unwrap_or_default();
    Some((binding.to.target(), binding.key, arguments))
}

/// The one who changes what others route by.
pub(crate) struct Writer {
    shown: Arc<ArcSwap<View>>,
    /// It lacks what came last.
    spare: Arc<View>,
    lacks: Vec<Change>,
}

impl Writer {
    /// Begins with nothing.
    pub(crate) fn new(shown: &Arc<ArcSwap<View>>) -> Self {
        shown.store(Arc::default());
        Self {
            shown: Arc::clone(shown),
            spare: Arc::default(),
            lacks: Vec::new(),
        }
    }

    /// When it returns, everybody routes by these changes.
    pub(crate) async fn apply(&mut self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let view = loop {
            // Whoever still routes by it has done so since it was shown last.
            match Arc::get_mut(&mut self.spare) {
                Some(view) => break view,
                None => tokio::time::sleep(PAUSE).await,
            }
        };
        for change in self.lacks.iter().chain(&changes) {
            view.apply(change);
        }
        self.lacks = changes;
        self.spare = self.shown.swap(Arc::clone(&self.spare));
    }
}
