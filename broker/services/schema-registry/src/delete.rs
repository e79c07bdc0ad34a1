//! Soft and permanent deletion. The error texts match other registries', because clients compare them.

use crate::access::Right;
use crate::row::{Row, Subject};
use crate::state::State;
use crate::store::Plan;
use crate::{Code, Error, Scope, VersionId};

impl Scope {
    /// Deletes a subject, and returns the deleted versions. A permanent delete must follow a soft one, and also removes the
    /// subject's settings.
    pub async fn delete_subject(&self, subject: &str, permanent: bool) -> Result<Vec<u32>, Error> {
        let subject = Right::Delete.check(&self.principal, subject)?.to_owned();
        let versions = self
            .store
            .update(move |state| delete_subject(state, &subject, permanent))
            .await?;
        self.erase_unused(permanent).await;
        Ok(versions)
    }

    /// Deletes one version, and returns its number.
    pub async fn delete_version(
        &self,
        subject: &str,
        version: VersionId,
        permanent: bool,
    ) -> Result<u32, Error> {
        let subject = Right::Delete.check(&self.principal, subject)?.to_owned();
        let version = self
            .store
            .update(move |state| delete_version(state, &subject, version, permanent))
            .await?;
        self.erase_unused(permanent).await;
        Ok(version)
    }

    /// Deletes an empty context. A context exists only through its subjects, so this just removes its settings.
    pub async fn delete_context(&self, context: &str) -> Result<(), Error> {
        let name = format!(":.{}:", context.trim_matches(':').trim_start_matches('.'));
        let name = Right::Configure.check(&self.principal, &name)?.to_owned();
        let plan = move |state: &State| {
            if name.is_empty()
                || state
                    .subjects
                    .iter()
                    .any(|(other, subject)| other.starts_with(&name) && !subject.versions.is_empty())
            {
                return Err(
                    Code::ContextNotEmpty.with_message("The context has subjects, or is the default context")
                );
            }
            Ok((vec![Row::Subject(name.clone(), Subject::default())], ()))
        };
        self.store.update(plan).await
    }

    /// Erases the definitions that no version uses. They are already invisible, so after a failure the next permanent delete
    /// retries.
    async fn erase_unused(&self, permanent: bool) {
        let plan = |state: &State| {
            let rows = state.contexts.iter().flat_map(|(name, context)| {
                let unused = context
                    .schemas
                    .iter()
                    .filter(|(_, stored)| stored.subjects.is_empty() && stored.definition.is_some());
                unused.map(|(id, stored)| Row::Schema {
                    context: name.clone(),
                    id: *id,
                    guid: stored.guid,
                    definition: None,
                })
            });
            Ok((rows.collect(), ()))
        };
        if permanent {
            let _ = self.store.update(plan).await;
        }
    }
}

fn delete_subject(state: &State, name: &str, permanent: bool) -> Plan<Vec<u32>> {
    let subject = state.existing_subject(name, true)?;
    state.check_writable(name)?;
    match (permanent, subject.live_versions().next()) {
        (true, Some(_)) => Err(Code::SubjectNotSoftDeleted.with_message(format!(
            "Subject '{name}' was not deleted first before being permanently deleted"
        ))),
        (false, None) => Err(Code::SubjectSoftDeleted.with_message(format!(
            "Subject '{name}' was soft deleted.Set permanent=true to delete permanently"
        ))),
        _ => check_unreferenced(state, name, None, permanent),
    }?;
    let row = state.updated_row(name, |subject| {
        if permanent {
            *subject = Subject::default();
        } else {
            subject.versions.iter_mut().for_each(|entry| entry.deleted = true)
        }
    });
    let affected = subject.versions.iter().filter(|entry| entry.deleted == permanent);
    Ok((vec![row], affected.map(|entry| entry.version).collect()))
}

fn delete_version(state: &State, name: &str, version: VersionId, permanent: bool) -> Plan<u32> {
    let found = state.version(name, version, true)?;
    let version = found.version;
    let label = format!("Subject '{name}' Version {}", found.version);
    state.check_writable(name)?;
    match (permanent, found.deleted) {
        (true, false) => Err(Code::VersionNotSoftDeleted.with_message(format!(
            "{label} was not deleted first before being permanently deleted"
        ))),
        (false, true) => Err(Code::VersionSoftDeleted.with_message(format!(
            "{label} was soft deleted. Set permanent=true to delete permanently"
        ))),
        _ => check_unreferenced(state, name, Some(version), permanent),
    }?;
    let row = state.updated_row(name, |subject| {
        subject
            .versions
            .iter_mut()
            .for_each(|entry| entry.deleted |= entry.version == version);
        subject
            .versions
            .retain(|entry| !permanent || entry.version != version);
        if subject.versions.is_empty() {
            *subject = Subject::default();
        }
    });
    Ok((vec![row], version))
}

/// Fails if another schema references the subject or version. A soft-deleted schema can still be read by ID, so its references
/// prevent a permanent delete.
fn check_unreferenced(state: &State, name: &str, version: Option<u32>, permanent: bool) -> Result<(), Error> {
    let mut referrers = state.referrers(name, version).into_iter();
    if !referrers.any(|(other, entry)| (permanent || !entry.deleted) && (version.is_some() || other != name))
    {
        return Ok(());
    }
    let version = version
        .map(|version| format!(",version={version}"))
        .unwrap_or_default();
    Err(Code::Referenced.with_message(format!(
        "One or more references exist to the schema {{magic=1,keytype=SCHEMA,subject={name}{version}}}."
    )))
}
