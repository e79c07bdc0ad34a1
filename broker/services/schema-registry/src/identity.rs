//! Matches a submitted schema to an identical or equivalent stored schema.

use mainstem_core::auth::Principal;
use serde_json::Value;

use crate::model::split_context;
use crate::parse::fingerprint;
use crate::state::State;
use crate::{Definition, Error, Format, Guid, Schema, SchemaId};

/// Number of a subject's most recent versions that are normalized when searching for an equivalent schema.
const MAX_NORMALIZED_VERSIONS: usize = 20;

/// Derives and looks up the GUIDs of schemas that are submitted under one subject.
#[derive(Clone, Copy)]
pub struct Identifier<'a> {
    pub state: &'a State,
    pub principal: &'a Principal,
    pub subject: &'a str,
}

impl Identifier<'_> {
    /// Returns a definition's GUID. GUIDs are stored, so the derivation must not change.
    pub fn guid(self, definition: &Definition, schema: &Schema, is_normalized: bool) -> Result<Guid, Error> {
        if definition.format != Format::Json {
            return self.derive(definition, schema.text());
        }
        let exact = schema.normalized()?;
        // Earlier releases rounded JSON numbers beyond 64 bits, in GUIDs and normalized text. Reuse such a GUID if it is stored.
        let rounded = serde_json::from_str::<Value>(&exact).map(|value| value.to_string());
        if let Some(rounded) = rounded.ok().filter(|rounded| *rounded != exact) {
            let former = self.derive(definition, &rounded)?;
            if self.stored(former).is_some_and(|stored| {
                (is_normalized && stored.schema == rounded)
                    || self.normalize(stored).is_some_and(|text| text == exact)
            }) {
                return Ok(former);
            }
        }
        self.derive(definition, &exact)
    }

    /// Returns the stored schema with this GUID, from any subject in the same schema context.
    pub fn stored(&self, guid: Guid) -> Option<&Definition> {
        let (_, stored) = self
            .state
            .schema(split_context(self.subject).0, SchemaId::Guid(guid))?;
        stored.definition.as_deref()
    }

    /// Finds a live version that normalizes to `normalized`. An imported version has another registry's normal form.
    pub fn equivalent(self, normalized: &Definition) -> Option<Guid> {
        let live = self
            .state
            .versions(self.subject)
            .rev()
            .filter(|version| !version.deleted);
        let found = live.take(MAX_NORMALIZED_VERSIONS).find(|version| {
            let old = &version.definition;
            let mut references = old.references.clone();
            references.sort();
            references.dedup();
            (old.format, &references, &old.metadata, &old.rule_set)
                == (
                    normalized.format,
                    &normalized.references,
                    &normalized.metadata,
                    &normalized.rule_set,
                )
                && self.normalize(old).is_some_and(|text| text == normalized.schema)
        });
        found.map(|version| version.guid)
    }

    fn normalize(self, definition: &Definition) -> Option<String> {
        let schema = self.state.parse(self.principal, self.subject, definition).ok()?;
        schema.normalized().ok()
    }

    fn derive(self, definition: &Definition, text: &str) -> Result<Guid, Error> {
        // Hash the referenced schemas' GUIDs too: after a permanent delete, a subject and version can hold another schema.
        let targets = definition.references.iter().map(|reference| {
            let target = self.state.resolve(self.subject, reference);
            target.map(|target| target.guid.to_string())
        });
        let targets: Vec<_> = targets.collect::<Result<_, _>>()?;
        let rest = serde_json::json!([
            definition.references,
            targets,
            definition.metadata,
            definition.rule_set
        ])
        .to_string();
        Ok(fingerprint([definition.format.as_str(), text, &rest].into_iter()))
    }
}
