//! One account's registry at one position of its stream.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use mainstem_streams::command::StreamId;

use crate::model::split_context;
use crate::row::{Row, Subject, VersionEntry};
use crate::{Code, Config, Definition, Error, Guid, Mode, SchemaId, Version, VersionId};

const MAX_REGISTRY_BYTES: usize = 128 << 20;
/// Bytes charged for each ID and subject in addition to its content. This bounds their number, and so the cost of copying the
/// state.
const ROW_OVERHEAD_BYTES: usize = 1024;
const VERSION_OVERHEAD_BYTES: usize = 256;

#[derive(Clone, Default)]
pub struct State {
    pub stream: Option<StreamId>,
    pub last_seq: u64,
    pub subjects: BTreeMap<Arc<str>, Arc<Subject>>,
    pub contexts: BTreeMap<String, Context>,
    bytes: usize,
}

/// A schema context, which has its own ID space.
#[derive(Clone, Default)]
pub struct Context {
    pub schemas: BTreeMap<u32, StoredSchema>,
    pub ids: BTreeMap<Guid, u32>,
}

impl Context {
    /// The highest ID that was ever assigned or reserved, or 0.
    pub fn max_id(&self) -> u32 {
        self.schemas.last_key_value().map_or(0, |(last, _)| *last)
    }
}

#[derive(Clone, Default)]
pub struct StoredSchema {
    pub guid: Guid,
    pub definition: Option<Arc<Definition>>,
    /// Sorted names of the subjects that have a version of this schema, including soft-deleted versions.
    pub subjects: Arc<Vec<Arc<str>>>,
}

impl State {
    /// Applies a row. Rows may arrive in any order.
    pub fn apply(&mut self, row: Row) {
        match row {
            Row::Schema {
                context,
                id,
                guid,
                definition,
            } => {
                self.bytes += definition.as_ref().map_or(0, Definition::bytes);
                let stored = self.stored_mut(&context, id);
                stored.guid = guid;
                let old = std::mem::replace(&mut stored.definition, definition.map(Arc::new));
                self.bytes -= old.map_or(0, |old| old.bytes());
                self.contexts.entry(context).or_default().ids.insert(guid, id);
            }
            Row::Subject(name, subject) => {
                let name = Arc::from(name);
                if let Some(old) = self.subjects.remove(&name) {
                    self.update_subject_index(&name, &old, false);
                }
                if subject != Subject::default() {
                    self.update_subject_index(&name, &subject, true);
                    self.subjects.insert(name, Arc::new(subject));
                }
            }
        }
    }

    fn update_subject_index(&mut self, name: &Arc<str>, subject: &Subject, is_added: bool) {
        let bytes = ROW_OVERHEAD_BYTES + VERSION_OVERHEAD_BYTES * subject.versions.len();
        self.bytes = if is_added {
            self.bytes + bytes
        } else {
            self.bytes - bytes
        };
        for entry in &subject.versions {
            let subjects = Arc::make_mut(&mut self.stored_mut(split_context(name).0, entry.id).subjects);
            match subjects.binary_search(name) {
                Err(at) if is_added => subjects.insert(at, Arc::clone(name)),
                Ok(at) if !is_added => drop(subjects.remove(at)),
                _ => {}
            }
        }
    }

    fn stored_mut(&mut self, context: &str, id: u32) -> &mut StoredSchema {
        self.contexts
            .entry(context.to_owned())
            .or_default()
            .schemas
            .entry(id)
            .or_insert_with(|| {
                self.bytes += ROW_OVERHEAD_BYTES;
                StoredSchema::default()
            })
    }

    pub fn check_space(&self) -> Result<(), Error> {
        if self.bytes < MAX_REGISTRY_BYTES {
            return Ok(());
        }
        Err(Code::NotPermitted.with_message(format!(
            "The registry is full ({MAX_REGISTRY_BYTES} bytes): delete subjects permanently"
        )))
    }

    /// Returns a subject, or an empty one if it is unknown.
    pub fn subject(&self, name: &str) -> &Subject {
        static EMPTY: LazyLock<Subject> = LazyLock::new(Subject::default);
        self.subjects.get(name).map_or(&*EMPTY, |subject| subject)
    }

    /// Returns a subject, or fails if it has no versions.
    pub fn existing_subject(&self, name: &str, with_deleted: bool) -> Result<&Subject, Error> {
        let subject = Some(self.subject(name)).filter(|subject| {
            subject
                .versions
                .iter()
                .any(|entry| with_deleted || !entry.deleted)
        });
        subject.ok_or_else(|| Error::no_subject(name))
    }

