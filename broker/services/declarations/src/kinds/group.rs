//! The settings of Kafka share groups.

use std::collections::BTreeMap;

use mainstem_topics::groups::share::check_name;
use mainstem_topics::settings::group::normalize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::topic::expand_unit;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// The setting that names a group's dead-letter topic.
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The settings of a Kafka share group. The group itself appears when its first member joins.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Group {
    pub name: String,
    /// Kafka's group settings, such as `share.record.lock.duration.ms` and `errors.deadletterqueue.topic.name`.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub config: BTreeMap<String, String>,
}

impl Group {
    /// The settings as the broker stores them.
    pub fn normalized_config(&self) -> Result<BTreeMap<String, String>, Invalid> {
        let mut config = BTreeMap::new();
        for (name, value) in &self.config {
            let value = normalize(name, &expand_unit(name, value))
                .map_err(|error| Invalid::at(&["config", name], error))?;
            config.insert(name.clone(), value);
        }
        Ok(config)
    }
}

impl Declaration for Group {
    const KIND: ResourceKind = ResourceKind::Group;
    const SECTION: &str = "groups";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn validate(&self) -> Result<(), Invalid> {
        check_name(&self.name).map_err(|(_, reason)| Invalid::at(&["name"], reason))?;
        self.normalized_config().map(drop)
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        match self.config.get(DEAD_LETTER_TOPIC).map(|name| name.trim()) {
            None | Some("") => Vec::new(),
            Some(topic) => vec![ResourceKind::Topic.named(topic)],
        }
    }
}
