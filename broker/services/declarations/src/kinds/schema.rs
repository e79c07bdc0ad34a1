//! Subjects of the schema registry.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use mainstem_schema_registry::{self as registry, Compatibility, Definition, Format, MAX_SCHEMA_BYTES};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::topic::check_count;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// A subject and its newest schema. Several entries for one subject are its versions, oldest first.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Schema {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// `NONE`; or `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`. If omitted, the registry's level applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub compatibility: Option<Compatibility>,
    /// `avro`, `protobuf` or `json`.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    pub format: Format,
    /// The schema as text, or JSON written as YAML. Set either this or `file`.
    #[schema(value_type = Value)]
    pub schema: Option<JsonText>,
    /// A file with the schema, relative to this file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<SchemaReference>,
    /// The metadata of a data contract. If omitted, a new version inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, Value>>,
    /// The rules of a data contract. If omitted, a new version inherits them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<BTreeMap<String, Value>>,
    /// The number that this version must have. An export sets it, so that references stay valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The versions before this one, oldest first. They have an entry's keys, except `subject` and `compatibility`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub earlier_versions: Vec<Schema>,
}

/// Text for which a file may also have a mapping or a list. The YAML deserializer knows this type by its name.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
pub struct JsonText(pub String);

/// A schema that another one imports.
#[derive(Clone, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaReference {
    /// Avro's type name, Protobuf's import path, or JSON Schema's `$ref`.
    pub name: String,
    pub subject: String,
    /// The default is the version that is the latest when the importing schema is registered.
    pub version: Option<i32>,
}

impl Schema {
    /// The declared versions, oldest first.
    pub fn versions(&self) -> impl Iterator<Item = &Self> {
        self.earlier_versions.iter().chain([self])
    }

    /// Makes `version` the newest version. Its subject, compatibility level and earlier versions are not used.
    pub fn push(&mut self, version: Self) {
        let newest = Self {
            subject: std::mem::take(&mut self.subject),
            compatibility: self.compatibility.take(),
            earlier_versions: std::mem::take(&mut self.earlier_versions),
            ..version
        };
        let previous = std::mem::replace(self, newest);
        if previous.schema.is_some() {
            self.earlier_versions.push(previous);
        }
    }

    pub fn definition(&self) -> Definition {
        let references = self.references.iter().map(|reference| registry::Reference {
            name: reference.name.clone(),
            subject: reference.subject.clone(),
            version: reference.version.unwrap_or(-1),
        });
        Definition {
            references: references.collect(),
            metadata: self.metadata.as_ref().map(|object| json!(object).to_string()),
            rule_set: self.rule_set.as_ref().map(|object| json!(object).to_string()),
            ..Definition::new(self.format, self.schema.clone().unwrap_or_default().0)
        }
    }

    /// Parses the text. Returns `None` if it has references, which only the registry can resolve.
    pub fn parse_text(&self) -> Result<Option<registry::Schema>, registry::SchemaError> {
        if !self.references.is_empty() {
            return Ok(None);
        }
        let parsed = registry::Schema::parse(self.format, &self.definition().schema, &[])?;
        parsed.check_linked()?;
        Ok(Some(parsed))
    }
}

impl Declaration for Schema {
    const KIND: ResourceKind = ResourceKind::Schema;
    const SECTION: &str = "schemas";
    const REQUIRED: &[&str] = &["subject"];

    fn name(&self) -> String {
        // The registry omits the prefix of its default context.
        self.subject.trim_start_matches(":.:").to_owned()
    }

    fn validate(&self) -> Result<(), Invalid> {
        if self.schema.is_some() == self.file.is_some() {
            return Err(Invalid::at(&[], "set either schema or file"));
        }
        check_count("version", self.version.map(i64::from), i32::MAX.into())?;
        for (index, reference) in self.references.iter().enumerate() {
            check_count("version", reference.version.map(i64::from), i32::MAX.into())
                .map_err(|invalid| in_item("references", index, invalid))?;
        }
        for (index, old) in self.earlier_versions.iter().enumerate() {
            let checked =
                if old.subject.is_empty() && old.compatibility.is_none() && old.earlier_versions.is_empty() {
                    old.validate()
                } else {
                    Err(Invalid::at(
                        &[],
                        "a version cannot have subject, compatibility or earlier_versions",
                    ))
                };
            checked.map_err(|invalid| in_item("earlier_versions", index, invalid))?;
        }
        Ok(())
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        let own = self.name();
        self.versions()
            .flat_map(|version| version.definition().references)
            .map(|reference| ResourceKind::Schema.named(reference.subject_from(&own)))
            .filter(|other| other.name != own)
            .collect()
    }

    /// Also parses the text. `validate` does not, because a broker parses schemas only on the registry's threads.
    fn read_external(&mut self, directory: &Path) -> Result<(), Invalid> {
        for (index, old) in self.earlier_versions.iter_mut().enumerate() {
            old.read_external(directory)
                .map_err(|invalid| in_item("earlier_versions", index, invalid))?;
        }
        let key = if self.file.is_some() { "file" } else { "schema" };
        if let Some(file) = self.file.take() {
            let text = read_file(&directory.join(&file));
            self.schema =
                Some(text.map_err(|error| Invalid::at(&[key], format!("cannot read {file}: {error}")))?);
        }
        self.parse_text()
            .map(drop)
            .map_err(|error| Invalid::at(&[key], error))
    }

    fn merge(&mut self, later: Self) -> bool {
        self.compatibility = self.compatibility.or(later.compatibility);
        for version in later.versions() {
            self.push(version.clone());
        }
        later.compatibility.is_none() || later.compatibility == self.compatibility
    }
}

fn in_item(list: &str, index: usize, mut invalid: Invalid) -> Invalid {
    invalid.path.splice(..0, [list.to_owned(), index.to_string()]);
    invalid
}

fn read_file(path: &Path) -> io::Result<JsonText> {
    let text = io::read_to_string(File::open(path)?.take(MAX_SCHEMA_BYTES as u64 + 1))?;
    if text.len() > MAX_SCHEMA_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(JsonText(
        text.trim_start_matches('\u{feff}').replace("\r\n", "\n"),
    ))
}
