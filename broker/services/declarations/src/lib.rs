//! Resources as YAML, for `mainstem apply`, `mainstem export` and fixtures.
//!
//! Each kind of resource is one type in [`kinds`], from which its parser, its export and its JSON Schema derive. This crate
//! validates what can be known without a broker, and changes nothing.

pub mod data_loss;
mod deserializer;
pub mod field;
pub mod files;
pub mod kinds;
pub mod plan;
mod section;
pub mod units;
pub mod yaml;

use std::fmt;
use std::path::Path;

use mainstem_text::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::section::{Section, parse, parse_with};

type Result<T, E = Problem> = std::result::Result<T, E>;

/// The kinds of resources, in the order in which they are created. They are deleted in the reverse order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ResourceKind {
    Account,
    Role,
    User,
    Quota,
    Schema,
    Stream,
    Bucket,
    Consumer,
    Exchange,
    Policy,
    Queue,
    Binding,
    /// Topics come after their destinations, because a topic may start forwarding immediately.
    Topic,
    /// A group comes after its dead-letter topic.
    Group,
}

impl fmt::Display for ResourceKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// Identifies a resource within its account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
pub struct ResourceName {
    pub kind: ResourceKind,
    pub name: String,
}

impl ResourceKind {
    pub fn named(self, name: impl Into<String>) -> ResourceName {
        ResourceName {
            kind: self,
            name: name.into(),
        }
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {:?}", self.kind, self.name)
    }
}

/// The settings of one resource.
///
/// An implementation has `#[serde(default, deny_unknown_fields)]`, and its doc comments appear in the JSON Schema. It must not
/// use `flatten` or `untagged`, which lose the positions of errors and the text of scalars.
pub trait Declaration: Default + Serialize + DeserializeOwned + ToSchema + Send + Sync + 'static {
    const KIND: ResourceKind;
    /// The top-level key under which a file lists these resources.
    const SECTION: &str;
    /// The keys that must be set. An export writes them first.
    const REQUIRED: &[&str] = &["name"];
    /// The keys whose values appear in no plan, export or ownership record.
    const SECRET: &[&str] = &[];

    /// A readable name, which is unique among the account's resources of this kind. Ownership records store it.
    fn name(&self) -> String;

    /// Checks the rules that the fields' types do not express.
    fn validate(&self) -> Result<(), Invalid>;

    /// The resources of the same account that must exist before this one, except built-in ones.
    fn dependencies(&self) -> Vec<ResourceName> {
        Vec::new()
    }

    /// The dead-letter and alternate exchanges of this resource. They need not exist, but messages are dropped without them.
    fn fallback_exchanges(&self) -> Vec<ResourceName> {
        Vec::new()
    }

    /// The subjects and filters that select this resource's messages.
    fn subjects(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Replaces references to environment variables, and to files relative to `directory`, by their content. Only the command
    /// line calls this: a broker never reads them for a client.
    fn read_external(&mut self, _directory: &Path) -> Result<(), Invalid> {
        Ok(())
    }

    /// Absorbs a later entry with the same name, or returns `false` if that is a duplicate.
    fn merge(&mut self, _later: Self) -> bool {
        false
    }
}

/// An invalid setting in a declaration.
#[derive(Debug, thiserror::Error)]
#[error("{}{text}", path.iter().map(|key| format!("{key}: ")).collect::<String>())]
pub struct Invalid {
    /// The keys and list indexes that lead from the declaration to the setting.
    path: Vec<String>,
    text: String,
}

impl Invalid {
    pub fn at(path: &[&str], text: impl ToString) -> Self {
        Self {
            path: path.iter().map(ToString::to_string).collect(),
            text: text.to_string(),
        }
    }
}
