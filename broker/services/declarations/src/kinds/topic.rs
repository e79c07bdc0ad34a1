//! Kafka topics.

use std::collections::BTreeMap;

use mainstem_text::units;
use mainstem_topics::{MAX_PARTITIONS, MAX_REPLICAS, TopicSpec, is_valid_name, settings};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Declaration, Invalid, ResourceKind};

/// A Kafka topic with its routes.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Topic {
    pub name: String,
    /// The number of partitions, which can only grow. If omitted, an existing topic keeps its number.
    pub partitions: Option<i32>,
    /// The replication factor, which cannot change.
    pub replicas: Option<i16>,
    /// Kafka's topic settings, such as `retention.ms`, and the routes `mainstem.from` and `mainstem.to`.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub config: BTreeMap<String, String>,
}

impl Topic {
    /// The request that creates the topic.
    pub fn spec(&self) -> TopicSpec<'_> {
        let settings = self.config.iter().map(|(name, value)| match &**value {
            "True" | "TRUE" | "False" | "FALSE" => (name.clone(), Some(value.to_ascii_lowercase())),
            _ => (name.clone(), Some(expand_unit(name, value))),
        });
        TopicSpec {
            name: &self.name,
            partitions: self.partitions,
            replicas: self.replicas,
            settings: settings.collect(),
        }
    }
}

impl Declaration for Topic {
    const KIND: ResourceKind = ResourceKind::Topic;
    const SECTION: &str = "topics";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn subjects(&self) -> Vec<&str> {
        self.config
            .get("mainstem.from")
            .into_iter()
            .flat_map(|filters| filters.split(','))
            .map(str::trim)
            .collect()
    }

    fn validate(&self) -> Result<(), Invalid> {
        if !is_valid_name(&self.name) {
            return Err(Invalid::at(
                &["name"],
                format!("{:?} is not a valid topic name", self.name),
            ));
        }
        check_count(
            "partitions",
            self.partitions.map(i64::from),
            MAX_PARTITIONS.into(),
        )?;
        check_count("replicas", self.replicas.map(i64::from), MAX_REPLICAS.into())?;
        for (name, value) in &self.config {
            settings::check(name, &expand_unit(name, value))
                .map_err(|error| Invalid::at(&["config", name], error))?;
        }
        Ok(())
    }
}

pub(super) fn check_count(key: &str, count: Option<i64>, max: i64) -> Result<(), Invalid> {
    match count {
        Some(count) if !(1..=max).contains(&count) => Err(Invalid::at(
            &[key],
            format!("expected an integer from 1 to {max}, found \"{count}\""),
        )),
        _ => Ok(()),
    }
}

/// Converts a topic setting's duration or size, such as `7d`, to the number that Kafka uses. Other values stay as they are.
pub fn expand_unit(name: &str, value: &str) -> String {
    let number = match name.rsplit_once('.') {
        Some((_, "ms")) => units::parse_duration_ms(value).ok(),
        Some((_, "bytes")) => units::parse_size(value).ok(),
        _ => None,
    };
    number.map_or_else(|| value.to_owned(), |number| number.to_string())
}
