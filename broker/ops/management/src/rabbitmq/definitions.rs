//! Export and import of virtual hosts, policies, exchanges, queues and bindings.

use std::collections::HashSet;

use bytes::Bytes;
use mainstem_core::auth::Role;
use serde_json::{Value, json};

use super::request::{DEFAULT_VHOST, Fields, Request};
use super::{Reply, bindings, cluster, exchanges, merged, no_content, policies, queues};
use crate::model::{DestinationType, ListQuery};
use crate::{Error, Kind, Result};

/// Kinds of definitions, in import order.
const DEFINITION_KINDS: [&str; 5] = ["vhosts", "policies", "exchanges", "queues", "bindings"];
/// Kinds that are not imported: they belong in the configuration, or have no Mainstem equivalent.
const SKIPPED_KINDS: [&str; 4] = ["users", "permissions", "topic_permissions", "parameters"];
/// An import ends after this many items have failed.
const MAX_FAILURES: usize = 100;

fn is_predeclared(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

pub(super) async fn export(request: Request) -> Reply {
    let mut lists = DEFINITION_KINDS.map(|_| Vec::new());
    for vhost in &request.vhosts()? {
        let [vhost_list, policy_list, exchange_list, queue_list, binding_list] = &mut lists;
        let all_exchanges = request
            .service
            .exchanges(&vhost.actor, &ListQuery::all())
            .await?
            .items;
        let mut all_queues = request
            .service
            .queues(&vhost.actor, &ListQuery::all())
            .await?
            .items;
        let mut all_bindings = bindings::declared_bindings(&request, vhost).await?;
        // Exclusive and `amq.` queues belong to a connection or to the broker, and cannot be declared.
        all_queues.retain(|queue| !queue.exclusive && !queue.name.starts_with("amq."));
        let names: HashSet<_> = all_queues.iter().map(|queue| &queue.name).collect();
        all_bindings.retain(|binding| {
            binding.destination_type == DestinationType::Exchange || names.contains(&binding.destination)
        });

        vhost_list.push(json!({ "name": vhost.name }));
        policy_list.extend(policies::list_in_vhost(&request, vhost)?);
        exchange_list.extend(
            all_exchanges
                .iter()
                .filter(|exchange| !is_predeclared(&exchange.name))
                .map(|exchange| exchanges::render(vhost, exchange)),
        );
        queue_list.extend(all_queues.iter().map(|queue| queues::definition(vhost, queue)));
        binding_list.extend(
            all_bindings
                .iter()
                .map(|binding| bindings::render(vhost, binding)),
        );
    }
    if request.optional_path("vhost").is_some() {
        lists[0].clear();
        for item in lists.iter_mut().flatten().filter_map(|item| item.as_object_mut()) {
            item.remove("vhost");
        }
    }
    let all = DEFINITION_KINDS
        .into_iter()
        .zip(lists)
        .chain(SKIPPED_KINDS.map(|kind| (kind, Vec::new())));
    Ok(request.respond_with(merged(all.collect(), cluster::versions())))
}

/// Imports definitions. As in RabbitMQ, a failed item does not end the import, and an existing queue or exchange is left
/// unchanged.
pub(super) async fn import(request: Request, body: Bytes) -> Reply {
    request.actor.require(Role::Administrator)?;
    let all = Fields::parse(&body)?;
    let mut skipped = Vec::new();
    for kind in SKIPPED_KINDS {
        skipped.extend((!all.objects(kind)?.is_empty()).then_some(kind));
    }
    let lists = DEFINITION_KINDS
        .iter()
        .map(|kind| all.objects(kind))
        .collect::<Result<Vec<_>>>()?;
    let mut differences = Vec::new();
    let mut failures = Vec::new();
    for (kind, items) in DEFINITION_KINDS.into_iter().zip(lists) {
        for (index, item) in items.into_iter().enumerate() {
            match import_one(&request, kind, item).await {
                Ok(None) => {}
                Ok(Some(difference)) => {
                    tracing::warn!(
                        difference = difference.message,
                        "an imported definition differs from the existing one, which is kept"
                    );
                    differences.push(format!("{kind}[{index}]"));
                }
                Err(error) => {
                    failures.push(error.kind.with(format!("{kind}[{index}]: {error}")));
                    // Stop if the cluster is unavailable: each further item would wait for its own timeout.
                    if matches!(error.kind, Kind::Unavailable | Kind::Timeout)
                        || failures.len() == MAX_FAILURES
                    {
                        return Err(combine_failures(&failures, "the import stopped there").into());
                    }
                }
            }
        }
    }
    if !failures.is_empty() {
        return Err(combine_failures(&failures, "the other items were imported").into());
    }
    let mut warnings = Vec::new();
    if !skipped.is_empty() {
        let warning = format!(
            "not imported: {}; `mainstem definitions import` converts users to configuration",
            skipped.join(", ")
        );
        tracing::warn!("definitions {warning}");
        warnings.push(warning);
    }
    if !differences.is_empty() {
        warnings.push(format!(
            "kept with their existing settings: {}",
            differences.join(", ")
        ));
    }
    if warnings.is_empty() {
        return Ok(no_content());
    }
    Ok(request.respond_with(json!({ "warning": warnings.join("; ") })))
}

/// Combines an import's failures into one error. It has the status of the last failure, which may have ended the import.
fn combine_failures(failures: &[Error], conclusion: &str) -> Error {
    let kind = failures
        .last()
        .map(|error| error.kind)
        .filter(|kind| *kind != Kind::NotFound);
    let reasons: Vec<_> = failures.iter().map(|error| error.message.as_str()).collect();
    kind.unwrap_or(Kind::Invalid)
        .with(format!("{}; {conclusion}", reasons.join("; ")))
}

/// Imports one item. Returns the conflict if a queue or exchange already exists with other settings.
async fn import_one(request: &Request, kind: &str, mut item: Fields) -> Result<Option<Error>> {
    // Imported items are durable by default, unlike those declared by a PUT.
    if item.0.get("durable").is_none_or(Value::is_null) {
        item.0.insert("durable".to_owned(), true.into());
    }
    let item = &item;
    let service = &request.service;
    let only = request.optional_path("vhost");
    let actor = request
        .resolve_vhost(only.or(item.text("vhost")?).unwrap_or(DEFAULT_VHOST))?
        .actor;
    let name = item.required(if kind == "bindings" { "source" } else { "name" })?;
    let created = match kind {
        "vhosts" if only.is_none() => cluster::ensure_vhost(request, name).await,
        "policies" => service.set_policy(&actor, policies::parse(name, item)?).await,
        "exchanges" if !is_predeclared(name) => {
            service
                .create_exchange(&actor, &exchanges::parse(name, item)?)
                .await
        }
        "queues" => service.create_queue(&actor, &queues::parse(name, item)?).await,
        "bindings" if !name.is_empty() => {
            let destination_type = serde_json::from_value(json!(item.required("destination_type")?))
                .map_err(|error| Kind::Invalid.with(error))?;
            service
                .create_binding(
                    &actor,
                    &bindings::parse(name, (destination_type, item.required("destination")?), item)?,
                )
                .await
        }
        _ => Ok(()),
    };
    match created {
        Err(error) if matches!(error.kind, Kind::Conflict | Kind::Invalid) => {
            let exists = match kind {
                "queues" => service.queue(&actor, name).await.is_ok(),
                "exchanges" => service.exchange(&actor, name).await.is_ok(),
                _ => false,
            };
            if exists { Ok(Some(error)) } else { Err(error) }
        }
        created => created.map(|()| None),
    }
}
