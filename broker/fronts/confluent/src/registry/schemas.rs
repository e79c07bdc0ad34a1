//! Handlers for the `/schemas` routes.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use mainstem_schema_registry::{Guid, SchemaId, Version, View, compute};
use serde_json::json;

use crate::registry::call::Call;
use crate::registry::render::{Failure, Reply, array, reply};

fn id(call: &Call) -> Result<SchemaId, Failure> {
    let id = match call.path("guid") {
        "" => call.path("id").parse().map(|id: i32| SchemaId::Id(id as u32)),
        guid => Guid::from_str_radix(&guid.replace('-', ""), 16).map(SchemaId::Guid),
    };
    id.map_err(|_| StatusCode::NOT_FOUND.into())
}

async fn by_id(call: Call, render: fn(&Call, &View, &Version) -> Reply) -> Reply {
    let (view, version) = call
        .scope
        .by_id(id(&call)?, call.query("subject").unwrap_or_default())
        .await?;
    compute(move || render(&call, &view, &version)).await?
}

fn uses<'a>(call: &Call, view: &'a View) -> Result<impl Iterator<Item = Version> + use<'a>, Failure> {
    let (id, deleted) = (id(call)?, call.deleted());
    let found = view.find(id, call.query("subject").unwrap_or_default())?;
    Ok(view
        .uses(id, &found.subject)
        .filter(move |version| deleted.admits(version.deleted)))
}

pub async fn list(call: Call) -> Reply {
    call.read(|call, view| {
        let (deleted, is_latest_only) = (call.deleted(), call.flag("latestOnly"));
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
        array(call.page(versions)?.map(|version| call.version(view, &version)))
    })
    .await
}

pub async fn schema(call: Call) -> Reply {
    by_id(call, |call, view, version| reply(call.schema(view, version)?)).await
}

pub async fn text(call: Call) -> Reply {
    by_id(call, Call::text).await
}

pub async fn subjects(call: Call) -> Reply {
    call.read(|call, view| {
        call.list(BTreeSet::from_iter(
            uses(call, view)?.map(|version| version.subject),
        ))
    })
    .await
}

pub async fn versions(call: Call) -> Reply {
    call.read(|call, view| {
        call.list(uses(call, view)?.map(|found| json!({"subject": found.subject, "version": found.version})))
    })
    .await
}
