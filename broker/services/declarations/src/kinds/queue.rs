//! Queues.

use std::collections::BTreeMap;

use mainstem_queues::{ArgumentError, Arguments, Lifetime, QueueDeclaration};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::exchange::check_name;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// A queue for AMQP and STOMP. Its settings cannot change, so put limits in a policy.
#[derive(Clone, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Queue {
    pub name: String,
    /// Whether the queue's messages survive a restart.
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// Queue arguments, such as `x-queue-type` and `x-message-ttl`.
    #[serde(deserialize_with = "crate::units::queue_arguments")]
    pub arguments: BTreeMap<String, Value>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            name: String::new(),
            durable: true,
            auto_delete: false,
            arguments: BTreeMap::new(),
        }
    }
}

impl Queue {
    /// The request that creates the queue.
    pub fn request(&self) -> Result<QueueDeclaration, ArgumentError> {
        let arguments = self.arguments.iter().map(|(name, value)| (name, value.into()));
        Ok(QueueDeclaration {
            create_if_missing: true,
            lifetime: Lifetime {
                is_transient: !self.durable,
                is_auto_delete: self.auto_delete,
                owner: None,
            },
            arguments: Some(Arguments::new(arguments)?),
            ..QueueDeclaration::named(&self.name)
        })
    }
}

impl Declaration for Queue {
    const KIND: ResourceKind = ResourceKind::Queue;
    const SECTION: &str = "queues";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn fallback_exchanges(&self) -> Vec<ResourceName> {
        super::exchange::named_exchanges(&self.arguments)
    }

    fn validate(&self) -> Result<(), Invalid> {
        check_name(&self.name)?;
        for (name, value) in &self.arguments {
            if value.is_array() || value.is_object() {
                return Err(Invalid::at(&["arguments", name], "expected a single value"));
            }
        }
        self.request()
            .map(drop)
            .map_err(|error| Invalid::at(&["arguments", error.argument()], &error))
    }
}
