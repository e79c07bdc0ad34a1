//! `$SYS` queries about one account. The request's subject selects the account, and its options cannot override that.

use std::slice;
use std::sync::Arc;
use std::time::SystemTime;

use front_common::connection_registry::{Client, truncate_name};
use mainstem_core::account::{Account, AccountId};
use mainstem_core::subject;
use serde_json::Value;

use super::envelope::{Answer, TypedEvent};
use super::options::{self, Options};
use super::request::{AccountQuery, PING, account_name};
use super::{Context, respond, user_info};
use crate::collect::{account_snapshots, convert_traffic, wall_clock};
use crate::monitor::snapshot::{AccountSnapshot, ClientKind, ConnSnapshot, SubSnapshot};
use crate::monitor::{self, BadRequest, ConnzOptions, SubszOptions};

/// Maximum connections or subscriptions per response to a request from outside the system account.
const MAX_TENANT_PAGE: usize = 1024;

pub(super) fn find(context: &Context, token: &str) -> Option<Arc<Account>> {
    context.front.node.accounts.by_name(&account_name(token)?)
}

pub(super) async fn answer(
    context: &Context,
    token: &str,
    query: AccountQuery,
    mut options: Options,
    is_from_tenant: bool,
) -> Answer {
    let account = find(context, token);
    let name = account.as_ref().map_or(token, |account| &account.name);
    for key in ["acc", "account"] {
        options.insert(key.to_owned(), name.into());
    }
    let refuse = |problem: BadRequest| Answer::Error(400, problem.0);
    match (query, &account) {
        (AccountQuery::Leafs, _) => {
            // Only the system account sees the subscribed subjects, because they include the inboxes of other users.
            let with_subjects = options::is_set(&options, "subscriptions") && !is_from_tenant;
            Answer::data(&context.front.leafz(Some(name), with_subjects).await)
        }
        (AccountQuery::Connections, _) => {
            let id = account.as_ref().map(|account| account.id);
            let answer = connections(context, id, &options, is_from_tenant).await;
            answer.unwrap_or_else(refuse)
        }
        (AccountQuery::Subscriptions, _) => {
            options.insert("subscriptions".to_owned(), true.into());
            options.remove("subscriptions_detail");
            let answer = subscriptions(context, account.as_slice(), &options, is_from_tenant).await;
            answer.unwrap_or_else(refuse)
        }
        // `PING` selects all accounts, but an importing account that is itself named PING must not see the others' statistics.
        (AccountQuery::Stats, None) if token == PING && !(is_from_tenant && has_account(context, PING)) => {
            stats(context, &listed_accounts(context, &options), &options).await
        }
        (AccountQuery::Stats, _) => stats(context, account.as_slice(), &options).await,
        (AccountQuery::ConnectionCount, Some(account)) if is_active(context, account) => {
            let snapshots = account_snapshots(&context.front, slice::from_ref(account)).await;
            let event = |snapshot| Answer::Bare(connections_event(context, snapshot));
            snapshots.first().map_or(Answer::None, event)
        }
        (AccountQuery::ConnectionCount, _) => Answer::None,
        (AccountQuery::JetStream, None) => Answer::Error(500, format!("account {name:?} not found")),
        (AccountQuery::JetStream, Some(_)) => jetstream(context, name, options).await,
        (AccountQuery::Info, _) => {
            let server = context.source.server().await;
            let snapshots = account_snapshots(&context.front, account.as_slice()).await;
            match monitor::accountz(&server, SystemTime::now(), &snapshots, Some(name)) {
                Ok(accountz) => Answer::data(&accountz.account_detail),
                Err(problem) => Answer::Error(500, problem.0),
            }
        }
    }
}

/// Whether the account has clients or leaf links on this node.
pub(super) fn is_active(context: &Context, account: &Account) -> bool {
    account.connections() > 0 || context.front.leaf.account_link_count(&account.name) > 0
}

fn has_account(context: &Context, name: &str) -> bool {
    context.front.node.accounts.by_name(name).is_some()
}

/// The event with an account's connections and traffic on this node.
pub(super) fn connections_event(context: &Context, account: &AccountSnapshot) -> String {
    let event = TypedEvent::new(&context.front, "account_connections", SystemTime::now());
    event.with(&monitor::account_stat(account))
}

/// The accounts that the option `accounts` names, or all.
fn listed_accounts(context: &Context, options: &Options) -> Vec<Arc<Account>> {
    let names = options.get("accounts").and_then(Value::as_array);
    let is_listed = |account: &&Arc<Account>| {
        names.is_none_or(|names| names.is_empty() || names.iter().any(|name| *name == *account.name))
    };
    let all = context.front.node.accounts.all();
    all.iter().filter(is_listed).cloned().collect()
}

