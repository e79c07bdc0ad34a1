//! Handlers for the `/subjects` and `/compatibility` routes.

use mainstem_schema_registry::{Code, Error, Version, View, compute};
use serde_json::json;

use crate::registry::call::RegistryRequest;
use crate::registry::render::{Reply, parse_object, reply};

fn version_in_path(call: &RegistryRequest, view: &View, with_deleted: bool) -> Result<Version, Error> {
    view.version(call.subject(), call.path("version").parse()?, with_deleted)
}

pub async fn list(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        call.render_page(view.subjects(
            call.query("subjectPrefix").unwrap_or(":*:"),
            call.deleted_filter(),
        ))
    })
    .await
}

pub async fn versions(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        call.render_page(
            view.versions(call.subject(), call.deleted_filter())?
                .iter()
                .map(|found| found.version),
        )
    })
    .await
}

pub async fn version(call: RegistryRequest) -> Reply {
    call.read(|call, view| call.render_version(view, &version_in_path(call, view, call.flag("deleted"))?))
        .await
}

pub async fn schema_text(call: RegistryRequest) -> Reply {
    call.read(|call, view| call.schema_text(view, &version_in_path(call, view, call.flag("deleted"))?))
        .await
}

pub async fn referenced_by(call: RegistryRequest) -> Reply {
    call.read(|call, view| call.render_page(view.referenced_by(&version_in_path(call, view, true)?)))
        .await
}

pub async fn lookup(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        call.render_version(
            view,
            &view.lookup(call.subject(), &call.submission()?, call.flag("deleted"))?,
        )
    })
    .await
}

pub async fn latest_with_metadata(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        let found = view
            .versions(call.subject(), call.deleted_filter())?
            .into_iter()
            .rfind(|version| {
                let metadata = parse_object(version.definition.metadata.as_ref());
                call.query_values("key")
                    .zip(call.query_values("value"))
                    .all(|(key, value)| metadata["properties"][key] == value)
            });
        call.render_version(
            view,
            &found.ok_or_else(|| Code::SchemaNotFound.with_message("No version has this metadata"))?,
        )
    })
    .await
}

pub async fn check_compatibility(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        let version = Some(call.path("version")).filter(|text| !text.is_empty()).map(str::parse).transpose()?;
        let messages = match view.conflicts(call.subject(), version, &call.submission()?) {
            Err(error) if error.code == Code::InvalidSchema && call.flag("verbose") => vec![error.message],
            conflicts => conflicts?,
        };
        reply(json!({"is_compatible": messages.is_empty(), "messages": call.flag("verbose").then_some(messages)}))
    })
    .await
}

pub async fn register(call: RegistryRequest) -> Reply {
    let version = call.scope.register(call.subject(), call.submission()?).await?;
    // Return the full version: the client executes rules, so it must learn of inherited ones.
    if version.definition.metadata.is_some() || version.definition.rule_set.is_some() {
        let view = call.scope.view().await?;
        return compute(move || call.render_version(&view, &version)).await?;
    }
    call.render_registration(version)
}

pub async fn delete(call: RegistryRequest) -> Reply {
    reply(
        call.scope
            .delete_subject(call.subject(), call.flag("permanent"))
            .await?
            .into(),
    )
}

pub async fn delete_version(call: RegistryRequest) -> Reply {
    let version = call.path("version").parse()?;
    reply(
        call.scope
            .delete_version(call.subject(), version, call.flag("permanent"))
            .await?
            .into(),
    )
}
