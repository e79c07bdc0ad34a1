//! A read-only view of the configured users and their permissions. It contains no credentials.

use mainstem_core::auth::{Authenticator, Role};
use mainstem_core::config::{Permissions, SubjectPermission, UserConfig};
use serde_json::{Value, json};

use super::Reply;
use super::request::{Request, Vhost};
use crate::{Error, Result};

fn render(name: &str, role: Option<Role>) -> Value {
    let tag = role.map(|role| match role {
        Role::Viewer => "monitoring",
        Role::Operator => "management",
        Role::Administrator => "administrator",
    });
    // Typed RabbitMQ clients require `password_hash`, so send an empty one.
    json!({ "name": name, "tags": tag.as_slice(), "password_hash": "" })
}

pub(super) async fn whoami(request: Request) -> Reply {
    Ok(request.respond_with(render(request.actor.name(), Some(request.actor.role()))))
}

/// Iterates over those of `vhosts` that the user may access, with its permissions in each.
fn grants<'a>(
    user: &'a UserConfig,
    vhosts: &'a [Vhost],
) -> impl Iterator<Item = (&'a Vhost, Option<&'a Permissions>)> {
    let further = user
        .virtual_hosts
        .iter()
        .map(|host| (&host.account, &host.permissions));
    [(&user.account, &user.permissions)]
        .into_iter()
        .chain(further)
        .filter_map(move |(account, rules)| {
            let vhost = vhosts
                .iter()
                .find(|vhost| vhost.actor.account().name == *account)?;
            Some((vhost, rules.as_deref()))
        })
}

/// Returns the user in the path, or else all users. Only the system account sees the users of other virtual hosts.
fn select_users<'a>(
    request: &Request,
    users: &'a Authenticator,
    vhosts: &[Vhost],
) -> Result<Vec<&'a UserConfig>> {
    request.actor.require(Role::Administrator)?;
    let only = request.optional_path("user");
    let mut found: Vec<_> = users
        .all()
        .filter(|user| only.is_none_or(|name| name == user.name))
        .collect();
    found.retain(|user| request.actor.sees_all_accounts() || grants(user, vhosts).next().is_some());
    found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    match only {
        Some(name) if found.is_empty() => Err(Error::not_found("user", name)),
        _ => Ok(found),
    }
}

pub(super) async fn list(request: Request) -> Reply {
    let users = request.service.access.users();
    let found = select_users(&request, &users, &request.vhosts()?)?;
    let items = found
        .into_iter()
        .map(|user| render(&user.name, users.role_of(user)));
    request.one_or_all("user", request.optional_path("user"), items)
}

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

pub(super) async fn permissions(request: Request) -> Reply {
    let users = request.service.access.users();
    let vhosts = request.vhosts()?;
    let unrestricted = &Permissions::default();
    let items = select_users(&request, &users, &vhosts)?
        .into_iter()
        .flat_map(|user| {
            grants(user, &vhosts).map(move |(vhost, rules)| {
                let rules = rules.unwrap_or(unrestricted);
                json!({
                    "user": user.name,
                    "vhost": vhost.name,
                    "configure": describe(&rules.configure),
                    "write": describe(&rules.publish),
                    "read": describe(&rules.subscribe),
                })
            })
        });
    request.one_or_all(
        "user",
        request.optional_path("vhost").and(request.optional_path("user")),
        items,
    )
}
