//! The rules for users, roles, accounts and quotas that depend on neither the directory nor the configuration.
//!
//! Each check fails with [`Error::Invalid`], whose text never contains a password or a hash.

use mainstem_auth::MAX_PASSWORD_BYTES;
pub use mainstem_auth::is_hashed;
use mainstem_core::auth::AccountAccess;
use mainstem_core::config::CONNECTION_TYPES;
use mainstem_core::subject;

use crate::model::{AdminRole, Permissions, Quota, User};
use crate::{Error, Result, rabbitmq};

pub(crate) const MAX_NAME_BYTES: usize = 255;
const MAX_HASHES: usize = 3;

pub fn check_name(noun: &str, name: &str) -> Result<()> {
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.starts_with('$')
        && !["*", ".", "..", "/"].contains(&name)
        && !name.contains(char::is_control)
        && name.trim() == name;
    if !is_valid {
        return Err(invalid(format!(
            "invalid {noun} name: expected 1 to {MAX_NAME_BYTES} bytes without control characters, surrounding spaces or a \
             leading $, and not *, ., .. or /"
        )));
    }
    Ok(())
}

pub fn check_admin_role(role: Option<AdminRole>, tags: &[String]) -> Result<()> {
    if role == Some(AdminRole::Rabbitmq) && role != rabbitmq::role_of(tags) {
        return Err(invalid(
            "the admin role rabbitmq cannot be assigned: set a user's tags through RabbitMQ's management API",
        ));
    }
    Ok(())
}

pub fn check_permissions(permissions: &Permissions) -> Result<()> {
    // Check the subject rules. A subscribe rule may have a second word, its queue group.
    let sides = [
        ("publish", &permissions.publish, 1),
        ("subscribe", &permissions.subscribe, 2),
        ("configure", &permissions.configure, 1),
    ];
    for (side, rules, max_words) in sides {
        for rule in rules.allow.iter().flatten().chain(&rules.deny) {
            let words: Vec<_> = rule.split_ascii_whitespace().collect();
            let is_valid = (1..=max_words).contains(&words.len())
                && words.iter().all(|word| {
                    subject::is_valid_filter(word.as_bytes()) && !word.contains(char::is_control)
                });
            if !is_valid {
                return Err(invalid(format!("{side}: {rule:?} is not a subject filter")));
            }
            // Reject MQTT wildcards: they are literal characters in a subject, so a deny rule with them would protect nothing.
            if words[0]
                .split(['.', '/'])
                .any(|token| ["+", "#"].contains(&token))
            {
                return Err(invalid(format!(
                    "{side}: {rule:?} is an MQTT filter; write subjects, such as a.*.b or a.>"
                )));
            }
        }
        if let Some(rule) = rules.deny.iter().find(|rule| rule.contains('/')) {
            return Err(invalid(format!(
                "{side}: {rule:?} is an MQTT topic; write subjects, with dots"
            )));
        }
    }
    // Check the rules for Kafka's consumer groups and transactional IDs.
    for (side, rules) in [
        ("groups", &permissions.groups),
        ("transactional_ids", &permissions.transactional_ids),
    ] {
        let is_malformed =
            |rule: &&String| rule.is_empty() || rule.strip_suffix('*').unwrap_or(rule).contains('*');
        if let Some(rule) = rules.allow.iter().flatten().chain(&rules.deny).find(is_malformed) {
            return Err(invalid(format!(
                "{side}: {rule:?} is neither a name nor a prefix that ends in *"
            )));
        }
    }
    Ok(())
}

pub fn check_quota(quota: &Quota) -> Result<()> {
    if [
        quota.messages_per_second,
        quota.bytes_per_second,
        quota.fetch_bytes_per_second,
    ]
    .contains(&Some(0))
    {
        return Err(invalid(
            "a quota's rates must be at least 1; omit one for no limit",
        ));
    }
    Ok(())
}

pub fn check_role_access(full_access: bool, permissions: &Permissions) -> Result<()> {
    if full_access && *permissions != Permissions::default() {
        return Err(invalid("a role has either full_access or permissions"));
    }
    check_permissions(permissions)
}

pub fn check_password(password: &str) -> Result<()> {
    if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        return Err(invalid(format!(
            "a password must have 1 to {MAX_PASSWORD_BYTES} bytes"
        )));
    }
    Ok(())
}

pub fn check_hashes(hashes: &[String]) -> Result<()> {
    if hashes.len() > MAX_HASHES || !hashes.iter().all(|hash| is_hashed(hash)) {
        return Err(invalid(
            "a password hash must be bcrypt, SCRAM, mosquitto's or RabbitMQ's",
        ));
    }
    for hash in hashes {
        mainstem_auth::check_stored(hash).map_err(|error| invalid(error.to_string()))?;
        if mainstem_auth::is_too_slow(hash) {
            return Err(invalid(
                "the password hash is too slow: the limit is bcrypt's cost 14, or 1,000,000 iterations",
            ));
        }
    }
    Ok(())
}

pub fn check_connection_types(types: &[String]) -> Result<()> {
    if let Some(kind) = types
        .iter()
        .find(|kind| !CONNECTION_TYPES.contains(&kind.as_str()))
    {
        return Err(invalid(format!(
            "unknown connection type {kind:?}; allowed: {}",
            CONNECTION_TYPES.join(", ")
        )));
    }
    Ok(())
}

/// Checks RabbitMQ permissions, with sample values for their variables.
pub fn check_grants(grants: &rabbitmq::Grants) -> Result<()> {
    let mut access = AccountAccess {
        account: "vhost".to_owned(),
        ..AccountAccess::default()
    };
    Ok(rabbitmq::translate(
        "username",
        &User::default(),
        grants,
        &mut access,
    )?)
}

pub(crate) fn invalid(reason: impl Into<String>) -> Error {
    Error::Invalid(reason.into())
}
