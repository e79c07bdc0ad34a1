//! The `auth_callout` block of `authorization`.

use mainstem_core::config::{CalloutConfig, GLOBAL_ACCOUNT};
use nats_conf::Node;

use super::reading::{ReadResult, Report, array_or, error_at, map_or, text, text_array};
use crate::nkey::{self, Role};

/// Reads the `auth_callout` block. The callout's timeout comes from the enclosing `authorization` block.
pub(super) fn read_block(node: &Node, report: &mut Report) -> ReadResult<CalloutConfig> {
    let mut callout = CalloutConfig::default();
    let keys = map_or(node, "Expected authorization callout to be a map/struct, got %T")?;
    for (key, node) in keys.iter() {
        match key.to_lowercase().as_str() {
            "issuer" => {
                callout.issuer = public_key(node, Role::Account, "user to be a valid public account nkey")?
            }
            "account" | "acc" => text(node)?.clone_into(&mut callout.account),
            "auth_users" | "users" => callout.auth_users = names(node, "auth_users")?,
            "xkey" | "key" => {
                callout.xkey = Some(public_key(node, Role::Curve, "xkey to be a valid public xkey")?)
            }
            "allowed_accounts" => callout.allowed_accounts = names(node, "allowed accounts")?,
            _ if node.is_variable => {}
            _ => report.error(error_at(
                node,
                format_args!("Unknown field {key:?} parsing authorization callout"),
            )),
        }
    }
    if callout.account.is_empty() {
        GLOBAL_ACCOUNT.clone_into(&mut callout.account);
    }
    Ok(callout)
}

fn public_key(node: &Node, role: Role, expected: &str) -> ReadResult<String> {
    let key = text(node)?;
    if !nkey::is_public(key, role) {
        let found = nkey::redact(key);
        return Err(error_at(
            node,
            format_args!("Expected callout {expected}, got {found:?}"),
        ));
    }
    Ok(key.to_owned())
}

fn names(node: &Node, field: &str) -> ReadResult<Vec<String>> {
    array_or(node, &format!("Expected {field} field to be an array, got %T"))?;
    text_array(node)
}
