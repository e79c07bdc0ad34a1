//! Exchanges.

use std::collections::BTreeMap;

use mainstem_exchanges::is_reserved;
use mainstem_exchanges::matching::Kind;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use wire_amqp::{MAX_SHORT_STRING_BYTES, Table, Value as Field};

use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// An AMQP exchange. Its settings cannot change.
#[derive(Clone, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Exchange {
    pub name: String,
    /// `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or `x-delayed-message`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The flag that clients must repeat when they declare the exchange.
    pub durable: bool,
    /// Whether the exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether only other exchanges may publish to this one.
    pub internal: bool,
    /// Exchange arguments, such as `alternate-exchange` and `x-delayed-type`.
    pub arguments: BTreeMap<String, Value>,
}

impl Default for Exchange {
    fn default() -> Self {
        Self {
            name: String::new(),
            kind: String::new(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: BTreeMap::new(),
        }
    }
}

impl Declaration for Exchange {
    const KIND: ResourceKind = ResourceKind::Exchange;
    const SECTION: &str = "exchanges";
    const REQUIRED: &[&str] = &["name", "type"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn fallback_exchanges(&self) -> Vec<ResourceName> {
        named_exchanges(&self.arguments)
    }

    fn validate(&self) -> Result<(), Invalid> {
        check_name(&self.name)?;
        // The arguments that define a type are all strings, so other values need no encoding here.
        let mut fields = Vec::new();
        for (name, value) in &self.arguments {
            check_length("arguments", name)?;
            let text = value.as_str().map(str::as_bytes);
            fields.push((&**name, text.map_or(Field::Void, Field::Text)));
        }
        Kind::parse(
            &self.kind.to_ascii_lowercase(),
            &Table::build(&mut Vec::new(), fields),
        )
        .map(drop)
        .map_err(|error| Invalid::at(&["type"], error))
    }
}

/// Checks the name of an exchange or a queue.
pub(super) fn check_name(name: &str) -> Result<(), Invalid> {
    if is_reserved(name) || name.len() > MAX_SHORT_STRING_BYTES {
        let text = format!("{name:?} is not a valid name: use 1 to 255 bytes, and no prefix amq.");
        return Err(Invalid::at(&["name"], text));
    }
    Ok(())
}

pub(super) fn check_length(key: &str, text: &str) -> Result<(), Invalid> {
    if text.len() > MAX_SHORT_STRING_BYTES {
        return Err(Invalid::at(&[key], "an AMQP name or key has at most 255 bytes"));
    }
    Ok(())
}

/// The exchanges that arguments or a policy's definition name, except built-in ones.
pub(super) fn named_exchanges(arguments: &BTreeMap<String, Value>) -> Vec<ResourceName> {
    [
        "x-dead-letter-exchange",
        "dead-letter-exchange",
        "alternate-exchange",
    ]
    .iter()
    .filter_map(|key| arguments.get(*key)?.as_str())
    .filter(|name| !is_reserved(name))
    .map(|name| ResourceKind::Exchange.named(name))
    .collect()
}
