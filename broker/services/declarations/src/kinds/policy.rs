//! Queue policies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::{Declaration, Invalid, ResourceKind};

/// Settings for the queues and exchanges whose names match a pattern.
#[derive(Clone, Default, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    pub name: String,
    /// A regular expression that selects queues and exchanges by name.
    pub pattern: String,
    /// Of the matching policies, only the one with the highest priority applies.
    pub priority: i64,
    /// Queue arguments without their `x-` prefix, and `alternate-exchange`.
    pub definition: BTreeMap<String, Value>,
}

impl Declaration for Policy {
    const KIND: ResourceKind = ResourceKind::Policy;
    const SECTION: &str = "policies";
    const REQUIRED: &[&str] = &["name", "pattern", "definition"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn validate(&self) -> Result<(), Invalid> {
        if self.name.is_empty() {
            return Err(Invalid::at(&["name"], "must not be empty"));
        }
        Ok(())
    }
}
