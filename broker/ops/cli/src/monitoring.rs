//! Monitoring requests on `$SYS.REQ.SERVER.PING`, which every node answers, and their responses.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::Server;
use crate::jetstream::nullable;
use crate::response::WithJson;

/// Timeout for each further node's response once the first has arrived.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One node's response. A plain ping has `statsz`, and the other requests have `data`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, bound = "T: Default + Deserialize<'de>")]
pub struct Report<T = IgnoredAny> {
    pub server: Sender,
    pub statsz: Stats,
    #[serde(deserialize_with = "nullable")]
    pub data: T,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Sender {
    pub name: String,
    /// The ID of the responding server process, which differs from its Raft node ID.
    pub id: String,
    pub cluster: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Stats {
    pub connections: u64,
    pub mem: u64,
    #[serde(deserialize_with = "nullable")]
    pub routes: Vec<IgnoredAny>,
    active_servers: Option<usize>,
}

/// A node's Raft groups, by account and name.
pub type Raftz = BTreeMap<String, BTreeMap<String, GroupView>>;

impl Report<Raftz> {
    /// Lists the node's Raft groups in all accounts, with their names.
    pub fn groups(&self) -> impl Iterator<Item = (&String, &GroupView)> {
        self.data.values().flatten()
    }
}

/// One node's view of a Raft group.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct GroupView {
    /// The Raft node ID of the node that reports.
    pub id: String,
    state: String,
    /// The leader's Raft node ID.
    pub leader: Option<String>,
    pub term: u64,
    pub committed: u64,
    pub streams: u64,
    /// The Raft group's other members, by Raft node ID.
    #[serde(deserialize_with = "nullable")]
    pub peers: BTreeMap<String, Peer>,
    /// The node's disk usage. Only the metadata Raft group reports this field and `unavailable`.
    pub disk: Option<WithJson<Disk>>,
    /// The Raft groups that cannot serve their streams, by name.
    pub unavailable: BTreeMap<String, UnavailableGroup>,
}

impl GroupView {
    pub fn is_leader(&self) -> bool {
        self.state == "LEADER"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Peer {
    pub name: String,
    /// Whether the Raft peer is connected. nats-server does not send this field.
    pub connected: Option<bool>,
    /// The peer's replication lag, which only the Raft leader reports.
    pub lag: Option<u64>,
    /// The last log index replicated to the peer. nats-server sends this instead of `lag`.
    pub last_replicated_index: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Disk {
    pub stored_bytes: Option<u64>,
    pub max_store_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct UnavailableGroup {
    pub streams: u64,
    /// The account and name of the first few streams in the unavailable Raft group.
    pub stream_names: Vec<(String, String)>,
    pub peers: BTreeMap<String, Peer>,
}

impl Server {
    /// Collects the responses of all nodes to a request. Stops at the node count that the responses report, or on timeout.
    pub(super) async fn request_all_nodes<T: Default + DeserializeOwned>(
        &self,
        subject: &str,
    ) -> Result<Vec<Report<T>>> {
        let client = &self.client;
        let inbox = client.new_inbox();
        let mut responses = client.subscribe(inbox.clone()).await?;
        client
            .publish_with_reply(subject.to_owned(), inbox, "".into())
            .await?;
        let mut all: Vec<Report<T>> = Vec::new();
        let mut timeout = self.timeout;
        while let Ok(Some(response)) = tokio::time::timeout(timeout, responses.next()).await {
            if response.status == Some(StatusCode::NO_RESPONDERS) {
                bail!(
                    "no response: this command requires a system account user (--user and --password, or --creds)"
                );
            }
            all.push(serde_json::from_slice(&response.payload)?);
            let nodes = all.iter().filter_map(|report| report.statsz.active_servers).max();
            if nodes.is_some_and(|nodes| all.len() >= nodes) {
                break;
            }
            timeout = NEXT_RESPONSE_TIMEOUT;
        }
        if all.is_empty() {
            bail!("no server responded to {subject}")
        } else {
            Ok(all)
        }
    }
}
