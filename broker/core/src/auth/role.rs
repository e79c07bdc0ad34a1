//! Administration roles.

use std::fmt::{self, Display};

/// A user's rights in the administration APIs. Each role includes those before it, and none adds a subject permission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Lists resources and browses messages.
    #[default]
    Viewer,
    /// Publishes, replays, resets offsets, purges and disconnects.
    Operator,
    /// Creates, configures and deletes resources, and reads the audit log.
    Administrator,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Administrator];
    pub const NAMES: [&str; 3] = ["viewer", "operator", "administrator"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

impl Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
