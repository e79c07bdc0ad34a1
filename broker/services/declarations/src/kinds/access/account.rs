//! Managed accounts.

use mainstem_identity::validate::check_name;
use mainstem_queues::parse_queue_type;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::at;
use crate::units::ByteSize;
use crate::{Declaration, Invalid, ResourceKind};

/// An account, which AMQP clients know as a virtual host. An omitted limit is unlimited.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Account {
    pub name: String,
    pub description: String,
    /// The maximum number of connections on each node.
    pub max_connections: Option<u32>,
    /// The maximum number of subscriptions.
    pub max_subscriptions: Option<u32>,
    /// The maximum size of a message's payload.
    pub max_payload: Option<ByteSize>,
    /// The type of queues that are declared without one: `classic` (the default), `quorum` or `stream`.
    pub default_queue_type: Option<String>,
    /// The tags that RabbitMQ's management API shows for the virtual host.
    pub rabbitmq_tags: Vec<String>,
}

impl Declaration for Account {
    const KIND: ResourceKind = ResourceKind::Account;
    const SECTION: &str = "accounts";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn validate(&self) -> Result<(), Invalid> {
        at("name", check_name("account", &self.name))?;
        if self.max_payload > Some(ByteSize(u32::MAX.into())) {
            return Err(Invalid::at(&["max_payload"], "must be less than 4GiB"));
        }
        if let Some(name) = &self.default_queue_type {
            at("default_queue_type", parse_queue_type(name))?;
        }
        Ok(())
    }
}
