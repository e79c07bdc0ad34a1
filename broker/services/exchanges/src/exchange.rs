//! What clients say of exchanges and bindings.

use std::sync::Arc;

use crate::matching::{DELAYED, Kind, KindError};
use wire_amqp::Table;

use crate::Refusal;

/// An exchange as it was declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// As `direct`.
    pub kind: Box<str>,
    pub durable: bool,
    /// It goes with its last binding.
    pub auto_delete: bool,
    /// Clients may not publish to it.
    pub internal: bool,
    /// As [`Table::as_bytes`] gives them.
    pub arguments: Box<[u8]>,
}

/// What an exchange sends messages to, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Destination<'a> {
    /// The caller knows whether it exists.
    Queue(&'a str),
    Exchange(&'a str),
}

/// A binding, as it is listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The exchange.
    pub source: Arc<str>,
    /// The queue or the exchange that it leads to.
    pub destination: Box<str>,
    pub leads_to_exchange: bool,
    pub key: Box<[u8]>,
    /// As [`Table::as_bytes`] gives them.
    pub arguments: Box<[u8]>,
}

/// Exchanges that are there in each account, and their types. Their numbers are 1, 2, and so on.
pub(crate) const PREDECLARED: [(&str, &str); 5] = [
    ("amq.direct", "direct"),
    ("amq.fanout", "fanout"),
    ("amq.topic", "topic"),
    ("amq.headers", "headers"),
    ("amq.match", "headers"),
];

/// Numbers from here on are those of others.
const FIRST_NUMBER: u64 = 16;

/// The number of the exchange whose row has this sequence: no other one ever has it.
pub(crate) fn number_of(seq: u64) -> u64 {
    seq.saturating_add(FIRST_NUMBER)
}

/// The sequence of the row; `None`: the exchange has none.
pub(crate) fn seq_of(number: u64) -> Option<u64> {
    number.checked_sub(FIRST_NUMBER)
}

pub(crate) fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.starts_with("amq.")
}

impl Exchange {
    /// A durable exchange.
    pub fn new(kind: &str, arguments: &Table<'_>) -> Self {
        Self {
            kind: kind.into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: arguments.as_bytes().into(),
        }
    }

    /// What it was declared with.
    pub fn arguments(&self) -> Table<'_> {
        Table::new(&self.arguments).unwrap_or_default()
    }

    /// Who gets what it has no binding for.
    pub fn alternate(&self) -> Option<&str> {
        match self.arguments().get("alternate-exchange") {
            Some(wire_amqp::Value::Text(name)) => std::str::from_utf8(name).ok(),
            _ => None,
        }
    }

    /// The type by which it sends messages that have waited, if they may.
    pub fn delayed_kind(&self) -> Option<&str> {
        match self.arguments().get("x-delayed-type") {
            Some(wire_amqp::Value::Text(kind)) if &*self.kind == DELAYED => std::str::from_utf8(kind).ok(),
            _ => None,
        }
    }

    pub(crate) fn parse_kind(&self) -> Result<Kind, KindError> {
        Kind::parse(&self.kind, &self.arguments())
    }

    /// What is not the same, as far as it matters: clients may declare again what is there.
    pub(crate) fn check_same(&self, name: &str, wanted: &Self) -> Result<(), Refusal> {
        let differences = [
            ("type", self.kind != wanted.kind),
            ("durable", self.durable != wanted.durable),
            ("auto_delete", self.auto_delete != wanted.auto_delete),
            ("internal", self.internal != wanted.internal),
            ("alternate-exchange", self.alternate() != wanted.alternate()),
            ("x-delayed-type", self.delayed_kind() != wanted.delayed_kind()),
            ("hash", self.parse_kind() != wanted.parse_kind()),
        ];
        match differences.into_iter().find(|(_, differs)| *differs) {
            None => Ok(()),
            Some((what, _)) => Err(Refusal::Differs {
                name: name.into(),
                what,
            }),
        }
    }
}
