//! Looking up, checking and registering a submitted schema. Runs on the compute threads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::auth::Principal;
use mainstem_schema::MAX_SCHEMA_BYTES;
use serde_json::Value;

use crate::access::Right;
use crate::identity::Identifier;
use crate::model::{MAX_NUMBER, split_context};
use crate::parse::{MAX_REFERENCES, too_many_references};
use crate::row::{RESERVED, Row, VersionEntry};
use crate::state::State;
use crate::store::Plan;
use crate::{Code, Definition, Error, Guid, Mode, Schema, SchemaId, Version, VersionId};

const MAX_VERSIONS: usize = 10_000;
/// Size limit for the references, metadata and rules of one schema.
const MAX_EXTRA_BYTES: usize = MAX_SCHEMA_BYTES / 4;
/// Time limit for a whole compatibility check. Each comparison is bounded, but a transitive check makes many.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A schema as a client sends it.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    pub definition: Definition,
    pub normalize: bool,
    /// An explicit ID, which makes this an import. It needs [`Mode::Import`] or `is_forced`.
    pub id: Option<u32>,
    /// An explicit version. Outside [`Mode::Import`], it must be the next one.
    pub version: Option<u32>,
    /// Import in [`Mode::ReadWrite`] too, so that an interrupted migration leaves no mode to restore.
    pub is_forced: bool,
    /// Import the version as soft-deleted.
    pub is_deleted: bool,
}

impl From<Definition> for Submission {
    fn from(definition: Definition) -> Self {
        Self {
            definition,
            ..Self::default()
        }
    }
}

/// A submission in the form in which it would be stored.
pub struct Candidate<'a> {
    state: &'a State,
    principal: &'a Principal,
    subject: &'a str,
    definition: Definition,
    pub schema: Arc<Schema>,
    guid: Guid,
    /// The GUID as submitted, before normalization and inheritance of metadata and rules.
    submitted_guid: Guid,
    /// The GUID of a version that is the same once it is normalized.
    equivalent_guid: Option<Guid>,
    /// Whether the registry already holds this schema, which exempts it from the rules for new ones.
    is_stored: bool,
}

impl<'a> Candidate<'a> {
    pub fn new(
        state: &'a State,
        principal: &'a Principal,
        subject: &'a str,
        submission: &Submission,
    ) -> Result<Self, Error> {
        let mut definition = submission.definition.clone();
        let latest = state
            .version(subject, VersionId::Latest, false)
            .ok()
            .filter(|_| submission.id.is_none());
        if definition.schema.trim().is_empty() {
            // A request with only metadata or rules applies them to the latest schema.
            let latest = latest
                .as_ref()
                .filter(|_| definition.metadata.is_some() || definition.rule_set.is_some());
            let latest = Definition::clone(
                &latest
                    .ok_or_else(|| Code::InvalidSchema.with_message("Empty schema"))?
                    .definition,
            );
            definition = Definition {
                metadata: definition.metadata,
                rule_set: definition.rule_set,
                ..latest
            };
        }
        if definition.references.len() > MAX_REFERENCES {
            return Err(too_many_references());
        }
        if definition.bytes() - definition.schema.len() > MAX_EXTRA_BYTES {
            return Err(Code::TooLarge.with_message(format!(
                "References, metadata and rules exceed {MAX_EXTRA_BYTES} bytes"
            )));
        }
        for reference in &mut definition.references {
            Right::Read.check(principal, &reference.subject)?;
            reference.version = state.resolve(subject, reference)?.version as i32;
        }
        let mut schema = state.parse(principal, subject, &definition)?;
        let identifier = Identifier {
            state,
            principal,
            subject,
        };
        let submitted_guid = identifier.guid(&definition, &schema, false)?;
        // The setting does not apply to an import, whose ID stands for its text as it is.
        let normalizes = submission.normalize
            || (submission.id.is_none() && state.config(subject).normalize == Some(true));
        if normalizes {
            definition.schema = schema.normalized()?;
            definition.references.sort();
            definition.references.dedup();
            schema = state.parse(principal, subject, &definition)?;
        }
        definition.schema = schema.text().to_owned();
        if let Some(latest) = latest {
            definition.metadata = definition.metadata.or_else(|| latest.definition.metadata.clone());
            definition.rule_set = definition.rule_set.or_else(|| latest.definition.rule_set.clone());
        }
        definition.checks_formats = schema.has_formats();
        let guid = identifier.guid(&definition, &schema, normalizes)?;
        let is_stored = [guid, submitted_guid]
            .into_iter()
            .any(|guid| identifier.stored(guid).is_some())
            || state.versions(subject).any(|old| {
                old.definition.schema == definition.schema
                    && old.definition.references == definition.references
            });
        Ok(Self {
            state,
            principal,
            subject,
            guid,
            submitted_guid,
            equivalent_guid: (normalizes && !is_stored)
                .then(|| identifier.equivalent(&definition))
                .flatten(),
            is_stored,
            definition,
            schema,
        })
    }

