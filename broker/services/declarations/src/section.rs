//! Handles the declarations of any kind as JSON objects.

use std::path::Path;

use mainstem_core::address::mqtt_filter_warning;
use mainstem_text::Problem;
use serde_json::{Value, json};

use crate::field::Field;
use crate::{Declaration, Invalid, ResourceKind, Result, kinds};

/// What a [`Declaration`] type defines, for code that handles all kinds alike.
pub struct Section {
    pub kind: ResourceKind,
    pub key: &'static str,
    pub required: &'static [&'static str],
    pub secret: &'static [&'static str],
    pub defaults: fn() -> Value,
    /// Parses an entry of a file in the given directory, and reads the variables and files that it refers to.
    pub read: fn(&Field<'_>, &Path) -> Result<Entry>,
    pub merge: fn(&Value, &Value) -> Option<Value>,
    /// Returns the JSON Schema of an entry, and adds the schemas that it refers to to the given object.
    pub schema: fn(&mut Value) -> Value,
}

pub struct Entry {
    pub name: String,
    pub settings: Value,
    pub warnings: Vec<String>,
}

impl Section {
    pub const fn of<D: Declaration>() -> Self {
        Self {
            kind: D::KIND,
            key: D::SECTION,
            required: D::REQUIRED,
            secret: D::SECRET,
            defaults: || json!(D::default()),
            read: |field, directory| {
                let mut declaration: D = parse(field)?;
                declaration
                    .read_external(directory)
                    .map_err(|invalid| locate(field, invalid))?;
                Ok(Entry {
                    name: declaration.name(),
                    settings: json!(declaration),
                    warnings: declaration
                        .subjects()
                        .into_iter()
                        .filter_map(mqtt_filter_warning)
                        .collect(),
                })
            },
            merge: |first, later| {
                let mut first = D::deserialize(first).ok()?;
                first.merge(D::deserialize(later).ok()?).then(|| json!(first))
            },
            schema: |components| {
                let mut referenced = Vec::new();
                D::schemas(&mut referenced);
                for (name, schema) in referenced {
                    components[name] = json!(schema);
                }
                json!(D::schema())
            },
        }
    }

    /// All sections, in the order of their kinds.
    pub fn all() -> Vec<&'static Self> {
        let mut all = Vec::from_iter(kinds::SECTIONS);
        all.sort_by_key(|section| section.kind);
        all
    }

    /// Removes the optional settings that have their default value.
    pub fn without_defaults(&self, mut settings: Value) -> Value {
        let defaults = (self.defaults)();
        if let Some(settings) = settings.as_object_mut() {
            settings.retain(|key, value| *value != defaults[key] || self.required.contains(&key.as_str()));
        }
        settings
    }

    /// The settings as an export shows them.
    pub fn public(&self, settings: Value) -> Value {
        self.without_secrets(self.without_defaults(settings))
    }

    pub fn without_secrets(&self, mut settings: Value) -> Value {
        if let Some(settings) = settings.as_object_mut() {
            settings.retain(|key, _| !self.secret.contains(&key.as_str()));
        }
        settings
    }
}

/// Parses and validates one entry of a section.
pub fn parse<D: Declaration>(entry: &Field<'_>) -> Result<D> {
    parse_with(entry, D::validate)
}

/// Like [`parse`], with another validation.
pub fn parse_with<D: Declaration>(entry: &Field<'_>, validate: fn(&D) -> Result<(), Invalid>) -> Result<D> {
    let declaration = D::deserialize(entry).map_err(|error| error.locate(entry))?;
    for key in D::REQUIRED {
        entry.required(key)?;
    }
    validate(&declaration).map_err(|invalid| locate(entry, invalid))?;
    Ok(declaration)
}

/// Reports an error at its setting, or at the nearest enclosing value if the file omits the setting.
fn locate(entry: &Field<'_>, invalid: Invalid) -> Problem {
    let mut field = entry.clone();
    for key in &invalid.path {
        let item = || field.items().ok()?.into_iter().nth(key.parse().ok()?);
        let Some(child) = field.get(key).or_else(item) else {
            break;
        };
        field = child;
    }
    field.error(invalid.text)
}
