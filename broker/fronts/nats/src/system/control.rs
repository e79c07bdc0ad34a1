//! The requests that change a server: `KICK`, `LDM` and `RELOAD`. Each is audited on the node that performs it.

use std::sync::Arc;
use std::time::Duration;

use front_common::connection_registry::Client;
use mainstem_auth::{AuditEntry, Outcome};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Context;
use super::envelope::Answer;
use super::options::Options;
use super::request::Control;
use crate::connection::Local;
use crate::ops;

/// Timeout of a reload. It is shorter than the request's timeout, so that the audit entry is still written.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(9);

pub(super) async fn perform(context: &Context, action: Control, user: &str, options: &Options) -> Answer {
    let front = &context.front;
    let mut entry = AuditEntry {
        user: user.to_owned(),
        via: "nats",
        account: context.account.name.clone(),
        target: front.server_name(),
        outcome: Outcome::Failed,
        ..AuditEntry::default()
    };
    let cid = options.get("cid").and_then(Value::as_u64);
    let (name, result) = match (action, cid) {
        (Control::Reload, _) => ("config.reload", reload(context, &mut entry).await),
        (_, None) => return Answer::Error(400, "cid must be the ID of a connection".to_owned()),
        (Control::Kick, Some(cid)) => ("connection.close", kick(context, cid, &mut entry).await),
        (Control::LameDuck, Some(cid)) => ("connection.lame_duck", lame_duck(context, cid, &mut entry).await),
    };
    entry.action = name.to_owned();
    entry.error = result.clone().err();
    if result.is_ok() {
        entry.outcome = Outcome::Ok;
    }
    front.access.audit.record(entry);
    result.map_or_else(|error| Answer::Error(500, error), |()| Answer::Done)
}

async fn reload(context: &Context, entry: &mut AuditEntry) -> Result<(), String> {
    let reloaded = async {
        let (request, outcome) = oneshot::channel();
        context.reloads.send(request).await.ok()?;
        outcome.await.ok()
    };
    let outcome = tokio::time::timeout(RELOAD_TIMEOUT, reloaded).await;
    outcome.ok().flatten().unwrap_or_else(|| {
        entry.outcome = Outcome::Unknown;
        Err("the server is busy or stopping: the reload may still happen".to_owned())
    })
}

/// Returns whether a connection of any protocol has the ID `cid`, and records that connection and its account in `entry`.
async fn identify(context: &Context, cid: u64, entry: &mut AuditEntry) -> bool {
    let node = &context.front.node;
    entry.target = format!("connection {cid} on {}", entry.target);
    for (_, source) in &context.connections {
        let account_of = |client: &Client<'_>| Some(Arc::clone(client.principal.account()));
        if let Some(account) = source.collect(node, Some(vec![cid]), account_of).await.first() {
            entry.account.clone_from(&account.name);
            return true;
        }
    }
    if let Some(account) = context.front.leaf.account_of(cid) {
        entry.account = account;
        return true;
    }
    // `/connz` also lists NATS clients that have not logged in.
    let exists = move |_: &_| Local::current().is_some_and(|local| local.pair(cid).is_some());
    node.query_workers(exists).await.contains(&true)
}

async fn kick(context: &Context, cid: u64, entry: &mut AuditEntry) -> Result<(), String> {
    if !identify(context, cid, entry).await {
        return Err("no such client or leafnode id".to_owned());
    }
    for (_, source) in &context.connections {
        source.kick(&context.front.node, cid).await;
    }
    context.front.kick_leaf(cid).await;
    Ok(())
}

/// Asks one NATS client to reconnect to another node.
async fn lame_duck(context: &Context, cid: u64, entry: &mut AuditEntry) -> Result<(), String> {
    if !identify(context, cid, entry).await {
        return Err("no such client id".to_owned());
    }
    let notify = move |_: &_| {
        let pair = Local::current().and_then(|local| local.pair(cid));
        pair.is_some_and(|pair| ops::info::send_lame_duck(&pair.connection, &pair.conn))
    };
    if context.front.node.query_workers(notify).await.contains(&true) {
        Ok(())
    } else {
        Err("client does not support Lame Duck Mode or is not ready to receive the notification".to_owned())
    }
}
