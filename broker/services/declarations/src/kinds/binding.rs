//! Bindings.

use std::collections::BTreeMap;

use mainstem_exchanges::{Destination, Link, is_reserved};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::exchange::check_length;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// A route from an exchange to a queue or to another exchange. All of its keys together identify it.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Binding {
    /// The source exchange.
    pub exchange: String,
    /// The destination queue. Set either this or `to_exchange`.
    pub queue: Option<String>,
    /// The destination exchange.
    pub to_exchange: Option<String>,
    /// The routing key or pattern; for a consistent-hash exchange, the weight.
    pub key: String,
    /// For a headers exchange, `x-match` and the headers to match.
    pub arguments: BTreeMap<String, Value>,
}

impl Binding {
    pub fn link(&self) -> Link<'_> {
        Link {
            source: &self.exchange,
            destination: match &self.queue {
                Some(queue) => Destination::Queue(queue),
                None => Destination::Exchange(self.to_exchange.as_deref().unwrap_or_default()),
            },
            key: Some(self.key.as_bytes()),
        }
    }

    fn destination(&self) -> ResourceName {
        match self.link().destination {
            Destination::Queue(name) => ResourceKind::Queue.named(name),
            Destination::Exchange(name) => ResourceKind::Exchange.named(name),
        }
    }
}

impl Declaration for Binding {
    const KIND: ResourceKind = ResourceKind::Binding;
    const SECTION: &str = "bindings";
    const REQUIRED: &[&str] = &["exchange"];

    fn name(&self) -> String {
        let ResourceName { kind, name } = self.destination();
        let mut parts = vec![format!("{} -> {kind} {}", word(&self.exchange), word(&name))];
        if !self.key.is_empty() {
            parts.push(format!("({})", word(&self.key)));
        }
        if !self.arguments.is_empty() {
            parts.push(json!(self.arguments).to_string());
        }
        parts.join(" ")
    }

    fn validate(&self) -> Result<(), Invalid> {
        match (&self.queue, &self.to_exchange) {
            (Some(name), None) => check_length("queue", name)?,
            (None, Some(name)) => check_length("to_exchange", name)?,
            _ => return Err(Invalid::at(&[], "set either queue or to_exchange")),
        }
        check_length("exchange", &self.exchange)?;
        check_length("key", &self.key)?;
        self.arguments
            .keys()
            .try_for_each(|name| check_length("arguments", name))
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        let mut ends = vec![ResourceKind::Exchange.named(&self.exchange), self.destination()];
        ends.retain(|end| end.kind == ResourceKind::Queue || !is_reserved(&end.name));
        ends
    }

    /// Bindings with the same name are identical, so they cannot contradict each other.
    fn merge(&mut self, _later: Self) -> bool {
        true
    }
}

/// Quotes text that would make a binding's name ambiguous.
fn word(text: &str) -> String {
    if text.contains([' ', '"']) {
        json!(text).to_string()
    } else {
        text.to_owned()
    }
}
