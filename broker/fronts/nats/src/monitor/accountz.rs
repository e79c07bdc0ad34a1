//! `/accountz` and `/accstatz`: accounts and their traffic.

use std::time::SystemTime;

use mainstem_text::time::timestamp;
use serde::Serialize;

use super::BadRequest;
use super::format::is_default;
use super::snapshot::{AccountSnapshot, ServerSnapshot, Sharing};
use super::subsz::SublistStats;

/// The `/accountz` response: all account names, or one account's details.
#[derive(Clone, Debug, Serialize)]
pub struct Accountz {
    server_id: String,
    now: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    system_account: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accounts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account_detail: Option<AccountInfo>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct AccountInfo {
    account_name: String,
    update_time: String,
    #[serde(skip_serializing_if = "is_default")]
    is_system: bool,
    expired: bool,
    complete: bool,
    jetstream_enabled: bool,
    leafnode_connections: usize,
    client_connections: usize,
    subscriptions: usize,
    #[serde(flatten)]
    sharing: Sharing,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwt: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_key: Option<String>,
    name_tag: String,
    sublist_stats: SublistStats,
}

/// The `/accstatz` response.
#[derive(Clone, Debug, Serialize)]
pub struct AccountStatz {
    server_id: String,
    now: String,
    account_statz: Vec<AccountStat>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct AccountStat {
    acc: String,
    name: String,
    conns: usize,
    leafnodes: usize,
    total_conns: usize,
    num_subscriptions: usize,
    sent: DataStats,
    received: DataStats,
    slow_consumers: u64,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct DataStats {
    #[serde(flatten)]
    all: MsgBytes,
    gateways: MsgBytes,
    routes: MsgBytes,
    leafs: MsgBytes,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct MsgBytes {
    msgs: u64,
    bytes: u64,
}

/// Lists all account names, or one account's details. An unknown name is an error.
pub fn accountz(
    server: &ServerSnapshot,
    now: SystemTime,
    accounts: &[AccountSnapshot],
    requested: Option<&str>,
) -> Result<Accountz, BadRequest> {
    let mut response = Accountz {
        server_id: server.server_id.clone(),
        now: timestamp(now),
        system_account: server.system_account.clone(),
        accounts: Vec::new(),
        account_detail: None,
    };
    match requested {
        None => response.accounts = accounts.iter().map(|account| account.name.clone()).collect(),
        Some(name) => {
            let account = accounts.iter().find(|account| account.name == name);
            let account = account.ok_or_else(|| BadRequest(format!("Account {name} does not exist")))?;
            response.account_detail = Some(account_info(account));
        }
    }
    Ok(response)
}

fn account_info(account: &AccountSnapshot) -> AccountInfo {
    let jwt = account.jwt.as_ref();
    AccountInfo {
        account_name: account.name.clone(),
        update_time: timestamp(account.updated),
        is_system: account.is_system,
        expired: jwt.is_some_and(|jwt| jwt.is_expired),
        complete: account.sharing.is_complete(),
        jetstream_enabled: account.jetstream,
        leafnode_connections: account.leaf_links,
        client_connections: account.connections,
        subscriptions: account.interest.subscriptions,
        sharing: account.sharing.clone(),
        jwt: jwt.map(|jwt| jwt.text.clone()),
        issuer_key: jwt.map(|jwt| jwt.issuer.clone()),
        name_tag: jwt.map_or(&account.name, |jwt| &jwt.name).clone(),
        sublist_stats: SublistStats::sum([&account.interest].into_iter()),
    }
}

/// Reports the traffic of accounts with connections, or of all accounts if `unused`.
#[must_use]
pub fn accstatz(
    server_id: &str,
    now: SystemTime,
    accounts: &[AccountSnapshot],
    unused: bool,
) -> AccountStatz {
    let selected = accounts
        .iter()
        .filter(|account| unused || account.connections + account.leaf_links > 0);
    AccountStatz {
        server_id: server_id.into(),
        now: timestamp(now),
        account_statz: selected.map(account_stat).collect(),
    }
}

pub(crate) fn account_stat(account: &AccountSnapshot) -> AccountStat {
    let traffic = &account.traffic;
    let leaf = &account.leaf_traffic;
    AccountStat {
        acc: account.name.clone(),
        name: account.name.clone(),
        conns: account.connections,
        leafnodes: account.leaf_links,
        total_conns: account.connections + account.leaf_links,
        num_subscriptions: account.interest.subscriptions,
        sent: DataStats::new(
            (traffic.out_messages, traffic.out_bytes),
            (leaf.out_messages, leaf.out_bytes),
        ),
        received: DataStats::new(
            (traffic.in_messages, traffic.in_bytes),
            (leaf.in_messages, leaf.in_bytes),
        ),
        slow_consumers: account.slow_consumers,
    }
}

impl DataStats {
    fn new(all: (u64, u64), leafs: (u64, u64)) -> Self {
        let [all, leafs] = [all, leafs].map(|(msgs, bytes)| MsgBytes { msgs, bytes });
        let none = MsgBytes::default();
        Self {
            all,
            gateways: none,
            routes: none,
            leafs,
        }
    }
}
