//! The registry's data model. Its serialized forms are part of the storage format.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Code, Error, Format, Guid, Policy};

/// The largest ID or version: clients use signed 32-bit integers.
pub(crate) const MAX_NUMBER: u32 = i32::MAX as u32;
const MAX_SUBJECT_BYTES: usize = 512;

/// The content that a schema ID identifies: the schema text, references, metadata and rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub format: Format,
    pub schema: String,
    pub references: Vec<Reference>,
    /// JSON text.
    pub metadata: Option<String>,
    /// JSON text. Clients execute the rules.
    pub rule_set: Option<String>,
    /// Whether records must meet JSON Schema's `format`. The registry sets it when it assigns an ID, so that records which an
    /// older schema took stay valid. It is no part of the schema's identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_formats: bool,
}

impl Definition {
    pub fn new(format: Format, schema: impl Into<String>) -> Self {
        Self {
            format,
            schema: schema.into(),
            ..Self::default()
        }
    }

    pub fn bytes(&self) -> usize {
        let references = self
            .references
            .iter()
            .flat_map(|reference| [&reference.name, &reference.subject]);
        let texts = references
            .chain(&self.metadata)
            .chain(&self.rule_set)
            .chain([&self.schema]);
        texts.map(|text| size_of::<String>() + text.len()).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    /// The referenced version. -1 is replaced by the latest version at registration.
    pub version: i32,
}

impl Reference {
    /// Returns the referenced subject's qualified name, as a schema of `referrer` means it.
    pub fn subject_from(&self, referrer: &str) -> String {
        self.subject_in(split_context(referrer).0)
    }

    /// Returns the referenced subject's qualified name, resolved relative to `context`.
    pub(crate) fn subject_in(&self, context: &str) -> String {
        match split_context(&self.subject) {
            ("", name) => format!("{context}{name}"),
            (":.:", name) => name.to_owned(),
            _ => self.subject.clone(),
        }
    }
}

/// One version of a subject.
#[derive(Clone, Debug)]
pub struct Version {
    pub subject: String,
    pub version: u32,
    pub id: u32,
    pub guid: Guid,
    pub deleted: bool,
    pub definition: Arc<Definition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionId {
    Latest,
    Number(u32),
}

impl FromStr for VersionId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.parse() {
            Ok(number @ 1..=MAX_NUMBER) => Ok(Self::Number(number)),
            _ if text == "-1" || text.eq_ignore_ascii_case("latest") => Ok(Self::Latest),
            _ => Err(Code::InvalidVersion.with_message(format!(
                "The specified version '{text:.100}' is not a valid version id. \
                 Allowed values are between [1, 2^31-1] and the string \"latest\""
            ))),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Compatibility {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Compatibility {
    /// The new schema must read old data.
    pub(crate) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    /// Old schemas must read new data.
    pub(crate) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// Number of most recent versions that a new schema is checked against.
    pub(crate) fn versions_to_check(self) -> usize {
        match self {
            Self::None => 0,
            Self::Backward | Self::Forward | Self::Full => 1,
            _ => usize::MAX,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Read-only, overriding the modes of the subjects below it.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Requests supply their own IDs and versions, and compatibility is not checked.
    Import,
}

/// Compatibility settings of a subject, a context or the registry. Unset fields are inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    pub compatibility: Option<Compatibility>,
    pub policy: Option<Policy>,
    /// Name of a metadata property. Only versions with the same value for it are compared.
    pub group: Option<String>,
    pub normalize: Option<bool>,
}

impl Config {
    pub(crate) fn or(self, other: &Self) -> Self {
        Self {
            compatibility: self.compatibility.or(other.compatibility),
            policy: self.policy.or(other.policy),
            group: self.group.or_else(|| other.group.clone()),
            normalize: self.normalize.or(other.normalize),
        }
    }
}

/// Splits `:.staging:orders` into `:.staging:` and `orders`. The default context is empty.
pub(crate) fn split_context(subject: &str) -> (&str, &str) {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    subject.split_at(end.map_or(0, |end| end + 3))
}

/// The stored name of a subject or a context.
pub(crate) fn canonical_name(subject: &str) -> Result<&str, Error> {
    let subject = subject.trim_start_matches(":.:");
    if subject.len() > MAX_SUBJECT_BYTES
        || subject.contains(char::is_control)
        || matches!(subject, "__GLOBAL" | "__EMPTY" | "*")
    {
        let message = format!(
            "A subject must have at most {MAX_SUBJECT_BYTES} bytes, no control characters and no reserved name"
        );
        return Err(Code::InvalidSubject.with_message(message));
    }
    Ok(subject)
}
