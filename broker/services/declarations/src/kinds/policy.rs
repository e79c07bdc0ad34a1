//! Queue policies.

use std::collections::BTreeMap;

use mainstem_queues::PolicyError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// Settings for the queues and exchanges whose names match a pattern.
#[derive(Clone, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    pub name: String,
    /// A regular expression that selects queues and exchanges by name.
    pub pattern: String,
    /// `all`, `queues`, `classic_queues`, `quorum_queues`, `streams` or `exchanges`.
    pub apply_to: String,
    /// Of the matching policies, only the one with the highest priority applies.
    pub priority: i64,
    /// Queue arguments without their `x-` prefix, and `alternate-exchange`.
    #[serde(deserialize_with = "crate::units::queue_arguments")]
    pub definition: BTreeMap<String, Value>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            name: String::new(),
            pattern: String::new(),
            apply_to: "all".into(),
            priority: 0,
            definition: BTreeMap::new(),
        }
    }
}

impl Policy {
    /// The request that sets the policy.
    pub fn request(&self) -> mainstem_queues::Policy {
        let mut policy = mainstem_queues::Policy::default();
        policy.name = self.name.as_str().into();
        policy.pattern = self.pattern.as_str().into();
        policy.apply_to = self.apply_to.as_str().into();
        policy.priority = self.priority;
        policy.definition.clone_from(&self.definition);
        policy
    }
}

impl Declaration for Policy {
    const KIND: ResourceKind = ResourceKind::Policy;
    const SECTION: &str = "policies";
    const REQUIRED: &[&str] = &["name", "pattern", "definition"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn fallback_exchanges(&self) -> Vec<ResourceName> {
        super::exchange::named_exchanges(&self.definition)
    }

    fn validate(&self) -> Result<(), Invalid> {
        self.request().check().map_err(|error| {
            let path: &[&str] = match &error {
                PolicyError::MissingName | PolicyError::ReservedName => &["name"],
                PolicyError::Pattern(..) => &["pattern"],
                PolicyError::ApplyTo(_) => &["apply_to"],
                PolicyError::Argument(cause) => &[
                    "definition",
                    cause.argument().strip_prefix("x-").unwrap_or_default(),
                ],
                _ => &["definition"],
            };
            Invalid::at(path, error.explain())
        })
    }
}
