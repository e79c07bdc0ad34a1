//! Gives a subject a compatibility level and a list of versions in one atomic change, for `mainstem apply`.

use std::borrow::Cow;
use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_streams::version::{ABSENT, digest};

use crate::access::Right;
use crate::register::Candidate;
use crate::row::Row;
use crate::state::State;
use crate::store::Plan;
use crate::{Code, Compatibility, Error, Scope, Submission, VersionId, View, compute};

/// What a subject must have. It keeps its other versions.
pub struct SubjectSpec {
    pub subject: String,
    pub compatibility: Option<Compatibility>,
    pub versions: Vec<Submission>,
}

/// How a declared version relates to the registry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VersionStatus {
    Latest,
    Superseded,
    New,
    /// The version is new, but cannot be checked until the schemas that it refers to are registered.
    Unchecked,
}

/// The outcome of a declaration.
pub struct Preview {
    /// The status of each declared version.
    pub statuses: Vec<VersionStatus>,
    /// The registry afterwards, without the unchecked versions.
    pub after: View,
}

impl Scope {
    /// Checks a declaration against this node's copy of the registry, and changes nothing.
    pub async fn preview(&self, spec: SubjectSpec) -> Result<Preview, Error> {
        let mut state = self.store.recent().await?;
        let principal = self.principal.clone();
        compute(move || {
            let (rows, statuses) = spec.plan(&state, &principal, true)?;
            for row in rows {
                Arc::make_mut(&mut state).apply(row);
            }
            Ok(Preview {
                statuses,
                after: View { state, principal },
            })
        })
        .await?
    }

    /// Applies a declaration. Returns `false` instead if the subject's [digest](View::digest) is not the expected one.
    pub async fn declare(&self, spec: SubjectSpec, expected: Option<u64>) -> Result<bool, Error> {
        let principal = self.principal.clone();
        let plan = move |state: &State| {
            let (rows, _) = spec.plan(state, &principal, false)?;
            // A write that is retried may find its own result.
            if !rows.is_empty() && expected.is_some_and(|expected| expected != state.digest(&spec.subject)) {
                return Ok((Vec::new(), false));
            }
            Ok((rows, true))
        };
        self.store.update(plan).await
    }
}

impl View {
    /// A digest of a subject's versions and compatibility level, for detecting a concurrent edit.
    pub fn digest(&self, subject: &str) -> u64 {
        self.state.digest(subject)
    }

    /// Distinguishes a subject from a deleted one of the same name. It is 0 if the subject was created before format 8.
    pub fn incarnation(&self, subject: &str) -> u64 {
        self.state.subject(subject).incarnation.unwrap_or(0)
    }
}

impl State {
    fn digest(&self, name: &str) -> u64 {
        self.existing_subject(name, false).map_or(ABSENT, |subject| {
            let versions = Vec::from_iter(subject.live_versions().map(|entry| [entry.version, entry.id]));
            digest(&[&serde_json::to_vec(&(versions, subject.config.compatibility)).unwrap_or_default()])
        })
    }
}

impl SubjectSpec {
    fn plan(&self, before: &State, principal: &Principal, is_preview: bool) -> Plan<Vec<VersionStatus>> {
        let subject = Right::Read.check(principal, &self.subject)?;
        let mut state = Cow::Borrowed(before);
        if before.subject(subject).config.compatibility != self.compatibility {
            Right::Configure.check(principal, subject)?;
            before.check_writable(subject)?;
            let row = before.updated_row(subject, |changed| {
                changed.config.compatibility = self.compatibility
            });
            state.to_mut().apply(row);
        }
        let is_restore = before.existing_subject(subject, false).is_err()
            && Right::Configure.is_granted(principal, subject);
        let mut rows = Vec::new();
        let mut statuses = Vec::new();
        for submission in &self.versions {
            if let Some(version) = find(&state, principal, subject, submission) {
                let is_latest = state.version(subject, VersionId::Latest, false)?.version == version;
                statuses.push(if is_latest {
                    VersionStatus::Latest
                } else {
                    VersionStatus::Superseded
                });
                continue;
            }
            Right::Register.check(principal, subject)?;
            let mut references = submission.definition.references.iter();
            let awaits_references = references.any(|reference| {
                reference.version == -1
                    || !state
                        .resolve(subject, reference)
                        .is_ok_and(|found| !found.deleted)
            });
            let candidate = Candidate::new(&state, principal, subject, submission);
            match candidate.and_then(|candidate| candidate.declare(submission.version, is_restore)) {
                Ok((added, _)) => {
                    for row in added {
                        if matches!(row, Row::Schema { .. }) {
                            rows.push(row.clone());
                        }
                        state.to_mut().apply(row);
                    }
                    statuses.push(VersionStatus::New);
                }
                Err(error) if is_preview && awaits_references && error.code == Code::InvalidSchema => {
                    statuses.resize(self.versions.len(), VersionStatus::Unchecked);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        // A schema is invisible until its subject lists it, so this last row commits the whole change.
        if state.subject(subject) != before.subject(subject) {
            rows.push(state.updated_row(subject, |_| {}));
        }
        Ok((rows, statuses))
    }
}

/// Returns the number of the live version that has a declared schema.
fn find(state: &State, principal: &Principal, subject: &str, declared: &Submission) -> Option<u32> {
    let mut tried = None;
    for old in state.versions(subject).rev() {
        if old.deleted || declared.version.is_some_and(|version| version != old.version) {
            continue;
        }
        // What the declaration leaves open was settled when the old version was registered.
        let mut definition = declared.definition.clone();
        definition.metadata = definition.metadata.or_else(|| old.definition.metadata.clone());
        definition.rule_set = definition.rule_set.or_else(|| old.definition.rule_set.clone());
        for reference in &mut definition.references {
            if reference.version == -1
                && let Some(pinned) = old
                    .definition
                    .references
                    .iter()
                    .find(|other| other.name == reference.name)
            {
                reference.version = pinned.version;
            }
        }
        if tried.as_ref() == Some(&definition) {
            continue;
        }
        tried = Some(definition.clone());
        if let Ok(candidate) = Candidate::new(state, principal, subject, &definition.into())
            && let Some(found) = candidate
                .matches(false)
                .find(|found| declared.version.is_none_or(|version| version == found.version))
        {
            return Some(found.version);
        }
    }
    None
}
