//! Subjects of the schema registry.

use mainstem_core::auth::Role;
use mainstem_declarations::Declaration as _;
use mainstem_declarations::kinds::schema::{JsonText, Schema, SchemaReference};
use mainstem_schema_registry::{
    Compatibility, Deleted, Preview, SubjectSpec, Submission, Version, VersionStatus, View,
};

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::message_ops::schemas::{ALL_CONTEXTS, change_error};
use crate::{Kind, Result};

impl Handler for Schema {
    async fn list(Context { service, actor }: Context<'_>) -> Result<Vec<Existing<Self>>> {
        if !service.store()?.streams.is_enabled(&actor.account().name) {
            return Ok(Vec::new());
        }
        let list = |view: &View| {
            let subjects = view.subjects(ALL_CONTEXTS, Deleted::Exclude);
            Ok(subjects.filter_map(|subject| existing(view, subject)).collect())
        };
        Ok(service.schema_registry(actor)?.read(list).await?)
    }

    async fn get(&self, Context { service, actor }: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(existing(
            &service.schema_registry(actor)?.view().await?,
            &self.name(),
        ))
    }

    async fn assess(
        &mut self,
        Context { service, actor }: Context<'_>,
        current: Option<&Self>,
    ) -> Result<Assessment> {
        let mut assessment = Assessment::default();
        if self.versions().any(|version| version.file.is_some()) {
            return Err(Kind::Invalid.with("file: the broker reads no files; send the text as schema"));
        }
        // The same run may enable streams for the account.
        if current == Some(self) || !service.store()?.streams.is_enabled(&actor.account().name) {
            return Ok(assessment);
        }
        let Preview { statuses, after } = service
            .schema_registry(actor)?
            .preview(spec(self))
            .await
            .map_err(change_error)?;
        if current.is_none()
            && !statuses.contains(&VersionStatus::Unchecked)
            && let Some(created) = existing(&after, &self.name())
        {
            *self = created.declaration;
            return Ok(assessment);
        }
        // New versions keep their declared form, because earlier changes of the run can alter what their references resolve to.
        let mut after = Self {
            subject: self.name(),
            compatibility: self.compatibility,
            ..current.cloned().unwrap_or_default()
        };
        for (version, status) in self.versions().zip(&statuses) {
            if matches!(status, VersionStatus::New | VersionStatus::Unchecked) {
                after.push(version.clone());
            }
        }
        match statuses.last() {
            Some(VersionStatus::Superseded) => {
                assessment
                    .warnings
                    .push("the subject has a version that is newer than the declared one".into());
            }
            Some(VersionStatus::Unchecked) if current.is_some() => {
                assessment
                    .warnings
                    .push("the schema is checked only after its references are registered".into());
            }
            _ => {}
        }
        *self = after;
        Ok(assessment)
    }

    async fn assess_deletion(&self, _: Context<'_>) -> Result<Assessment> {
        Ok(Assessment {
            warnings: vec!["the subject is soft-deleted: its schemas stay readable only by ID".into()],
            ..Assessment::default()
        })
    }

    async fn write(&self, Context { service, actor }: Context<'_>, current: Option<&Self>) -> Result<()> {
        // An assessed declaration starts with the stored versions.
        let mut spec = spec(self);
        let stored = current.map_or(0, |current| current.versions().count());
        spec.versions = spec.versions.into_iter().skip(stored).collect();
        let action = if spec.versions.is_empty() {
            "schema.configure"
        } else {
            "schema.register"
        };
        let work = async {
            let registry = service.schema_registry(actor)?;
            if registry
                .declare(spec, actor.expected_version())
                .await
                .map_err(change_error)?
            {
                return Ok(());
            }
            Err(Kind::Modified.with(format!("schema {:?} was changed since it was read", self.subject)))
        };
        actor
            .change(Role::Administrator, action, &self.subject, work)
            .await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service
            .delete_schema(actor, &self.subject, None, false)
            .await
            .map(drop)
    }
}

fn spec(schema: &Schema) -> SubjectSpec {
    let versions = schema.versions().map(|version| Submission {
        version: version.version,
        ..version.definition().into()
    });
    SubjectSpec {
        subject: schema.name(),
        compatibility: schema.compatibility,
        versions: versions.collect(),
    }
}

fn existing(view: &View, subject: &str) -> Option<Existing<Schema>> {
    let mut schema = Schema {
        subject: subject.to_owned(),
        compatibility: view.config(subject, false).unwrap_or_default().compatibility,
        ..Schema::default()
    };
    for version in view.versions(subject, Deleted::Exclude).ok()? {
        schema.push(describe(&version));
    }
    schema.version.take_if(|number| *number == 1);
    let effective = view.config(subject, true).ok()?;
    let inherits_level = schema.compatibility.is_none()
        && effective.compatibility.unwrap_or_default() != Compatibility::default();
    let mut found = Existing::new(schema, view.digest(subject), view.incarnation(subject));
    for (is_set, setting) in [
        (inherits_level, "the compatibility level that it inherits"),
        (effective.policy.is_some(), "compatibilityPolicy"),
        (effective.group.is_some(), "compatibilityGroup"),
        (effective.normalize == Some(true), "normalize"),
        (view.mode(subject, false).is_ok(), "its mode"),
    ] {
        if is_set {
            found.omissions.push(setting.into());
        }
    }
    Some(found)
}

fn describe(
    Version {
        version, definition, ..
    }: &Version,
) -> Schema {
    let references = definition.references.iter().map(|reference| SchemaReference {
        name: reference.name.clone(),
        subject: reference.subject.clone(),
        version: Some(reference.version),
    });
    let [metadata, rule_set] = [&definition.metadata, &definition.rule_set]
        .map(|text| mainstem_text::json::from_slice(text.as_ref()?.as_bytes()).ok());
    Schema {
        format: definition.format,
        schema: Some(JsonText(definition.schema.clone())),
        references: references.collect(),
        metadata,
        rule_set,
        version: Some(*version),
        ..Schema::default()
    }
}
