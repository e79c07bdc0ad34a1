//! Administration roles, and the rights of RabbitMQ's user tags.

use std::fmt::{self, Display};

/// A user's rights in the administration APIs. Each role includes those before it, and none adds a subject permission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Lists resources and its own connections, and browses messages. The user's RabbitMQ tags give it this role, and add
    /// [rights](Right::of_tags) to it.
    Rabbitmq,
    /// Sees the connections of all users.
    #[default]
    Viewer,
    /// Publishes, replays, resets offsets, purges and disconnects.
    Operator,
    /// Creates, configures and deletes resources, and reads the audit log.
    Administrator,
}

impl Role {
    /// The roles that can be assigned by name.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Administrator];
    pub const NAMES: [&str; 3] = [
        Self::Viewer.name(),
        Self::Operator.name(),
        Self::Administrator.name(),
    ];

    /// Whether a user with this role may use the messaging protocols only if it is given permissions.
    pub fn needs_permissions(self) -> bool {
        matches!(self, Self::Viewer | Self::Operator)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Rabbitmq => "rabbitmq",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Administrator => "administrator",
        }
    }
}

impl Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What an administrative operation requires: a role, or a part of one that RabbitMQ's tags grant separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    Role(Role),
    /// Publishing, getting messages from queues, and purging queues.
    Messages,
    /// Closing the user's own connections.
    OwnConnections,
    /// Creating and deleting queues, exchanges and bindings.
    Topology,
    /// Setting and deleting policies.
    Policies,
}

impl Right {
    /// RabbitMQ's user tags that correspond to no role.
    pub const TAGS: [&str; 3] = ["management", "policymaker", "monitoring"];

    /// The rights that those of `tags` which are in [`TAGS`](Self::TAGS) have in RabbitMQ.
    pub fn of_tags(tags: &[String]) -> Vec<Self> {
        let [management, policymaker, monitoring] = Self::TAGS.map(|name| tags.iter().any(|tag| tag == name));
        let mut rights = Vec::new();
        if management || policymaker || monitoring {
            rights.extend([Self::Messages, Self::OwnConnections, Self::Topology]);
        }
        if policymaker {
            rights.push(Self::Policies);
        }
        if monitoring {
            rights.push(Self::Role(Role::Viewer));
        }
        rights
    }

    /// The lowest role that includes the right.
    pub fn role(self) -> Role {
        match self {
            Self::Role(role) => role,
            Self::Messages | Self::OwnConnections => Role::Operator,
            Self::Topology | Self::Policies => Role::Administrator,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Role(role) => role.name(),
            Self::Messages => "messages",
            Self::OwnConnections => "own_connections",
            Self::Topology => "topology",
            Self::Policies => "policies",
        }
    }
}

impl From<Role> for Right {
    fn from(role: Role) -> Self {
        Self::Role(role)
    }
}
