//! Public types for exchanges and bindings.

use std::sync::Arc;

use crate::matching::{DELAYED, Kind, KindError};
use wire_amqp::Table;

use crate::Refusal;

/// An exchange as it was declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The exchange type, such as `direct`.
    pub kind: Box<str>,
    pub durable: bool,
    /// The exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Clients may not publish to it.
    pub internal: bool,
    /// An encoded AMQP table, from [`Table::as_bytes`].
    pub arguments: Box<[u8]>,
}

/// The destination of a binding, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Destination<'a> {
    /// The caller checks that the queue exists.
    Queue(&'a str),
    Exchange(&'a str),
}

/// A binding in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The source exchange.
    pub source: Arc<str>,
    /// The destination queue or exchange.
    pub destination: Box<str>,
    pub leads_to_exchange: bool,
    pub key: Box<[u8]>,
    /// An encoded AMQP table, from [`Table::as_bytes`].
    pub arguments: Box<[u8]>,
    /// Whether this node routes nothing through the binding, because no owner is permitted to forward its messages.
    pub is_suspended: bool,
    /// Distinguishes the binding from an earlier, equal one. It is 0 if the binding was created before format 8.
    pub incarnation: u64,
}

/// Names and types of the exchanges that every account has. They are numbered from 1.
pub(crate) const PREDECLARED: [(&str, &str); 5] = [
    ("amq.direct", "direct"),
    ("amq.fanout", "fanout"),
    ("amq.topic", "topic"),
    ("amq.headers", "headers"),
    ("amq.match", "headers"),
];

/// Offset from a row's sequence to the number of the exchange that it declares. Lower numbers are reserved for predeclared
/// exchanges.
const FIRST_DECLARED_NUMBER: u64 = 16;

/// The number of the exchange declared by the row at `seq`. It is never reused.
pub(crate) fn number_of(seq: u64) -> u64 {
    seq.saturating_add(FIRST_DECLARED_NUMBER)
}

/// The sequence of an exchange's row; `None` for a predeclared exchange.
pub(crate) fn seq_of(number: u64) -> Option<u64> {
    number.checked_sub(FIRST_DECLARED_NUMBER)
}

pub fn is_predeclared(name: &str) -> bool {
    PREDECLARED.iter().any(|(other, _)| *other == name)
}

/// Whether only the broker may create an exchange or a queue with this name.
pub fn is_reserved(name: &str) -> bool {
    name.is_empty() || name.starts_with("amq.")
}

impl Exchange {
    /// Creates a durable exchange that is neither auto-delete nor internal.
    pub fn new(kind: &str, arguments: &Table<'_>) -> Self {
        Self {
            kind: kind.into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: arguments.as_bytes().into(),
        }
    }

    pub fn arguments(&self) -> Table<'_> {
        Table::new(&self.arguments).unwrap_or_default()
    }

    /// The alternate exchange, which gets the messages that match no binding.
    pub fn alternate(&self) -> Option<&str> {
        match self.arguments().get("alternate-exchange") {
            Some(wire_amqp::Value::Text(name)) => std::str::from_utf8(name).ok(),
            _ => None,
        }
    }

    /// The underlying routing type, if this is a delayed-message exchange.
    pub fn delayed_kind(&self) -> Option<&str> {
        match self.arguments().get("x-delayed-type") {
            Some(wire_amqp::Value::Text(kind)) if &*self.kind == DELAYED => std::str::from_utf8(kind).ok(),
            _ => None,
        }
    }

    pub(crate) fn parse_kind(&self) -> Result<Kind, KindError> {
        Kind::parse(&self.kind, &self.arguments())
    }

    /// Checks that a redeclaration is equivalent in all settings that have an effect.
    pub(crate) fn check_equivalent(&self, name: &str, wanted: &Self) -> Result<(), Refusal> {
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
            Some((what, _)) => Err(Refusal::Inequivalent {
                name: name.into(),
                what,
            }),
        }
    }
}
