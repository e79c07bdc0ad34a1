//! Users' permissions and topic permissions in virtual hosts.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::Response;
use bytes::Bytes;
use mainstem_core::auth::Role;
use mainstem_core::config::{Permissions, SubjectPermission};
use mainstem_identity::model::Access;
use mainstem_identity::rabbitmq::{Grants, Permission, TopicPermission};
use mainstem_identity::{self as identity, Change, Rows};
use serde_json::{Value, json};

use super::request::{Fields, Request, Vhost};
use super::users::Known;
use super::{Reply, changed_response};
use crate::{Error, Kind, Result};

/// Formats subject rules for a RabbitMQ permission field: `.*` for all, `^$` for none, and otherwise plain text, because they
/// have no equivalent regex.
fn describe(rules: &SubjectPermission) -> String {
    match (
        rules.allow.as_ref().map(|allow| allow.join(", ")),
        rules.deny.join(", "),
    ) {
        (None, deny) if deny.is_empty() => ".*".to_owned(),
        (Some(allow), _) if allow.is_empty() => "^$".to_owned(),
        (None, deny) => format!("deny: {deny}"),
        (Some(allow), deny) if deny.is_empty() => format!("allow: {allow}"),
        (Some(allow), deny) => format!("allow: {allow}; deny: {deny}"),
    }
}

/// Formats subject permissions as a RabbitMQ permission. `None` means full access.
fn describe_all(rules: Option<&Permissions>) -> Permission {
    let unrestricted = Permissions::default();
    let rules = rules.unwrap_or(&unrestricted);
    Permission {
        configure: describe(&rules.configure),
        write: describe(&rules.publish),
        read: describe(&rules.subscribe),
    }
}

/// Formats the roles and permissions that were granted through the admin API as a RabbitMQ permission.
fn describe_other_grants(access: &Access) -> Option<Permission> {
    if access.full_access {
        return Some(describe_all(None));
    }
    let own = access
        .permissions
        .as_deref()
        .map(|own| describe_all(Some(&own.into())));
    if access.roles.is_empty() {
        return own;
    }
    let roles = format!("roles: {}", access.roles.join(", "));
    let with_roles =
        |own: Option<&String>| own.map_or_else(|| roles.clone(), |own| format!("{roles}; {own}"));
    let own = own.as_ref();
    Some(Permission {
        configure: with_roles(own.map(|own| &own.configure)),
        write: with_roles(own.map(|own| &own.write)),
        read: with_roles(own.map(|own| &own.read)),
    })
}

fn permission_in(user: Known<'_>, vhost: &Vhost) -> Option<Permission> {
    match user {
        Known::Configured(user, _) => {
            let grant = user.grants().find(|grant| grant.account == vhost.account())?;
            Some(describe_all(grant.permissions.map(AsRef::as_ref)))
        }
        Known::Managed(_, user) => {
            let access = user.access.get(vhost.account())?;
            if !access.full_access
                && let Some(written) = &access.rabbitmq.permission
            {
                return Some(written.clone());
            }
            describe_other_grants(access)
        }
    }
}

pub(super) fn grants_in<'a>(user: Known<'a>, vhost: &Vhost) -> Option<&'a Grants> {
    match user {
        Known::Configured(..) => None,
        Known::Managed(_, user) => Some(&user.access.get(vhost.account())?.rabbitmq),
    }
}

pub(super) fn render(user: Known<'_>, vhost: &Vhost, permission: &Permission) -> Value {
    let Permission {
        configure,
        write,
        read,
    } = permission;
    json!({ "user": user.name(), "vhost": vhost.name, "configure": configure, "write": write, "read": read })
}

pub(super) fn render_topics(user: Known<'_>, vhost: &Vhost) -> Vec<Value> {
    let topics = grants_in(user, vhost)
        .into_iter()
        .flat_map(|grants| &grants.topics);
    let render = |(exchange, keys): (&String, &TopicPermission)| json!({ "user": user.name(), "vhost": vhost.name, "exchange": exchange, "write": keys.write, "read": keys.read });
    topics.map(render).collect()
}

/// Returns the user in the request's path if the path also names a virtual host, and so selects a single permission.
fn only_user(request: &Request) -> Option<&str> {
    request.optional_path("vhost").and(request.optional_path("user"))
}

pub(super) async fn list(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    request.with_users(&vhosts, |_, users| {
        let items = users.into_iter().flat_map(|user| {
            vhosts
                .iter()
                .filter_map(move |vhost| Some(render(user, vhost, &permission_in(user, vhost)?)))
        });
        request.one_or_all("permission of user", only_user(&request), items)
    })?
}

