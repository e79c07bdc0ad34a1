//! The `mainstem leaf` command, which shows leaf node connections.

use anyhow::{Result, anyhow};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::args::Client;
use super::monitoring::Report;
use super::response::WithJson;
use super::{Server, print};
use crate::output;

#[derive(Clone, Debug, Args)]
pub struct Leaf {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: LeafVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum LeafVerb {
    /// List the leaf links of all nodes, and the remotes without a link. Requires a system account user
    Ls,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Leafz {
    leafs: Vec<WithJson<Entry>>,
    remotes: Vec<WithJson<Entry>>,
}

/// An entry of a `/leafz` report: a leaf node connection or a configured remote.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: String,
    account: String,
    is_spoke: Option<bool>,
    ip: String,
    port: u16,
    url: Option<String>,
    state: Option<String>,
    rtt: Option<String>,
    in_msgs: Option<u64>,
    out_msgs: Option<u64>,
    pending_bytes: Option<u64>,
    last_error: Option<String>,
    domain_conflict: Option<String>,
}

#[derive(Serialize)]
struct OnNode {
    #[serde(flatten)]
    entry: WithJson<Entry>,
    node: String,
}

const CONNECTED: &str = "connected";
const TITLES: [&str; 11] = [
    "NAME", "ROLE", "ACCOUNT", "NODE", "ADDRESS", "STATE", "RTT", "IN", "OUT", "PENDING", "ERROR",
];

impl Server {
    pub(super) async fn list_leaf_links(&self) -> Result<()> {
        let responses = self.request_all_nodes("$SYS.REQ.SERVER.PING.LEAFZ").await;
        let responses: Vec<Report<Leafz>> = responses.map_err(|error| {
            anyhow!("{error:#}\n/leafz on a node's monitoring port shows its leaf links too")
        })?;
        let mut all = Vec::new();
        for Report { server, data, .. } in responses {
            let down = data.remotes.into_iter();
            let down = down.filter(|remote| remote.state.as_deref() != Some(CONNECTED));
            all.extend(data.leafs.into_iter().chain(down).map(|entry| OnNode {
                entry,
                node: server.name.clone(),
            }));
        }
        all.sort_by_cached_key(|OnNode { entry, node }| {
            (entry.name.clone(), entry.account.clone(), node.clone())
        });
        if self.as_json {
            print::json(&all)
        } else {
            print::table(&mut output::stdout(), &TITLES, all.iter().map(row).collect())
        }
    }
}

fn row(OnNode { entry, node }: &OnNode) -> Vec<String> {
    let address = match &entry.url {
        Some(url) => url.clone(),
        None if entry.ip.contains(':') => format!("[{}]:{}", entry.ip, entry.port),
        None => format!("{}:{}", entry.ip, entry.port),
    };
    vec![
        entry.name.clone(),
        print::or_dash(
            entry
                .is_spoke
                .map(|is_spoke| if is_spoke { "hub" } else { "leaf" }),
        ),
        entry.account.clone(),
        node.clone(),
        address,
        entry.state.as_deref().unwrap_or(CONNECTED).to_owned(),
        print::or_dash(entry.rtt.as_ref()),
        print::or_dash(entry.in_msgs),
        print::or_dash(entry.out_msgs),
        print::or_dash(entry.pending_bytes),
        print::or_dash(entry.last_error.as_ref().or(entry.domain_conflict.as_ref())),
    ]
}
