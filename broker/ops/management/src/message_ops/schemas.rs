//! Reads and changes the schema registry, under the actor's permissions.

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_schema_registry::{
    self as registry, Code, Definition, Deleted, Submission, Version, VersionId, View,
};

use super::model::{
    DeletedSchemas, NewSchema, RegisteredSchema, SchemaCheck, SchemaCompatibility, SchemaQuery,
    SchemaSubject, SchemaVersion,
};
use crate::model::{ListQuery, Page, U64};
use crate::{Error, Kind, Result, Service, version};

/// The prefix that selects the subjects of every context.
pub(crate) const ALL_CONTEXTS: &str = ":*:";

impl Service {
    pub(crate) fn schema_registry(&self, actor: &Actor) -> Result<registry::Scope> {
        Ok(self.store()?.topics.schema_registry().scope(actor.principal()))
    }

    /// Lists each subject with its latest version.
    pub async fn schemas(&self, actor: &Actor, query: ListQuery) -> Result<Page<SchemaSubject>> {
        query.sort_key(&["name"])?;
        let list = move |view: &View| -> Result<Page<SchemaSubject>, registry::Error> {
            let matcher = query.matcher();
            let mut names: Vec<_> = view
                .subjects(ALL_CONTEXTS, Deleted::Exclude)
                .filter(|name| matcher.matches(name))
                .collect();
            names.sort_unstable_by(|one, other| query.apply_direction(one.cmp(other)));
            let total = names.len();
            let items = query
                .take_page(names)
                .into_iter()
                .map(|name| summarize(view, &view.version(name, VersionId::Latest, false)?));
            Ok(Page {
                items: items.collect::<Result<_, _>>()?,
                total,
                missing: Vec::new(),
            })
        };
        Ok(self.schema_registry(actor)?.read(list).await?)
    }

    pub async fn schema_version(&self, actor: &Actor, query: &SchemaQuery) -> Result<SchemaVersion> {
        let view = self.schema_registry(actor)?.view().await?;
        let version = view.version(
            &query.subject,
            query.version.map_or(VersionId::Latest, VersionId::Number),
            false,
        )?;
        Ok(SchemaVersion {
            subject: summarize(&view, &version)?,
            schema: version.definition.schema.clone(),
            references: version.definition.references.clone(),
        })
    }

    /// Adds a version, and creates the subject if it is new. If a version already has this schema, returns that one.
    pub async fn register_schema(&self, actor: &Actor, new: &NewSchema) -> Result<RegisteredSchema> {
        let work = async {
            let scope = self.schema_registry(actor)?;
            let Version {
                subject, version, id, ..
            } = scope
                .register(&new.subject, submission(new))
                .await
                .map_err(change_error)?;
            Ok(RegisteredSchema { subject, version, id })
        };
        actor
            .change(Role::Administrator, "schema.register", &new.subject, work)
            .await
    }

    /// Checks a schema against the subject's compatibility level, and changes nothing. An invalid schema is an error.
    pub async fn check_schema(&self, actor: &Actor, new: &NewSchema) -> Result<SchemaCheck> {
        let subject = new.subject.clone();
        let submission = submission(new);
        let check = move |view: &View| {
            let existing = view.lookup(&subject, &submission, false).ok();
            let reasons = match existing {
                Some(_) => Vec::new(),
                None => view.conflicts(&subject, None, &submission)?,
            };
            Ok(SchemaCheck {
                compatible: reasons.is_empty(),
                compatibility: view.config(&subject, true)?.compatibility.unwrap_or_default(),
                reasons,
                existing_version: existing.map(|found| found.version),
            })
        };
        Ok(self.schema_registry(actor)?.read(check).await?)
    }

    pub async fn set_schema_compatibility(&self, actor: &Actor, change: &SchemaCompatibility) -> Result<()> {
        let SchemaCompatibility {
            subject,
            compatibility,
        } = change;
        let work = async {
            let scope = self.schema_registry(actor)?;
            let checker = actor.clone();
            let name = subject.clone();
            let check = move |own| {
                version::check(
                    &checker,
                    "the compatibility level of",
                    &name,
                    version::compatibility(own),
                )
            };
            Ok(scope
                .replace_compatibility(subject, *compatibility, check)
                .await
                .map_err(change_error)??)
        };
        actor
            .change(Role::Administrator, "schema.configure", subject, work)
            .await
    }

    /// Deletes one version, or without `version` the subject. Its schemas can still be read by ID, unless the delete is `permanent`.
    pub async fn delete_schema(
        &self,
        actor: &Actor,
        subject: &str,
        version: Option<u32>,
        permanent: bool,
    ) -> Result<DeletedSchemas> {
        let work = async {
            let scope = self.schema_registry(actor)?;
            let mut deleted = delete(&scope, subject, version, false).await;
            // The registry erases only what was soft-deleted before.
            let is_soft_deleted = deleted.as_ref().err().is_none_or(|error| {
                matches!(error.code, Code::SubjectSoftDeleted | Code::VersionSoftDeleted)
            });
            if permanent && is_soft_deleted {
                deleted = delete(&scope, subject, version, true).await;
            }
            Ok(DeletedSchemas {
                versions: deleted.map_err(change_error)?,
            })
        };
        let action = if permanent {
            "schema.erase"
        } else {
            "schema.delete"
        };
        let target = version.map_or_else(
            || subject.to_owned(),
            |version| format!("{subject} version {version}"),
        );
        actor.change(Role::Administrator, action, &target, work).await
    }
}

async fn delete(
    scope: &registry::Scope,
    subject: &str,
    version: Option<u32>,
    permanent: bool,
) -> Result<Vec<u32>, registry::Error> {
    match version {
        Some(version) => Ok(vec![
            scope
                .delete_version(subject, VersionId::Number(version), permanent)
                .await?,
        ]),
        None => scope.delete_subject(subject, permanent).await,
    }
}

fn submission(new: &NewSchema) -> Submission {
    Definition {
        references: new.references.clone(),
        ..Definition::new(new.format, &new.schema)
    }
    .into()
}

pub(crate) fn change_error(error: registry::Error) -> Error {
    match error.code {
        Code::Incompatible => Kind::Conflict.with(error),
        Code::Referenced => {
            Kind::Conflict.with("another schema refers to this one: delete that schema first")
        }
        Code::Timeout => Kind::Timeout.with(error),
        _ => error.into(),
    }
}

fn summarize(view: &View, version: &Version) -> Result<SchemaSubject, registry::Error> {
    let own = view
        .config(&version.subject, false)
        .ok()
        .and_then(|own| own.compatibility);
    Ok(SchemaSubject {
        subject: version.subject.clone(),
        format: version.definition.format.to_string(),
        version: version.version,
        id: version.id,
        versions: view
            .versions(&version.subject, Deleted::Exclude)?
            .iter()
            .map(|other| other.version)
            .collect(),
        compatibility: view
            .config(&version.subject, true)?
            .compatibility
            .unwrap_or_default(),
        inherits_compatibility: own.is_none(),
        compatibility_version: U64(version::compatibility(own)),
    })
}

impl From<registry::Error> for Error {
    fn from(error: registry::Error) -> Self {
        match error.code.status() {
            403 => Kind::Forbidden.with(format!("permission denied: {error}")),
            404 => Kind::NotFound.with(error),
            500.. => Kind::Unavailable.with(error),
            _ => Kind::Invalid.with(error),
        }
    }
}
