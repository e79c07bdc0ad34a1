//! The `authorization` block: a single user, a token, or a list of users, all in the global account.

use mainstem_core::config::{CalloutConfig, Permissions, UserConfig};
use nats_conf::{Node, Position};

use super::callout;
use super::draft::Draft;
use super::permissions::permissions;
use super::reading::{
    ConfigError, ReadResult, Report, boolean, empty_secret, error_at, map, seconds, secret, text,
};
use super::users::{apply_default_permissions, duplicate_user_error, users};

/// A longer timeout is probably an unquoted duration, and produces a warning.
const LONG_TIMEOUT_SECONDS: f64 = 60.0;

/// A parsed `authorization` block, at the top level or inside `cluster` or `gateway`.
#[derive(Debug, Default)]
pub(super) struct Authorization {
    pub user: String,
    pub password: String,
    pub token: String,
    /// The error for a token or password that is present but empty, as a template writes it for an unset variable.
    empty_secret: Option<ConfigError>,
    pub timeout_seconds: f64,
    /// `Some` if the `users` key is present, even with an empty list.
    pub users: Option<Vec<UserConfig>>,
    pub default_permissions: Option<Permissions>,
    pub callout: Option<(CalloutConfig, Position)>,
}

impl Authorization {
    /// Rejects an empty secret, unless another credential in the block still requires authentication.
    pub fn check_secret(&self) -> ReadResult<()> {
        let requires_auth = !self.password.is_empty() || !self.token.is_empty() || self.users.is_some();
        match &self.empty_secret {
            Some(error) if !requires_auth => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn secret(&mut self, what: &str, node: &Node) -> ReadResult<String> {
        let secret = secret(node)?;
        if secret.is_empty() {
            self.empty_secret = Some(empty_secret(what, node));
        }
        Ok(secret.to_owned())
    }
}

pub(super) fn read_block(node: &Node, report: &mut Report) -> ReadResult<Authorization> {
    let mut auth = Authorization::default();
    report.each_key(map(node)?, |report, key, written, node| {
        match key {
            "user" | "username" => auth.user = text(node)?.to_owned(),
            "pass" | "password" => auth.password = auth.secret("password", node)?,
            "token" => auth.token = auth.secret("token", node)?,
            "timeout" => auth.timeout_seconds = read_timeout(written, node, report)?,
            "users" => auth.users = Some(users(node, report)?),
            "default_permission" | "default_permissions" | "permissions" => {
                auth.default_permissions = Some(permissions(node, report)?);
            }
            "auth_callout" | "auth_hook" => {
                auth.callout = Some((callout::read_block(node, report)?, node.at.clone()))
            }
            "proxy_required" if boolean(node)? => report.refuse(node, "a connection through a trusted proxy"),
            "proxy_required" => {}
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    if let Some(users) = &mut auth.users {
        apply_default_permissions(users, auth.default_permissions.clone());
    }
    Ok(auth)
}

fn read_timeout(key: &str, node: &Node, report: &mut Report) -> ReadResult<f64> {
    let timeout = seconds("authorization", node)?;
    if timeout > LONG_TIMEOUT_SECONDS {
        let written = super::permissions::display_value(&node.value);
        report.warn_misuse(
            key,
            node,
            &format!(
                "timeout of {written} ({timeout:.6} seconds) is high, consider keeping it under 60 seconds. possibly \
                 caused by unquoted duration; use '1m' instead of 1m, for example"
            ),
        );
    }
    Ok(timeout)
}

/// Reads the top-level block.
pub(super) fn read_directive(draft: &mut Draft, node: &Node, report: &mut Report) -> ReadResult<()> {
    let auth = read_block(node, report)?;
    auth.check_secret()?;
    draft.has_authorization = true;
    draft.user.clone_from(&auth.user);
    draft.password.clone_from(&auth.password);
    draft.token.clone_from(&auth.token);
    draft.auth_timeout_seconds = auth.timeout_seconds;
    if let Some((callout, at)) = auth.callout {
        draft.callout = Some(callout);
        draft.key_positions.insert("auth.callout", at);
    }
    let has_user = !auth.user.is_empty() || !auth.password.is_empty();
    if has_user && !auth.token.is_empty() {
        return Err(error_at(node, "Cannot have a user/pass and token"));
    }
    if auth.users.is_none() && draft.users.is_empty() {
        return Ok(());
    }
    if !auth.user.is_empty() {
        return Err(error_at(
            node,
            "Can not have a single user/pass and a users array",
        ));
    }
    if !auth.token.is_empty() {
        return Err(error_at(node, "Can not have a token and a users array"));
    }
    let users = auth.users.unwrap_or_default();
    if users.is_empty() && draft.users.is_empty() && draft.callout.is_none() {
        report.notices.push(format!(
            "{}: authorization defines no users: authentication is disabled",
            node.at
        ));
    }
    match duplicate_user_error(&draft.users, &users) {
        Some(reason) => Err(error_at(node, reason)),
        None => {
            draft.users.extend(users);
            Ok(())
        }
    }
}