    /// The subject's versions with this schema, best match first.
    pub fn matches(&self, with_deleted: bool) -> impl Iterator<Item = Version> {
        [self.guid, self.submitted_guid]
            .into_iter()
            .chain(self.equivalent_guid)
            .flat_map(move |guid| {
                self.state
                    .versions(self.subject)
                    .rev()
                    .filter(move |version| version.guid == guid && (with_deleted || !version.deleted))
            })
    }

    /// Returns the reasons why the schema violates the subject's compatibility level. Checks against version `only`, or else the
    /// versions that the level requires.
    pub fn conflicts(&self, only: Option<u32>) -> Result<Vec<String>, Error> {
        if !self.is_stored && self.equivalent_guid.is_none() {
            self.schema.check_new()?;
        }
        let config = self.state.config(self.subject);
        let started = Instant::now();
        let level = config.compatibility.unwrap_or_default();
        let policy = config.policy.unwrap_or_default();
        let group = |definition: &Definition| {
            let (key, metadata) = config.group.as_ref().zip(definition.metadata.as_ref())?;
            serde_json::from_str::<Value>(metadata).ok()?["properties"]
                .get(key)
                .cloned()
        };
        let own_group = group(&self.definition);
        let previous = self.state.versions(self.subject).rev().filter(|old| {
            !old.deleted && only.is_none_or(|only| only == old.version) && group(&old.definition) == own_group
        });
        let mut conflicts = Vec::new();
        for Version {
            version, definition, ..
        } in previous.take(level.versions_to_check())
        {
            if started.elapsed() > CHECK_TIMEOUT {
                return Err(Code::Timeout.with_message(
                    "The compatibility check timed out: the subject has too many large versions",
                ));
            }
            let old = self.state.parse(self.principal, self.subject, &definition)?;
            if level.is_backward()
                && let Some(reason) = self.schema.incompatibility(&old, policy)?
            {
                conflicts.push(format!(
                    "The new schema cannot read data of version {version}: {reason}"
                ));
            }
            if level.is_forward()
                && let Some(reason) = old.incompatibility(&self.schema, policy)?
            {
                conflicts.push(format!(
                    "Version {version} cannot read data of the new schema: {reason}"
                ));
            }
            if !conflicts.is_empty() {
                break;
            }
        }
        Ok(conflicts)
    }

    pub fn register(self, submission: &Submission) -> Plan<Version> {
        let Submission { id, version, .. } = *submission;
        let is_import = id.is_some();
        let deleted = is_import && submission.is_deleted;
        let is_same = |old: &Version| {
            id.is_none_or(|id| id == old.id) && version.is_none_or(|version| version == old.version)
        };
        if let Some(existing) = self.matches(deleted).find(is_same) {
            return Ok((Vec::new(), existing));
        }
        self.check_registrable(is_import, submission.is_forced)?;
        if !is_import {
            self.check_compatible()?;
        }
        let version = self.assign_version(version, id)?;
        let id = self.assign_id(id)?;
        Ok(self.add(version, id, is_import, deleted))
    }

    /// Adds a declared version. A restore fills a subject that had no live versions: it revives soft-deleted ones, may skip
    /// numbers, and takes numbered versions as history, which may predate the compatibility level.
    pub fn declare(self, mut number: Option<u32>, is_restore: bool) -> Plan<Version> {
        self.check_registrable(false, false)?;
        if !is_restore || number.is_none() {
            self.check_compatible()?;
        } else if !self.is_stored {
            self.schema.check_new()?;
        }
        let latest = self
            .state
            .subject(self.subject)
            .live_versions()
            .next_back()
            .map_or(0, |entry| entry.version);
        if let Some(number) = number
            && number <= latest
        {
            return Err(Code::IdMismatch.with_message(format!(
                "Version {number} cannot change: omit the version to add this schema as a new one"
            )));
        }
        if is_restore && number.is_none() {
            number = self
                .matches(true)
                .map(|old| old.version)
                .find(|old| *old > latest);
        }
        let id = self.assign_id(None)?;
        let version = self.assign_version(number, is_restore.then_some(id))?;
        Ok(self.add(version, id, false, false))
    }

