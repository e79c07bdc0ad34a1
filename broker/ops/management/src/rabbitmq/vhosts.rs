//! Virtual hosts, and the limits of virtual hosts and users. On a broker with users, a new virtual host is a managed account.

use bytes::Bytes;
use mainstem_core::auth::Role;
use mainstem_identity::model::Account;
use mainstem_identity::{self as identity, Applied, Change, Rows};
use mainstem_queues::parse_queue_type;
use serde_json::{Value, json};

use super::definitions::Report;
use super::request::{DEFAULT_VHOST, Fields, Request, Vhost};
use super::{Reply, changed_response, merged, no_content};
use crate::{Kind, Result};

const MAX_CONNECTIONS: &str = "max-connections";
const LIMITS_COMPONENT: &str = "vhost-limits";

/// Returns an account's settings. For an account defined in the configuration, only the connection limit is filled in.
fn settings(request: &Request, account: &str) -> Account {
    let users = request.service.access.users();
    match users
        .configured_accounts()
        .iter()
        .find(|config| config.name == account)
    {
        Some(config) => Account {
            max_connections: config.max_connections,
            ..Account::default()
        },
        None => request
            .service
            .directory
            .read(|rows| rows.accounts.get(account).cloned())
            .unwrap_or_default(),
    }
}

/// The limits of a virtual host, if it has any.
fn render_limits(request: &Request, vhost: &Vhost) -> Option<Value> {
    let limit = settings(request, vhost.account()).max_connections?;
    Some(json!({ "vhost": vhost.name, "value": { MAX_CONNECTIONS: limit } }))
}

/// Renders a virtual host's limits as the `vhost-limits` parameter of a definitions file.
pub(super) fn limits_parameter(request: &Request, vhost: &Vhost) -> Option<Value> {
    Some(merged(
        render_limits(request, vhost)?,
        json!({ "component": LIMITS_COMPONENT, "name": "limits" }),
    ))
}

pub(super) fn render(request: &Request, vhost: &Vhost) -> Value {
    let account = settings(request, vhost.account());
    let queue_type = request.service.store().map_or("classic", |store| {
        store.queues.default_queue_type(vhost.account())
    });
    let metadata =
        json!({ "description": account.description, "tags": account.tags, "default_queue_type": queue_type });
    merged(json!({ "name": vhost.name, "metadata": metadata }), metadata)
}

pub(super) async fn list(request: Request) -> Reply {
    let mut items = Vec::new();
    for vhost in request.vhosts()? {
        let mut item = render(&request, &vhost);
        item["tracing"] = json!(false);
        if request.wants("messages") {
            let overview = request.service.overview(&vhost.actor).await?;
            item["messages"] = json!(overview.totals.queue_messages);
        }
        items.push(item);
    }
    request.one_or_all("virtual host", request.optional_path("vhost"), items.into_iter())
}

/// Lists the RabbitMQ virtual host settings in `fields` that Mainstem does not support.
fn unsupported_settings(fields: &Fields) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for flag in ["tracing", "protected_from_deletion"] {
        if fields.flag(flag)? {
            names.push(flag.to_owned());
        }
    }
    Ok(names)
}

/// The default queue type that `fields` set. RabbitMQ exports an unset one as `undefined`.
fn requested_queue_type(fields: &Fields) -> Result<Option<&'static str>> {
    match fields.text("default_queue_type")? {
        None | Some("" | "undefined") => Ok(None),
        Some(name) => parse_queue_type(name)
            .map(Some)
            .map_err(|error| Kind::Invalid.with(error)),
    }
}

async fn set_queue_type(request: &Request, vhost: &str, queue_type: Option<&str>) -> Result<()> {
    let Some(queue_type) = queue_type else {
        return Ok(());
    };
    let actor = request.resolve_vhost(vhost)?.actor;
    request.service.set_default_queue_type(&actor, queue_type).await
}

/// Creates or changes a managed account.
async fn change(
    request: &Request,
    name: &str,
    is_new: bool,
    edit: impl Fn(&mut Account) + Send + Sync,
) -> Result<Applied> {
    let plan = |rows: &Rows| {
        let mut account = rows
            .accounts
            .get(name)
            .cloned()
            .or_else(|| is_new.then(Account::default))
            .ok_or_else(|| {
                identity::Error::Conflict(format!(
                    "account {name:?} is not managed: change it in the configuration"
                ))
            })?;
        edit(&mut account);
        Ok(vec![Change::Account(name.to_owned(), Some(account))])
    };
    Ok(request
        .service
        .directory
        .change(&request.actor, "account.put", name, plan)
        .await?)
}

pub(super) async fn put(request: Request, body: Bytes) -> Reply {
    request.actor.require(Role::Administrator)?;
    let fields = Fields::parse(&body)?;
    let queue_type = requested_queue_type(&fields)?;
    let response = put_account(&request, &fields).await?;
    set_queue_type(&request, request.path("vhost"), queue_type).await?;
    Ok(response)
}

/// Creates the account of a virtual host, or changes its description and tags.
async fn put_account(request: &Request, fields: &Fields) -> Reply {
    let existing = request.vhost().ok();
    let name = existing.as_ref().map_or(request.path("vhost"), Vhost::account);
    let is_new = existing.is_none();
    if !request.service.access.users().is_required() {
        if is_new {
            request.service.create_vhost(&request.actor, name).await?;
        }
        return Ok(changed_response(is_new, &[]));
    }
    if let Some(setting) = unsupported_settings(fields)?.first() {
        return Err(Kind::Invalid.with(format!("{setting} is not supported")).into());
    }
    let description = fields.text("description")?.unwrap_or_default();
    let tags = fields.tags("tags")?.unwrap_or_default();
    let before = settings(request, name);
    if !is_new && before.description == description && before.tags == tags {
        return Ok(no_content());
    }
    let edit = |account: &mut Account| {
        description.clone_into(&mut account.description);
        account.tags.clone_from(&tags);
    };
    Ok(changed_response(
        is_new,
        &change(request, name, is_new, edit).await?.missing,
    ))
}