pub(super) async fn list_topics(request: Request) -> Reply {
    let vhosts = request.vhosts()?;
    request.with_users(&vhosts, |_, users| {
        let items = users
            .into_iter()
            .flat_map(|user| vhosts.iter().flat_map(move |vhost| render_topics(user, vhost)));
        let exchange = request.optional_path("topic_exchange");
        let mut items = items
            .filter(|item| exchange.is_none_or(|name| item["exchange"] == name))
            .peekable();
        match only_user(&request) {
            Some(name) if items.peek().is_none() => {
                Err(Error::not_found("topic permission of user", name).into())
            }
            _ => request.one_or_all("exchange", None, items),
        }
    })?
}

pub(super) fn parse(fields: &Fields) -> Result<Permission> {
    Ok(Permission {
        configure: fields.required("configure")?.to_owned(),
        write: fields.required("write")?.to_owned(),
        read: fields.required("read")?.to_owned(),
    })
}

/// Parses a topic permission, and returns it with the name of its exchange.
pub(super) fn parse_topic(fields: &Fields) -> Result<(String, TopicPermission)> {
    let permission = TopicPermission {
        write: fields.required("write")?.to_owned(),
        read: fields.required("read")?.to_owned(),
    };
    Ok((fields.required("exchange")?.to_owned(), permission))
}

/// Returns a user's RabbitMQ grants for editing. Fails if the user has full access, because the grants would have no effect.
pub(super) fn effective_grants(access: &mut Access) -> identity::Result<&mut Grants> {
    if access.full_access {
        return Err(identity::Error::Conflict(
            "the user has full_access: remove it with the admin API first".to_owned(),
        ));
    }
    Ok(&mut access.rabbitmq)
}

/// Edits a user's access to a virtual host, both named in the request's path. `edit` returns whether it created a permission.
async fn change(
    request: &Request,
    action: &str,
    edit: impl Fn(&mut Access) -> identity::Result<bool> + Send + Sync,
) -> Result<Response> {
    request.actor.require(Role::Administrator)?;
    let vhost = request.vhost()?;
    let name = request.path("user");
    let is_created = AtomicBool::new(false);
    let plan = |rows: &Rows| {
        let mut user = request.managed_user(rows, name)?.clone();
        let mut access = user.access.remove(vhost.account()).unwrap_or_default();
        is_created.store(edit(&mut access)?, Relaxed);
        if access != Access::default() {
            user.access.insert(vhost.account().to_owned(), access);
        }
        Ok(vec![Change::User(name.to_owned(), Some(user))])
    };
    let applied = request
        .service
        .directory
        .change(&vhost.actor, action, name, plan)
        .await?;
    Ok(changed_response(is_created.load(Relaxed), &applied.missing))
}

/// RabbitMQ answers 400 to a PUT for an unknown user or virtual host.
fn unknown_is_invalid(error: Error) -> Error {
    match error.kind {
        Kind::NotFound => Kind::Invalid.with(error),
        _ => error,
    }
}

pub(super) async fn put(request: Request, body: Bytes) -> Reply {
    let permission = parse(&Fields::parse(&body)?)?;
    let edit = |access: &mut Access| {
        Ok(effective_grants(access)?
            .permission
            .replace(permission.clone())
            .is_none())
    };
    Ok(change(&request, "permission.put", edit)
        .await
        .map_err(unknown_is_invalid)?)
}

pub(super) async fn put_topic(request: Request, body: Bytes) -> Reply {
    let (exchange, permission) = parse_topic(&Fields::parse(&body)?)?;
    let edit = |access: &mut Access| {
        let topics = &mut effective_grants(access)?.topics;
        let is_first = topics.is_empty();
        topics.insert(exchange.clone(), permission.clone());
        Ok(is_first)
    };
    Ok(change(&request, "topic-permission.put", edit)
        .await
        .map_err(unknown_is_invalid)?)
}

pub(super) async fn delete(request: Request) -> Reply {
    let edit = |access: &mut Access| match access.rabbitmq.permission.take() {
        Some(_) => Ok(false),
        None if describe_other_grants(access).is_some() => Err(identity::Error::Conflict(
            "the user has roles or subject rules: remove them with the admin API".to_owned(),
        )),
        None => Err(identity::Error::NotFound("permission not found".to_owned())),
    };
    Ok(change(&request, "permission.delete", edit).await?)
}

pub(super) async fn delete_topics(request: Request) -> Reply {
    let only = request.optional_path("topic_exchange");
    let edit = |access: &mut Access| {
        let topics = &mut access.rabbitmq.topics;
        if topics.is_empty() {
            return Err(identity::Error::NotFound("topic permission not found".to_owned()));
        }
        topics.retain(|exchange, _| only.is_some_and(|only| only != exchange));
        Ok(false)
    };
    Ok(change(&request, "topic-permission.delete", edit).await?)
}
