//! Export and import of virtual hosts, policies, exchanges, queues, bindings and users.

use std::collections::{BTreeSet, HashSet};

use axum::response::IntoResponse;
use bytes::Bytes;
use mainstem_core::auth::Role;
use mainstem_identity::Applied;
use serde_json::{Value, json};

use super::request::{DEFAULT_VHOST, Fields, Request};
use super::{
    Failure, Reply, bindings, cluster, exchanges, merged, no_content, policies, queues, user_definitions,
    vhosts, with_missing_nodes,
};
use crate::model::{DestinationType, ListQuery};
use crate::{DataLossGuard, Error, Kind, Result};

/// Kinds of definitions, in import order.
const DEFINITION_KINDS: [&str; 5] = ["vhosts", "policies", "exchanges", "queues", "bindings"];
/// The key of runtime parameters in a definitions file. Mainstem supports only those that limit virtual hosts.
const PARAMETERS: &str = "parameters";
/// An import ends after this many items have failed.
const MAX_FAILURES: usize = 100;
/// Maximum warnings that an import lists. Further ones are only counted.
const MAX_WARNINGS: usize = 100;

/// What an import tells its client besides failures.
#[derive(Default)]
pub(super) struct Report {
    warnings: Vec<String>,
    more_warnings: usize,
    /// The nodes that have not confirmed some change of the directory.
    pub(super) missing: BTreeSet<String>,
}

impl Report {
    pub(super) fn warn(&mut self, warning: String) {
        tracing::warn!(warning, "definitions were imported in part");
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.push(warning);
        } else {
            self.more_warnings += 1;
        }
    }

    /// Records the outcome of importing `what`, which is skipped if it was refused.
    ///
    /// # Errors
    /// The broker is unavailable.
    pub(super) fn record(&mut self, what: &str, outcome: Result<Applied>) -> Result<()> {
        match outcome {
            Ok(applied) => self.missing.extend(applied.missing),
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => self.warn(format!("not imported: {what}: {error}")),
        }
        Ok(())
    }

    fn warning(&self) -> Option<String> {
        let all = self.warnings.join("; ");
        match self.more_warnings {
            0 => Some(all).filter(|all| !all.is_empty()),
            more => Some(format!("{all}; {more} more warnings are in the log")),
        }
    }
}

/// Whether an error means that the broker is unavailable. An import then stops, because each further item would wait for its
/// own timeout.
pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error.kind, Kind::Unavailable | Kind::Timeout)
}

fn is_predeclared(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

pub(super) async fn export(request: Request) -> Reply {
    // As in RabbitMQ, no tag but `administrator` allows an export.
    if request.actor.role() == Role::Rabbitmq {
        request.actor.require(Role::Administrator)?;
    }
    let mut lists = DEFINITION_KINDS.map(|_| Vec::new());
    let mut parameters = Vec::new();
    let vhosts = request.vhosts()?;
    for vhost in &vhosts {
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

        vhost_list.push(vhosts::render(&request, vhost));
        parameters.extend(vhosts::limits_parameter(&request, vhost));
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
    let mut users = user_definitions::KINDS.map(|_| Vec::new());
    if request.optional_path("vhost").is_some() {
        lists[0].clear();
        for item in lists
            .iter_mut()
            .flatten()
            .chain(&mut parameters)
            .filter_map(|item| item.as_object_mut())
        {
            item.remove("vhost");
        }
    } else if request.actor.role() == Role::Administrator {
        users = user_definitions::export(&request, &vhosts)?;
    }
    let all = DEFINITION_KINDS
        .into_iter()
        .zip(lists)
        .chain(user_definitions::KINDS.into_iter().zip(users))
        .chain([(PARAMETERS, parameters)]);
    Ok(request.respond_with(merged(all.collect(), cluster::versions())))
}

/// Imports definitions. As in RabbitMQ, a failed item does not end the import, and an existing queue or exchange is left
/// unchanged.
pub(super) async fn import(request: Request, body: Bytes) -> Reply {
    request.actor.require(Role::Administrator)?;
    let all = Fields::parse(&body)?;
    let [users, permissions, topics] = user_definitions::KINDS.map(|kind| all.objects(kind));
    let users = [users?, permissions?, topics?];
    let parameters = all.objects(PARAMETERS)?;
    let lists = DEFINITION_KINDS
        .iter()
        .map(|kind| all.objects(kind))
        .collect::<Result<Vec<_>>>()?;
    let mut report = Report::default();
    let mut differences = Vec::new();
    let mut failures = Vec::new();
    for (kind, items) in DEFINITION_KINDS.into_iter().zip(lists) {
        for (index, item) in items.into_iter().enumerate() {
            match import_one(&request, kind, item, &mut report).await {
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
                    if is_outage(&error) || failures.len() == MAX_FAILURES {
                        return Err(combine_failures(&failures, "the import stopped there").into());
                    }
                }
            }
        }
    }
    if !differences.is_empty() {
        report.warn(format!(
            "kept with their existing settings: {}",
            differences.join(", ")
        ));
    }
    let identities = async {
        vhosts::import_limits(&request, &parameters, &mut report).await?;
        import_users(&request, users, &mut report).await
    };
    if let Err(error) = identities.await {
        failures.push(error.kind.with(format!("limits and users: {error}")));
        return Err(combine_failures(&failures, "the import stopped there").into());
    }
    let warning = report.warning();
    let response = if failures.is_empty() {
        warning.map_or_else(no_content, |warning| {
            request.respond_with(json!({ "warning": warning }))
        })
    } else {
        let except = warning.map(|warning| format!(" ({warning})")).unwrap_or_default();
        Failure(combine_failures(
            &failures,
            &format!("the other items were imported{except}"),
        ))
        .into_response()
    };
    Ok(with_missing_nodes(response, &Vec::from_iter(report.missing)))
}

async fn import_users(request: &Request, lists: [Vec<Fields>; 3], report: &mut Report) -> Result<()> {
    let reason = if request.optional_path("vhost").is_some() {
        "they belong to no single virtual host"
    } else if request.service.access.users().has_users() {
        return user_definitions::import(request, lists, report).await;
    } else {
        "the broker has no users, and `mainstem definitions import` converts them to configuration"
    };
    let given = user_definitions::KINDS
        .into_iter()
        .zip(&lists)
        .filter(|(_, items)| !items.is_empty());
    let kinds: Vec<_> = given.map(|(kind, _)| kind).collect();
    if !kinds.is_empty() {
        report.warn(format!("not imported: {}; {reason}", kinds.join(", ")));
    }
    Ok(())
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
async fn import_one(
    request: &Request,
    kind: &str,
    mut item: Fields,
    report: &mut Report,
) -> Result<Option<Error>> {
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
        "vhosts" if only.is_none() => vhosts::import(request, name, item, report).await,
        "policies" => {
            service
                .set_policy(&actor, policies::parse(name, item)?, DataLossGuard::OFF)
                .await
        }
        "exchanges" if !is_predeclared(name) => {
            service
                .create_exchange(&actor, &exchanges::parse(name, item)?)
                .await
        }
        "queues" => {
            service
                .create_queue_leniently(&actor, queues::parse(name, item)?)
                .await
        }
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
