//! `users`: an array of users with a password or an nkey.

use std::collections::HashSet;
use std::sync::Arc;

use mainstem_core::config::{Credential, GLOBAL_ACCOUNT, Permissions, UserConfig};
use nats_conf::{Map, Node, Value};

use super::permissions::{display_value, permissions};
use super::reading::{ReadResult, Report, boolean, empty_secret, error_at, secret, text, texts};
use crate::nkey;

/// Connection types that a user can be restricted to.
const CONNECTION_TYPES: [&str; 7] = [
    "STANDARD",
    "WEBSOCKET",
    "LEAFNODE",
    "LEAFNODE_WS",
    "MQTT",
    "MQTT_WS",
    "IN_PROCESS",
];

/// Reads an array of users, stopping at the first with an invalid identity.
pub(super) fn users(node: &Node, report: &mut Report) -> ReadResult<Vec<UserConfig>> {
    let Value::Array(nodes) = &node.value else {
        let found = display_value(&node.value);
        return Err(error_at(
            node,
            format_args!("Expected users field to be an array, got {found}"),
        ));
    };
    let mut users = Vec::with_capacity(nodes.len());
    for node in nodes {
        match &node.value {
            Value::Map(map) => users.push(read_user(node, map, report)?),
            other => {
                let found = display_value(other);
                report.error(error_at(
                    node,
                    format_args!("Expected user entry to be a map/struct, got {found}"),
                ));
            }
        }
    }
    Ok(users)
}

/// The keys of one user entry.
#[derive(Default)]
struct Entry {
    nkey: String,
    name: String,
    password: String,
    permissions: Option<Arc<Permissions>>,
    connection_types: Option<Vec<String>>,
}

fn read_user(node: &Node, map: &Map, report: &mut Report) -> ReadResult<UserConfig> {
    let mut entry = Entry::default();
    report.each_key(map, |report, key, written, node| {
        match key {
            "nkey" => entry.nkey = text(node)?.to_owned(),
            "user" | "username" => entry.name = text(node)?.to_owned(),
            "pass" | "password" => entry.password = password(node, report)?,
            "permission" | "permissions" | "authorization" => {
                entry.permissions = Some(Arc::new(permissions(node, report)?));
            }
            "allowed_connection_types" | "connection_types" | "clients" => {
                entry.connection_types = Some(connection_types(node, report)?);
            }
            "proxy_required" if boolean(node)? => report.refuse(node, "a connection through a trusted proxy"),
            "proxy_required" => {}
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    let last_node = map.iter().last().map_or(node, |(_, node)| node);
    let (name, credential) = entry.identity().map_err(|reason| error_at(last_node, reason))?;
    Ok(UserConfig {
        name,
        credential,
        account: GLOBAL_ACCOUNT.to_owned(),
        permissions: entry.permissions,
        allowed_connection_types: entry.connection_types,
        virtual_hosts: Vec::new(),
        rabbitmq_tags: Vec::new(),
        admin_role: None,
        quota: Default::default(),
    })
}

/// Reads a password. A literal empty one is accepted with a warning, because nats-server configurations define guest users that
/// way.
pub(super) fn password(node: &Node, report: &mut Report) -> ReadResult<String> {
    match secret(node)? {
        "" if node.is_from_variable => Err(empty_secret("password", node)),
        "" => {
            report.notices.push(format!(
                "{}: the password is empty: anyone who knows the user name can connect",
                node.at
            ));
            Ok(String::new())
        }
        password => Ok(password.to_owned()),
    }
}

impl Entry {
    fn identity(&self) -> Result<(String, Credential), &'static str> {
        if self.nkey.is_empty() && self.name.is_empty() {
            return Err("User entry requires a user");
        }
        if self.nkey.is_empty() {
            return Ok((self.name.clone(), Credential::Password(self.password.clone())));
        }
        if !nkey::is_public(&self.nkey, nkey::Role::User) {
            return Err("Not a valid public nkey for a user");
        }
        if !self.name.is_empty() || !self.password.is_empty() {
            return Err("Nkey users do not take usernames or passwords");
        }
        Ok((self.nkey.clone(), Credential::Nkey))
    }
}

fn connection_types(node: &Node, report: &mut Report) -> ReadResult<Vec<String>> {
    let mut types = texts("allowed connection types", node, report)?;
    types.iter_mut().for_each(|kind| *kind = kind.to_uppercase());
    let unknown: Vec<String> = types
        .iter()
        .filter(|kind| !CONNECTION_TYPES.contains(&kind.as_str()))
        .map(|kind| format!("{kind:?}"))
        .collect();
    if unknown.is_empty() {
        Ok(types)
    } else {
        Err(error_at(
            node,
            format_args!("invalid connection types [{}]", unknown.join(" ")),
        ))
    }
}

/// Applies the block's default permissions to users that have none.
pub(super) fn apply_default_permissions(users: &mut [UserConfig], default: Option<Permissions>) {
    let Some(default) = default.map(Arc::new) else {
        return;
    };
    for user in users.iter_mut().filter(|user| user.permissions.is_none()) {
        user.permissions = Some(Arc::clone(&default));
    }
}

/// Returns the error message for the first duplicate user, if any.
pub(super) fn duplicate_user_error(known: &[UserConfig], new: &[UserConfig]) -> Option<String> {
    let mut names: HashSet<&str> = known.iter().map(|user| user.name.as_str()).collect();
    let repeated = new.iter().find(|user| !names.insert(&user.name))?;
    let kind = if repeated.credential == Credential::Nkey {
        "nkey"
    } else {
        "user"
    };
    Some(format!("Duplicate {kind} {:?} detected", repeated.name))
}
