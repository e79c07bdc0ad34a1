//! Queries on a snapshot. Lists omit what the principal may not read.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_core::auth::Principal;

use crate::access::Right;
use crate::model::{canonical_name, split_context};
use crate::register::Candidate;
use crate::state::State;
use crate::{Code, Config, Error, Mode, Schema, SchemaId, Submission, Version, VersionId};

/// Selects whether a list includes soft-deleted items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    Exclude,
    Include,
    Only,
}

impl Deleted {
    pub fn admits(self, is_deleted: bool) -> bool {
        self == Self::Include || is_deleted == (self == Self::Only)
    }
}

/// A snapshot of the registry, filtered by a principal's permissions. Call methods that parse schemas or scan the registry
/// inside [`Scope::read`](crate::Scope::read).
pub struct View {
    pub(crate) state: Arc<State>,
    pub(crate) principal: Principal,
}

impl View {
    fn check_readable<'a>(&self, subject: &'a str) -> Result<&'a str, Error> {
        Right::Read.check(&self.principal, subject)
    }

    fn may_read(&self, subject: &str) -> bool {
        Right::Read.is_granted(&self.principal, subject)
    }

    /// Lists the subjects that start with `prefix`, within the prefix's context. A prefix that starts with `:*:` matches in all
    /// contexts.
    pub fn subjects<'a>(&'a self, prefix: &'a str, deleted: Deleted) -> impl Iterator<Item = &'a str> {
        let (context, prefix) = split_context(prefix.trim_start_matches(":.:"));
        let selected = self.state.subjects.iter().filter(move |(name, subject)| {
            let (found, simple) = split_context(name);
            let is_match = match prefix.strip_prefix(":*:") {
                Some(prefix) => simple.starts_with(prefix),
                None => found == context && simple.starts_with(prefix),
            };
            is_match
                && !subject.versions.is_empty()
                && deleted.admits(subject.live_versions().next().is_none())
                && self.may_read(name)
        });
        selected.map(|(name, _)| &**name)
    }

    /// The default context, `.`, and those that have subjects.
    pub fn contexts(&self) -> BTreeSet<&str> {
        let names = self
            .subjects(":*:", Deleted::Include)
            .map(|name| split_context(name).0.trim_matches(':'));
        names.filter(|name| !name.is_empty()).chain(["."]).collect()
    }

    pub fn versions(&self, subject: &str, deleted: Deleted) -> Result<Vec<Version>, Error> {
        let subject = self.check_readable(subject)?;
        self.state
            .existing_subject(subject, deleted != Deleted::Exclude)?;
        Ok(self
            .state
            .versions(subject)
            .filter(|version| deleted.admits(version.deleted))
            .collect())
    }

    pub fn version(&self, subject: &str, version: VersionId, with_deleted: bool) -> Result<Version, Error> {
        self.state
            .version(self.check_readable(subject)?, version, with_deleted)
    }

    /// The versions with this schema in the context of `subject`, including soft-deleted ones.
    pub fn versions_with_schema<'a>(
        &'a self,
        id: SchemaId,
        subject: &str,
    ) -> impl Iterator<Item = Version> + use<'a> {
        let found = self.state.schema(split_context(subject).0, id);
        let uses = found
            .into_iter()
            .flat_map(|(id, stored)| self.state.uses(id, stored));
        uses.filter(|(name, _)| self.may_read(name))
            .filter_map(|(name, entry)| self.state.expand_version(name, entry))
    }

    /// Finds a version with this schema in the context of `subject`, and under that subject if it names one.
    pub(crate) fn find_in_context(&self, id: SchemaId, subject: &str) -> Option<Version> {
        self.versions_with_schema(id, subject)
            .find(|version| version.subject == subject || split_context(subject).1.is_empty())
    }

    /// Finds a version with this schema. For an unqualified subject or a GUID, the other contexts are searched too.
    pub fn find(&self, id: SchemaId, subject: &str) -> Result<Version, Error> {
        let searches_all_contexts =
            split_context(subject).0.is_empty() && (!subject.is_empty() || matches!(id, SchemaId::Guid(_)));
        let subject = canonical_name(subject)?;
        let mut contexts = self.state.contexts.keys().filter(|_| searches_all_contexts);
        let named = contexts.find_map(|context| self.find_in_context(id, &format!("{context}{subject}")));
        named
            .or_else(|| self.versions_with_schema(id, subject).next())
            .ok_or_else(|| match self.state.schema(split_context(subject).0, id) {
                Some((id, stored)) if !stored.subjects.is_empty() => {
                    Code::Forbidden.with_message(format!("Not permitted to read schema {id}"))
                }
                _ => Error::no_schema(),
            })
    }

    /// The IDs of the schemas that refer to a version.
    pub fn referenced_by(&self, version: &Version) -> BTreeSet<u32> {
        let referrers = self
            .state
            .referrers(&version.subject, Some(version.version))
            .into_iter();
        referrers
            .filter(|(name, entry)| !entry.deleted && self.may_read(name))
            .map(|(_, entry)| entry.id)
            .collect()
    }

    pub fn parse(&self, version: &Version) -> Result<Arc<Schema>, Error> {
        self.state
            .parse(&self.principal, &version.subject, &version.definition)
    }

    /// Returns an Avro version's text with the types of its references written out.
    pub fn resolved_avro(&self, version: &Version) -> Result<String, Error> {
        self.state.resolved_avro(&self.principal, version)
    }

    /// The highest ID that was ever assigned in a version's context.
    pub fn max_id(&self, version: &Version) -> u32 {
        self.state.max_id(&version.subject)
    }

    pub fn lookup(
        &self,
        subject: &str,
        submission: &Submission,
        with_deleted: bool,
    ) -> Result<Version, Error> {
        let subject = self.check_readable(subject)?;
        self.state.existing_subject(subject, with_deleted)?;
        let candidate = Candidate::new(&self.state, &self.principal, subject, submission)?;
        candidate
            .matches(with_deleted)
            .next()
            .ok_or_else(Error::no_schema)
    }

    /// Returns the reasons why a schema is incompatible with one version, or with those that registration would check.
    pub fn conflicts(
        &self,
        subject: &str,
        version: Option<VersionId>,
        submission: &Submission,
    ) -> Result<Vec<String>, Error> {
        let subject = self.check_readable(subject)?;
        let found = version.and_then(|version| self.state.version(subject, version, false).ok());
        if let (Some(VersionId::Number(number)), None) = (version, &found) {
            return Err(Error::no_version(number));
        }
        Candidate::new(&self.state, &self.principal, subject, submission)?
            .conflicts(found.map(|found| found.version))
    }

    /// Returns a subject's configuration, with inherited fields if `inherits` is set. The empty subject has the global settings.
    pub fn config(&self, subject: &str, inherits: bool) -> Result<Config, Error> {
        let subject = self.check_readable(subject)?;
        match &self.state.subject(subject).config {
            _ if inherits || subject.is_empty() => Ok(self.state.config(subject)),
            own if *own != Config::default() => Ok(own.clone()),
            _ => Err(Code::NoSubjectConfig.with_message(format!(
                "Subject '{subject}' does not have subject-level compatibility configured"
            ))),
        }
    }

    pub fn mode(&self, subject: &str, inherits: bool) -> Result<Mode, Error> {
        let subject = self.check_readable(subject)?;
        if inherits || subject.is_empty() || self.state.subject(subject).mode.is_some() {
            return Ok(self.state.mode(subject));
        }
        Err(Code::NoSubjectMode.with_message(format!(
            "Subject '{subject}' does not have subject-level mode configured"
        )))
    }
}
