//! The `accounts` block: isolated subject namespaces, each with its own users.

use mainstem_core::config::{AccountConfig, GLOBAL_ACCOUNT, UserConfig};
use nats_conf::{Node, Value};

use super::draft::Draft;
use super::permissions::{display_value, permissions};
use super::reading::{ReadResult, Report, error_at, integer, map_or, text};
use super::users::{apply_default_permissions, duplicate_user_error, users};
use super::{jetstream, mappings, sharing};
use crate::nkey;
use crate::sharing::global_account;

pub(super) fn read_directive(draft: &mut Draft, node: &Node, report: &mut Report) -> ReadResult<()> {
    match &node.value {
        Value::Array(nodes) => read_account_names(draft, nodes, report),
        Value::Map(map) => {
            report.each_key(map, |report, _, name, node| {
                read_account(draft, name, node, report)
            });
            Ok(())
        }
        _ => Err(error_at(node, "Expected map entries for accounts")),
    }
}

fn check_not_reserved(name: &str, node: &Node) -> ReadResult<()> {
    if name == GLOBAL_ACCOUNT {
        Err(error_at(node, format_args!("{name:?} is a Reserved Account")))
    } else {
        Ok(())
    }
}

/// Reads the array form, which lists accounts by name, without users.
fn read_account_names(draft: &mut Draft, nodes: &[Node], report: &mut Report) -> ReadResult<()> {
    for node in nodes {
        let name = text(node)?;
        if let Err(error) = check_not_reserved(name, node) {
            report.error(error);
        } else if draft.accounts.iter().any(|account| account.name == name) {
            report.error(error_at(node, format_args!("Duplicate Account Entry: {name}")));
        } else {
            draft.accounts.push(AccountConfig {
                name: name.to_owned(),
                ..AccountConfig::default()
            });
        }
    }
    Ok(())
}

fn read_account(draft: &mut Draft, name: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    if node.is_variable {
        return Ok(());
    }
    let keys = map_or(node, "Expected map entries for accounts")?;
    check_not_reserved(name, node)?;
    let mut account = AccountConfig {
        name: name.to_owned(),
        ..AccountConfig::default()
    };
    let mut members = Vec::new();
    let mut default_permissions = None;
    report.each_key(keys, |report, key, written, node| {
        match key {
            "nkey" => check_nkey(node)?,
            "users" => members = users(node, report)?,
            "default_permissions" => default_permissions = Some(permissions(node, report)?),
            "limits" => read_limits(&mut account, node, report)?,
            "jetstream" => draft
                .jetstream
                .accounts
                .extend(jetstream::account_limits(name, node, report)?),
            "imports" => {
                account.imports = draft.locate(name, "imports", sharing::read_imports(node, report)?)
            }
            "exports" => {
                account.exports = draft.locate(name, "exports", sharing::read_exports(node, report)?)
            }
            "mappings" | "maps" => {
                account.mappings = draft.locate(name, "mappings", mappings::read_block(node, report)?)
            }
            "msg_trace" | "trace_dest" => check_message_trace(key, node, report)?,
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    draft.accounts.push(account);
    apply_default_permissions(&mut members, default_permissions);
    members
        .iter_mut()
        .for_each(|user| name.clone_into(&mut user.account));
    let users_node = keys
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case("users"))
        .map_or(node, |(_, node)| node);
    add_users(draft, members, users_node)
}

/// Adds an account's users to the global user list, after checking for conflicts.
fn add_users(draft: &mut Draft, members: Vec<UserConfig>, node: &Node) -> ReadResult<()> {
    if !members.is_empty() && !draft.user.is_empty() {
        return Err(error_at(node, "Can not have a single user/pass and accounts"));
    }
    if !members.is_empty() && !draft.token.is_empty() {
        return Err(error_at(node, "Can not have a token and accounts"));
    }
    if let Some(reason) = duplicate_user_error(&draft.users, &members) {
        return Err(error_at(node, reason));
    }
    draft.users.extend(members);
    Ok(())
}

/// Reads the top-level mappings, which are those of the global account.
pub(super) fn read_global_mappings(draft: &mut Draft, node: &Node, report: &mut Report) -> ReadResult<()> {
    let mappings = draft.locate(GLOBAL_ACCOUNT, "mappings", mappings::read_block(node, report)?);
    if !mappings.is_empty() {
        global_account(&mut draft.accounts).mappings = mappings;
    }
    Ok(())
}

fn check_message_trace(key: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    if !matches!(node.value, Value::String(_)) {
        let expected =
            format!("Expected account message trace {key:?} to be a string or a map/struct, got %T");
        map_or(node, &expected)?;
    }
    report.warn_unsupported(node, "message tracing");
    Ok(())
}

fn check_nkey(node: &Node) -> ReadResult<()> {
    match &node.value {
        Value::String(key) if nkey::is_public(key, nkey::Role::Account) => Ok(()),
        other => {
            let found = display_value(other);
            Err(error_at(
                node,
                format_args!("Not a valid public nkey for an account: {found:?}"),
            ))
        }
    }
}

fn read_limits(account: &mut AccountConfig, node: &Node, report: &mut Report) -> ReadResult<()> {
    report.each_key(
        map_or(node, "Expected account limits to be a map/struct, got %T")?,
        |report, key, written, node| {
            match key {
                "max_connections" | "max_conn" => account.max_connections = read_limit(node)?,
                "max_subscriptions" | "max_subs" => {
                    account.max_subscriptions_per_connection = read_limit(node)?
                }
                "max_payload" | "max_pay" => account.max_payload_bytes = read_limit(node)?,
                "max_leafnodes" | "max_leafs" => {
                    if read_limit(node)?.is_some() {
                        report.refuse(node, "a limit on an account's leaf nodes");
                    }
                }
                _ if node.is_variable => {}
                _ => report.error(error_at(
                    node,
                    format_args!("Unknown field {written:?} parsing account limits"),
                )),
            }
            Ok(())
        },
    );
    Ok(())
}

/// Reads a limit; a negative value means no limit.
fn read_limit(node: &Node) -> ReadResult<Option<u32>> {
    let limit = integer(node)?;
    if limit < 0 {
        return Ok(None);
    }
    u32::try_from(limit)
        .map(Some)
        .map_err(|_| error_at(node, "limit is too big"))
}