    pub fn schema(&self, context: &str, id: SchemaId) -> Option<(u32, &StoredSchema)> {
        let context = self.contexts.get(context)?;
        let id = match id {
            SchemaId::Id(id) => id,
            SchemaId::Guid(guid) => *context.ids.get(&guid)?,
        };
        Some((id, context.schemas.get(&id)?))
    }

    /// The highest ID in the context of `subject`.
    pub fn max_id(&self, subject: &str) -> u32 {
        self.contexts
            .get(split_context(subject).0)
            .map_or(0, Context::max_id)
    }

    pub fn expand_version(&self, subject: &str, entry: &VersionEntry) -> Option<Version> {
        let (id, stored) = self.schema(split_context(subject).0, SchemaId::Id(entry.id))?;
        Some(Version {
            subject: subject.to_owned(),
            version: entry.version,
            id,
            guid: stored.guid,
            deleted: entry.deleted,
            definition: stored.definition.clone()?,
        })
    }

    /// Iterates over a subject's versions, oldest first, including soft-deleted ones.
    pub fn versions<'a>(&'a self, subject: &'a str) -> impl DoubleEndedIterator<Item = Version> + 'a {
        self.subject(subject)
            .versions
            .iter()
            .filter_map(move |entry| self.expand_version(subject, entry))
    }

    pub fn version(&self, name: &str, version: VersionId, with_deleted: bool) -> Result<Version, Error> {
        let subject = self.existing_subject(name, with_deleted)?;
        let entry = match version {
            VersionId::Latest => subject
                .live_versions()
                .next_back()
                .or(subject.versions.last())
                .ok_or_else(|| Error::no_subject(name)),
            VersionId::Number(number) => subject
                .get(number)
                .filter(|entry| with_deleted || !entry.deleted)
                .ok_or_else(|| Error::no_version(number)),
        };
        self.expand_version(name, entry?).ok_or_else(Error::no_schema)
    }

    /// Iterates over the subject versions that use a schema.
    pub fn uses<'a>(
        &'a self,
        id: u32,
        stored: &'a StoredSchema,
    ) -> impl Iterator<Item = (&'a str, &'a VersionEntry)> {
        stored.subjects.iter().flat_map(move |name| {
            self.subject(name)
                .versions
                .iter()
                .filter(move |entry| entry.id == id)
                .map(move |entry| (&**name, entry))
        })
    }

    /// Returns the versions that reference `version` of a subject or, if `None`, any of its versions.
    pub fn referrers(&self, subject: &str, version: Option<u32>) -> Vec<(&str, &VersionEntry)> {
        let mut found = Vec::new();
        let simple = split_context(subject).1;
        for (name, context) in &self.contexts {
            for (id, stored) in &context.schemas {
                let refers = stored
                    .definition
                    .iter()
                    .flat_map(|definition| &definition.references)
                    .any(|reference| {
                        version.is_none_or(|version| version as i32 == reference.version)
                            && reference.subject.ends_with(simple)
                            && reference.subject_in(name) == subject
                    });
                if refers {
                    found.extend(self.uses(*id, stored));
                }
            }
        }
        found
    }

    /// The chain of inherited settings: the subject, its context, and the global settings.
    fn settings_chain(&self, subject: &str) -> [&Subject; 3] {
        [subject, split_context(subject).0, ""].map(|name| self.subject(name))
    }

    pub fn config(&self, subject: &str) -> Config {
        let mut config = self
            .settings_chain(subject)
            .iter()
            .fold(Config::default(), |config, level| config.or(&level.config));
        config.compatibility.get_or_insert_default();
        config
    }

    pub fn mode(&self, subject: &str) -> Mode {
        let modes = self
            .settings_chain(subject)
            .into_iter()
            .filter_map(|level| level.mode);
        modes
            .min_by_key(|mode| *mode != Mode::ReadOnlyOverride)
            .unwrap_or_default()
    }

    pub fn check_writable(&self, subject: &str) -> Result<(), Error> {
        match self.mode(subject) {
            Mode::ReadOnly | Mode::ReadOnlyOverride => {
                Err(Code::NotPermitted.with_message(format!("Subject '{subject}' is in read-only mode")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the row for a subject with `change` applied, without modifying the state.
    pub fn updated_row(&self, name: &str, change: impl FnOnce(&mut Subject)) -> Row {
        let mut subject = self.subject(name).clone();
        change(&mut subject);
        Row::Subject(name.to_owned(), subject)
    }
}
