//! Handlers for the `/schemas` routes.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use mainstem_schema_registry::{Guid, SchemaId, Version, View, compute};
use serde::Deserialize;
use serde_json::json;

use crate::registry::call::RegistryRequest;
use crate::registry::render::{Failure, Reply, render_array, reply};

fn schema_id_in_path(call: &RegistryRequest) -> Result<SchemaId, Failure> {
    let id = match call.path("guid") {
        "" => call.path("id").parse().map(|id: i32| SchemaId::Id(id as u32)),
        guid => Guid::from_str_radix(&guid.replace('-', ""), 16).map(SchemaId::Guid),
    };
    id.map_err(|_| StatusCode::NOT_FOUND.into())
}

async fn render_by_id(
    call: RegistryRequest,
    render: fn(&RegistryRequest, &View, &Version) -> Reply,
) -> Reply {
    let (view, version) = call
        .scope
        .by_id(
            schema_id_in_path(&call)?,
            call.query("subject").unwrap_or_default(),
        )
        .await?;
    compute(move || render(&call, &view, &version)).await?
}

fn versions_using_schema<'a>(
    call: &RegistryRequest,
    view: &'a View,
) -> Result<impl Iterator<Item = Version> + use<'a>, Failure> {
    let id = schema_id_in_path(call)?;
    let deleted = call.deleted_filter();
    let found = view.find(id, call.query("subject").unwrap_or_default())?;
    Ok(view
        .versions_with_schema(id, &found.subject)
        .filter(move |version| deleted.admits(version.deleted)))
}

pub async fn list(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        let deleted = call.deleted_filter();
        let is_latest_only = call.flag("latestOnly");
        let versions = view
            .subjects(call.query("subjectPrefix").unwrap_or_default(), deleted)
            .flat_map(|subject| {
                let versions = view.versions(subject, deleted).unwrap_or_default();
                let skipped = if is_latest_only {
                    versions.len().saturating_sub(1)
                } else {
                    0
                };
                versions.into_iter().skip(skipped)
            });
        render_array(
            call.paginate(versions)?
                .map(|version| call.render_version(view, &version)),
        )
    })
    .await
}

pub async fn schema(call: RegistryRequest) -> Reply {
    render_by_id(call, |call, view, version| {
        let mut body = call.schema_json(view, version)?;
        body["maxId"] = json!(call.flag("fetchMaxId").then(|| view.max_id(version)));
        reply(body)
    })
    .await
}

pub async fn reserve_ids(call: RegistryRequest) -> Reply {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        max_id: u32,
    }
    let Body { max_id } = call.body()?;
    let subject = call.query("subject").unwrap_or_default();
    reply(json!({"maxId": call.scope.reserve_ids(subject, max_id).await?}))
}

pub async fn schema_text(call: RegistryRequest) -> Reply {
    render_by_id(call, RegistryRequest::schema_text).await
}

pub async fn subjects(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        call.render_page(BTreeSet::from_iter(
            versions_using_schema(call, view)?.map(|version| version.subject),
        ))
    })
    .await
}

pub async fn versions(call: RegistryRequest) -> Reply {
    call.read(|call, view| {
        call.render_page(
            versions_using_schema(call, view)?
                .map(|found| json!({"subject": found.subject, "version": found.version})),
        )
    })
    .await
}