    fn add(self, version: u32, id: u32, is_import: bool, deleted: bool) -> (Vec<Row>, Version) {
        let Self {
            state, subject, guid, ..
        } = self;
        let (context, name) = split_context(subject);
        let prefixes = self
            .schema
            .names()
            .iter()
            .filter_map(|record| name.strip_suffix(record));
        let record_at = prefixes.map(|prefix| prefix.len() as u16).min();
        let stored = state
            .schema(context, SchemaId::Id(id))
            .and_then(|(_, stored)| stored.definition.clone());
        let mut rows = Vec::new();
        let definition = stored.unwrap_or_else(|| {
            rows.push(Row::Schema {
                context: context.to_owned(),
                id,
                guid,
                definition: Some(self.definition.clone()),
            });
            Arc::new(self.definition)
        });
        rows.push(state.updated_row(subject, |changed| {
            // The new version supersedes soft-deleted ones of the same schema, except in a copy of another registry.
            changed.versions.retain(|old| {
                old.version != version
                    && !(old.deleted
                        && !is_import
                        && old.id == id
                        && state.referrers(subject, Some(old.version)).is_empty())
            });
            changed.versions.push(VersionEntry {
                version,
                id,
                deleted,
                record_at,
            });
            changed.versions.sort_by_key(|entry| entry.version);
        }));
        (
            rows,
            Version {
                subject: subject.to_owned(),
                version,
                id,
                guid,
                deleted,
                definition,
            },
        )
    }

    fn check_registrable(&self, is_import: bool, is_forced: bool) -> Result<(), Error> {
        let Self { state, subject, .. } = *self;
        if split_context(subject).1.is_empty() {
            return Err(Code::InvalidSubject.with_message("The subject is empty"));
        }
        state.check_writable(subject)?;
        state.check_space()?;
        if is_import != (state.mode(subject) == Mode::Import) && !(is_import && is_forced) {
            let needed = if is_import { "import" } else { "read-write" };
            return Err(
                Code::NotPermitted.with_message(format!("Subject '{subject}' is not in {needed} mode"))
            );
        }
        if is_import {
            return Ok(());
        }
        for reference in &self.definition.references {
            if state.resolve(subject, reference)?.deleted {
                return Err(Code::InvalidSchema.with_message(format!(
                    "Invalid reference: that version of '{}' is deleted",
                    reference.subject
                )));
            }
        }
        Ok(())
    }

    fn check_compatible(&self) -> Result<(), Error> {
        let subject = self.subject;
        match &*self.conflicts(None)?.join("; ") {
            "" => Ok(()),
            details => Err(Code::Incompatible.with_message(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\": {details}"
            ))),
        }
    }

    fn assign_version(&self, wanted: Option<u32>, imported_id: Option<u32>) -> Result<u32, Error> {
        let subject = self.state.subject(self.subject);
        let next = subject.versions.last().map_or(1, |last| last.version + 1);
        let version = wanted.unwrap_or(next);
        if subject.versions.len() >= MAX_VERSIONS || version > MAX_NUMBER {
            Err(Code::NotPermitted.with_message(format!(
                "A subject may have {MAX_VERSIONS} versions, numbered up to {MAX_NUMBER}"
            )))
        } else if imported_id.is_none() && version != next {
            Err(Code::InvalidSchema.with_message(format!("The next version is {next}, not {version}")))
        } else if subject
            .get(version)
            .is_some_and(|old| Some(old.id) != imported_id)
        {
            Err(Code::IdMismatch.with_message(format!("Version {version} already exists with another ID")))
        } else {
            Ok(version)
        }
    }

    fn assign_id(&self, imported: Option<u32>) -> Result<u32, Error> {
        let Some(context) = self.state.contexts.get(split_context(self.subject).0) else {
            return Ok(imported.unwrap_or(1));
        };
        let next = context.max_id() + 1;
        let id = imported.or(context.ids.get(&self.guid).copied()).unwrap_or(next);
        if id > MAX_NUMBER {
            Err(Code::NotPermitted.with_message("No schema IDs are left in this context"))
        } else if context
            .schemas
            .get(&id)
            .is_some_and(|stored| ![self.guid, RESERVED].contains(&stored.guid))
        {
            Err(Code::NotPermitted.with_message(format!("ID {id} was already assigned to another schema")))
        } else {
            Ok(id)
        }
    }
}