/// Answers an account `STATZ` query. As in nats-server, a node where the accounts have no connections does not respond, unless
/// `include_unused` is set.
async fn stats(context: &Context, accounts: &[Arc<Account>], options: &Options) -> Answer {
    let unused = options::is_set(options, "include_unused");
    let mut accounts = accounts.to_vec();
    accounts.retain(|account| unused || is_active(context, account));
    if accounts.is_empty() && !unused {
        return Answer::None;
    }
    let front = &context.front;
    let snapshots = account_snapshots(front, &accounts).await;
    Answer::data(&monitor::accstatz(
        &front.server_id,
        SystemTime::now(),
        &snapshots,
        true,
    ))
}

async fn connections(
    context: &Context,
    account: Option<AccountId>,
    options: &Options,
    is_from_tenant: bool,
) -> Result<Answer, BadRequest> {
    let is_listed = ["subscriptions", "subscriptions_detail"]
        .iter()
        .any(|name| options::is_set(options, name));
    let limit = if is_listed { usize::MAX } else { 0 };
    let mut options = ConnzOptions::parse(&options::query("/connz", options))?;
    let filter = options.connection_filter();
    let is_open_wanted = filter.open;
    let mut connections = context.source.connections(filter).await;
    let others = context.connections.iter();
    for &(protocol, ref source) in others.filter(|(protocol, _)| is_open_wanted && *protocol != "nats") {
        let describe = move |client: &Client<'_>| {
            let is_wanted = Some(client.principal.account().id) == account && client.peer.port() != 0;
            is_wanted.then(|| snapshot(protocol, client, limit))
        };
        connections.extend(source.collect(&context.front.node, None, describe).await);
    }
    if is_from_tenant {
        options.limit = options.limit.min(MAX_TENANT_PAGE);
        for connection in &mut connections {
            hide_inboxes(&mut connection.subscriptions);
        }
    }
    let server_id = &context.front.server_id;
    Ok(Answer::data(&monitor::connz(
        server_id,
        SystemTime::now(),
        connections,
        &options,
    )))
}

/// Describes a non-NATS connection. Up to `limit` subscriptions are listed, because the `nats` CLI counts the entries. Their
/// subjects are placeholders, because [`hide_inboxes`] can mask only NATS subjects.
fn snapshot(protocol: &'static str, client: &Client<'_>, limit: usize) -> ConnSnapshot {
    let unnamed = SubSnapshot {
        subject: format!("({protocol})"),
        cid: client.id,
        ..SubSnapshot::default()
    };
    let name = truncate_name(client.profile.name).to_owned();
    let [lang, version] = client.profile.software.map(|text| truncate_name(text).to_owned());
    let is_mqtt = protocol == "mqtt";
    ConnSnapshot {
        cid: client.id,
        kind: ClientKind::Other(protocol),
        ip: client.peer.ip().to_string(),
        port: client.peer.port(),
        start: client.since,
        last_activity: client.last_activity.map_or(client.since, wall_clock),
        end: None,
        rtt: None,
        pending_bytes: client.pending_bytes,
        traffic: convert_traffic(client.traffic),
        stalls: 0,
        subscription_count: client.profile.subscriptions,
        subscriptions: vec![unnamed; client.profile.subscriptions.min(limit)],
        mqtt_client: is_mqtt.then(|| name.clone()),
        name: if is_mqtt { String::new() } else { name },
        lang,
        version,
        tls: None,
        authorized_user: user_info::user_of(client.principal).map(str::to_owned),
        account: Some(client.principal.account().name.clone()),
    }
}

async fn subscriptions(
    context: &Context,
    account: &[Arc<Account>],
    options: &Options,
    is_from_tenant: bool,
) -> Result<Answer, BadRequest> {
    let mut options = SubszOptions::parse(&options::query("/subsz", options))?;
    let mut subscriptions = context.source.subscriptions(options.account.clone()).await;
    if is_from_tenant {
        options.limit = options.limit.min(MAX_TENANT_PAGE);
        hide_inboxes(&mut subscriptions);
    }
    let front = &context.front;
    let snapshots = account_snapshots(front, account).await;
    let now = SystemTime::now();
    Ok(Answer::data(&monitor::subsz(
        &front.server_id,
        now,
        &snapshots,
        Some(subscriptions),
        &options,
    )))
}

/// Masks inbox subjects, because a user who knows an inbox can read its responses. Must run before filtering by subject, which
/// would also reveal inboxes.
fn hide_inboxes(subscriptions: &mut [SubSnapshot]) {
    for subscription in subscriptions {
        if subject::is_inbox(subscription.subject.as_bytes()) {
            subscription.subject = "_INBOX.>".to_owned();
        }
    }
}

async fn jetstream(context: &Context, name: &str, mut options: Options) -> Answer {
    for key in ["offset", "limit", "leader_only"] {
        options.remove(key);
    }
    let jsz = match respond::monitor(context, "/jsz", &options).await {
        Answer::Data(jsz) => serde_json::from_str::<Value>(&jsz).unwrap_or_default(),
        other => return other,
    };
    match &jsz["account_details"][0] {
        _ if jsz["disabled"] == true => Answer::Error(500, "jetstream not enabled".to_owned()),
        Value::Null => Answer::Error(500, format!("account {name:?} not jetstream enabled")),
        detail => Answer::data(detail),
    }
}
