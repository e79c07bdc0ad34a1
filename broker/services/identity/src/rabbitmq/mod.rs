//! RabbitMQ's permissions: stored as given, and translated to patterns when they are loaded.

mod expression;
mod rules;
mod tags;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use mainstem_core::auth::{self, AccountAccess};
use mainstem_core::config::{self, GLOBAL_ACCOUNT, SubjectPermission};
use mainstem_queues::topics;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::expression::{Expression, ExpressionError};
use self::rules::{Right, Rights};
pub use self::tags::{role_of, tags_of};
use crate::model::{AdminRole, User};

/// A user's RabbitMQ permissions in one virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Grants {
    pub permission: Option<Permission>,
    /// Topic permissions, by exchange name.
    pub topics: BTreeMap<String, TopicPermission>,
}

/// Regular expressions for the names of queues and exchanges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RabbitmqPermission)]
pub struct Permission {
    pub configure: String,
    pub write: String,
    pub read: String,
}

/// Regular expressions for routing keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RabbitmqTopicPermission)]
pub struct TopicPermission {
    pub write: String,
    pub read: String,
}

/// The parsed expressions of a [`TopicPermission`].
struct TopicKeys {
    write: Expression,
    read: Expression,
}

/// Why a user's RabbitMQ permissions cannot be enforced.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PermissionError {
    #[error("the regular expression for {right} is invalid or unsupported: {error}")]
    Expression {
        right: &'static str,
        error: ExpressionError,
    },
    #[error("{{client_id}} is not supported in topic permissions: use %c in the subject rules of a role")]
    ClientIdVariable,
    #[error("topic permissions can restrict only amq.topic, not exchange {0:?}")]
    UnsupportedExchange(String),
}

/// Adds what `grants` allow the user to `access`.
///
/// # Errors
/// A regular expression or a topic permission is invalid or unsupported.
pub(crate) fn translate(
    name: &str,
    user: &User,
    grants: &Grants,
    access: &mut AccountAccess,
) -> Result<(), PermissionError> {
    // Parse the expressions first, so that invalid ones are refused even for a user with full access.
    let keys = topic_keys(name, &access.account, grants)?;
    let Some(permission) = &grants.permission else {
        return Ok(());
    };
    let keys = match keys {
        Some(keys) => keys,
        None => TopicKeys {
            write: parse("topic write", ".*")?,
            read: parse("topic read", ".*")?,
        },
    };
    let write = parse("write", &permission.write)?;
    let read = parse("read", &permission.read)?;
    let rights = Rights::new(
        parse("configure", &permission.configure)?,
        Right::new(write, keys.write),
        Right::new(read, keys.read),
        access.roles.is_empty() && access.permissions.is_empty(),
    );
    let everything = config::Permissions::default();
    if access.permissions.contains(&everything) {
        return Ok(());
    }
    if rights.is_unrestricted() && user.effective_role() == Some(AdminRole::Administrator) {
        access.permissions.push(everything);
        return Ok(());
    }
    if rights.is_unrestricted() && user.tag_rights().contains(&auth::Right::Policies) {
        // A policymaker needs full access to topics, queues and exchanges, which includes Kafka's groups.
        let nothing = || SubjectPermission {
            allow: Some(Vec::new()),
            deny: Vec::new(),
        };
        access.permissions.push(config::Permissions {
            publish: nothing(),
            subscribe: nothing(),
            configure: nothing(),
            ..everything
        });
    }
    access.patterns.extend(rights.into_rules());
    Ok(())
}

/// The expressions for writing and reading the keys of `amq.topic`, if it has a topic permission.
fn topic_keys(user: &str, account: &str, grants: &Grants) -> Result<Option<TopicKeys>, PermissionError> {
    let vhost = if account == GLOBAL_ACCOUNT { "/" } else { account };
    let mut found = None;
    for (exchange, TopicPermission { write, read }) in &grants.topics {
        if write.contains("{client_id}") || read.contains("{client_id}") {
            return Err(PermissionError::ClientIdVariable);
        }
        let expand = |text: &str| {
            text.replace("{username}", &regex::escape(user))
                .replace("{vhost}", &regex::escape(vhost))
        };
        let keys = TopicKeys {
            write: parse("topic write", &expand(write))?,
            read: parse("topic read", &expand(read))?,
        };
        if exchange == topics::EXCHANGE {
            found = Some(keys);
        } else if !keys.write.matches_all() || !keys.read.matches_all() {
            return Err(PermissionError::UnsupportedExchange(exchange.clone()));
        }
    }
    Ok(found)
}

fn parse(right: &'static str, text: &str) -> Result<Expression, PermissionError> {
    Expression::new(text).map_err(|error| PermissionError::Expression { right, error })
}