/// Creates a virtual host of a definitions file unless it exists, and sets its default queue type.
pub(super) async fn import(request: &Request, name: &str, item: &Fields, report: &mut Report) -> Result<()> {
    let mut fields = Fields(item.0.clone());
    fields.0.extend(item.table("metadata")?.unwrap_or_default());
    if request.resolve_vhost(name).is_err() {
        import_account(request, name, &fields, report).await?;
    }
    set_queue_type(request, name, requested_queue_type(&fields)?).await
}

async fn import_account(request: &Request, name: &str, fields: &Fields, report: &mut Report) -> Result<()> {
    if !request.service.access.users().is_required() {
        return request.service.create_vhost(&request.actor, name).await;
    }
    let imported = Account {
        description: fields.text("description")?.unwrap_or_default().to_owned(),
        tags: fields.tags("tags")?.unwrap_or_default(),
        ..Account::default()
    };
    for setting in unsupported_settings(fields)? {
        report.warn(format!("not imported: {setting} of virtual host {name:?}"));
    }
    let applied = change(request, name, true, |account| account.clone_from(&imported)).await?;
    report.missing.extend(applied.missing);
    Ok(())
}

/// Imports the `vhost-limits` parameters of a definitions file, and reports all other parameters as not imported.
///
/// # Errors
/// A parameter is malformed, or the broker is unavailable.
pub(super) async fn import_limits(
    request: &Request,
    parameters: &[Fields],
    report: &mut Report,
) -> Result<()> {
    let mut has_others = false;
    for parameter in parameters {
        if parameter.text("component")? != Some(LIMITS_COMPONENT) {
            has_others = true;
            continue;
        }
        let vhost = request
            .optional_path("vhost")
            .or(parameter.text("vhost")?)
            .unwrap_or(DEFAULT_VHOST);
        let limits = Fields(parameter.table("value")?.unwrap_or_default());
        for name in limits.0.keys() {
            let outcome = set_limit(request, vhost, name, limits.integer(name)?.and_then(limit_of)).await;
            report.record(&format!("{name} of virtual host {vhost:?}"), outcome)?;
        }
    }
    if has_others {
        report.warn("not imported: parameters".to_owned());
    }
    Ok(())
}

pub(super) async fn delete(request: Request) -> Reply {
    request.actor.require(Role::Administrator)?;
    let vhost = request.vhost()?;
    let applied = request
        .service
        .remove_account(&request.actor, vhost.account(), true)
        .await?;
    Ok(changed_response(false, &applied.missing))
}

/// Converts the value of a RabbitMQ limit. A negative value means no limit.
fn limit_of(value: i64) -> Option<u32> {
    (value >= 0).then(|| value.try_into().unwrap_or(u32::MAX))
}

fn parse_limit(body: &[u8]) -> Result<Option<u32>> {
    let value = Fields::parse(body)?.integer("value")?;
    value
        .map(limit_of)
        .ok_or_else(|| Kind::Invalid.with("value is required"))
}

pub(super) async fn limits(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    let items = vhosts.iter().filter_map(|vhost| render_limits(&request, vhost));
    Ok(request.listing()?.respond(items)?)
}

pub(super) async fn put_limit(request: Request, body: Bytes) -> Reply {
    let applied = set_limit(
        &request,
        request.path("vhost"),
        request.path("limit"),
        parse_limit(&body)?,
    )
    .await?;
    Ok(changed_response(false, &applied.missing))
}

pub(super) async fn delete_limit(request: Request) -> Reply {
    let applied = set_limit(&request, request.path("vhost"), request.path("limit"), None).await?;
    Ok(changed_response(false, &applied.missing))
}

async fn set_limit(request: &Request, vhost: &str, name: &str, limit: Option<u32>) -> Result<Applied> {
    request.actor.require(Role::Administrator)?;
    let vhost = request.resolve_vhost(vhost)?;
    if name != MAX_CONNECTIONS && limit.is_some() {
        return Err(Kind::Invalid.with("a virtual host has only the limit max-connections"));
    }
    if name != MAX_CONNECTIONS || settings(request, vhost.account()).max_connections == limit {
        return Ok(Applied::default());
    }
    change(request, vhost.account(), false, |account| {
        account.max_connections = limit
    })
    .await
}

pub(super) async fn user_limits(request: Request) -> Reply {
    request
        .with_users(&request.vhosts()?, |_, _| request.respond_with(json!([])))
        .map_err(Into::into)
}

pub(super) async fn put_user_limit(request: Request, body: Bytes) -> Reply {
    request.with_users(&request.vhosts()?, |_, _| ())?;
    if parse_limit(&body)?.is_some() {
        let reason =
            "a user's connections and channels cannot be limited: limit its virtual host, or set a quota";
        return Err(Kind::Invalid.with(reason).into());
    }
    Ok(no_content())
}

pub(super) async fn delete_user_limit(request: Request) -> Reply {
    Ok(request.with_users(&request.vhosts()?, |_, _| no_content())?)
}
