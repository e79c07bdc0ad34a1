//! Lists the schema registry subjects that the actor may read.

use mainstem_core::auth::Actor;
use mainstem_schema_registry::{self as registry, Deleted, Version, VersionId, View};

use super::model::{SchemaQuery, SchemaSubject, SchemaVersion};
use crate::model::{ListQuery, Page};
use crate::{Error, Kind, Result, Service};

/// The prefix that selects the subjects of every context.
const ALL_CONTEXTS: &str = ":*:";

impl Service {
    pub(super) fn schema_registry(&self, actor: &Actor) -> Result<registry::Scope> {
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
}

fn summarize(view: &View, version: &Version) -> Result<SchemaSubject, registry::Error> {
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
