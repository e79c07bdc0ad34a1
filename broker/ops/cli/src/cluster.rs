//! `mainstem cluster`.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, bail};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use super::args::{Cluster, ClusterVerb};
use super::nodes::is_not_a_member;
use super::status::{
    Group, METADATA_GROUP, Node, Replica, Status, Unavailable, UnavailableStream, add_states, merge_status,
    shared_names,
};
use super::{Server, print};

/// Timeout for each further node's response once the first has arrived.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    pub(super) async fn cluster(&self, command: Cluster) -> Result<()> {
        match command.verb {
            ClusterVerb::Add { node } => self.node_command("ADD", json!({ "node": node })).await,
            ClusterVerb::Drain { node, no_wait } => {
                self.node_command("DRAIN", json!({ "node": node })).await?;
                if !no_wait {
                    self.await_node(&node, &["drained"]).await?;
                    eprintln!("{node} is drained");
                }
                Ok(())
            }
            ClusterVerb::Remove {
                node,
                force,
                accept_loss,
                no_wait,
            } => {
                let request = json!({ "node": node, "force": force, "accept_loss": accept_loss });
                self.node_command("REMOVE", request).await?;
                if !no_wait {
                    if !force {
                        self.await_node(&node, &[]).await?;
                    }
                    eprintln!("{node} was removed from the cluster");
                }
                Ok(())
            }
            ClusterVerb::Maintenance { node, end, no_wait } => {
                if end {
                    self.end_maintenance(&node).await
                } else {
                    self.begin_maintenance(&node, no_wait).await
                }
            }
            ClusterVerb::Rebalance => self.rebalance().await,
            // Handled earlier, without a server connection.
            ClusterVerb::Recover { .. } => Ok(()),
            ClusterVerb::Status => {
                let servers = self.request_all_nodes("$SYS.REQ.SERVER.PING").await?;
                let groups = self.request_all_nodes("$SYS.REQ.SERVER.PING.RAFTZ").await?;
                let mut status = merge_status(&servers, &groups);
                // Node states come from the metadata group, so this request fails without a quorum.
                match self.node_request("LIST", &json!({})).await {
                    Ok(list) => {
                        add_states(&mut status, list["nodes"].as_array().map_or(&[], Vec::as_slice));
                        status.replication = list["replication"].clone();
                    }
                    Err(error) if is_not_a_member(&error) => {
                        status.removed_node = Some(self.client.server_info().server_name);
                    }
                    Err(_) => {}
                }
                if self.as_json {
                    print::json(&serde_json::to_value(&status)?)
                } else {
                    print_status(&status)
                }
            }
        }
    }

    /// Collects the responses of all nodes to a request. Stops at the node count that the responses report, or on timeout.
    pub(super) async fn request_all_nodes(&self, subject: &str) -> Result<Vec<Value>> {
        let client = &self.client;
        let inbox = client.new_inbox();
        let mut responses = client.subscribe(inbox.clone()).await?;
        client
            .publish_with_reply(subject.to_owned(), inbox, "".into())
            .await?;
        let mut all: Vec<Value> = Vec::new();
        let mut timeout = self.timeout;
        while let Ok(Some(response)) = tokio::time::timeout(timeout, responses.next()).await {
            if response.status == Some(StatusCode::NO_RESPONDERS) {
                bail!("no response: this command requires a system account user (--user, --password)");
            }
            all.push(serde_json::from_slice(&response.payload)?);
            let active_servers = all
                .iter()
                .filter_map(|response| response["statsz"]["active_servers"].as_u64());
            if active_servers
                .max()
                .is_some_and(|active_servers| all.len() as u64 >= active_servers)
            {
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

fn print_status(status: &Status) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let none = || "none".to_owned();
    writeln!(out, "Cluster {}", status.cluster)?;
    writeln!(
        out,
        "Metadata leader: {}",
        status.leader.clone().unwrap_or_else(none)
    )?;
    writeln!(out)?;
    if let Some(name) = &status.removed_node {
        writeln!(
            out,
            "This node, {name}, was removed from the cluster. Its view below is stale, and nodes shown as OFFLINE \
             may be healthy: ask one of them with --server.\n"
        )?;
    }
    let has_zones = status.nodes.iter().any(|node| node.zone.is_some());
    let node = |node: &Node| {
        let mut row = vec![
            node.name.clone(),
            match (node.online, &*node.state) {
                (true, "" | "active") => "online".to_owned(),
                (false, "" | "active") => "OFFLINE".to_owned(),
                (true, state) => state.to_owned(),
                (false, state) => format!("OFFLINE, {state}"),
            },
            node.connections.to_string(),
            node.routes.to_string(),
            print::bytes(&node.memory_bytes.into()),
            node.groups_led.to_string(),
            node.replicas.to_string(),
            node.level.to_string(),
            node.id.clone(),
        ];
        row.extend(has_zones.then(|| node.zone.clone().unwrap_or_else(none)));
        row.extend(
            ["stored_bytes", "max_store_bytes", "free_bytes"].map(|key| match &node.disk[key] {
                Value::Null => "-".to_owned(),
                bytes => print::bytes(bytes),
            }),
        );
        row
    };
    let mut titles = vec![
        "NODE", "STATE", "CLIENTS", "LINKS", "MEMORY", "LEADS", "REPLICAS", "FORMAT", "ID",
    ];
    titles.extend(has_zones.then_some("ZONE"));
    titles.extend(["STORED", "MAX STORE", "DISK FREE"]);
    print::table(&mut out, &titles, status.nodes.iter().map(node).collect())?;
    writeln!(out)?;
    for name in shared_names(&status.nodes) {
        writeln!(
            out,
            "Several nodes are named {name}: use their IDs in commands, and give each a unique server_name.\n"
        )?;
    }
    let group = |group: &Group| {
        vec![
            match &*group.name {
                METADATA_GROUP => "names".to_owned(),
                name => name.to_owned(),
            },
            group.leader.clone().unwrap_or_else(none),
            group.term.to_string(),
            group.committed.to_string(),
            group.streams.to_string(),
            format_replicas(group),
        ]
    };
    let titles = [
        "GROUP",
        "LEADER",
        "TERM",
        "COMMITTED",
        "STREAMS",
        "REPLICAS (LAG)",
    ];
    let in_use = status
        .groups
        .iter()
        .filter(|group| group.streams > 0 || group.name == METADATA_GROUP);
    print::table(&mut out, &titles, in_use.map(group).collect())?;
    show_unavailable(&mut out, &status.unavailable)?;
    show_replication(&mut out, &status.replication)
}

fn show_unavailable(out: &mut impl std::io::Write, unavailable: &Unavailable) -> Result<()> {
    if unavailable.count == 0 {
        return Ok(());
    }
    writeln!(out, "\nUnavailable streams: {}", unavailable.count)?;
    let row = |row: &UnavailableStream| vec![row.account.clone(), row.stream.clone(), row.group.clone()];
    print::table(
        out,
        &["ACCOUNT", "STREAM", "GROUP"],
        unavailable.streams.iter().map(row).collect(),
    )
}

fn show_replication(out: &mut impl std::io::Write, report: &Value) -> Result<()> {
    if let Some(count @ 1..) = report["zone_dependent_groups"].as_u64() {
        writeln!(
            out,
            "\nGroups that may lose their quorum if one zone fails: {count}"
        )?;
    }
    for (title, count, list) in [
        ("Under-replicated streams", "under_replicated", "streams"),
        (
            "Kafka partitions configured with one replica",
            "single_replica_partitions",
            "partitions",
        ),
    ] {
        let Some(streams) = report[list].as_array().filter(|streams| !streams.is_empty()) else {
            continue;
        };
        writeln!(out, "\n{title}: {}", report[count])?;
        let row = |stream: &Value| {
            ["account", "stream", "replicas", "wanted"]
                .map(|key| print::text(&stream[key]))
                .to_vec()
        };
        print::table(
            out,
            &["ACCOUNT", "STREAM", "REPLICAS", "WANTED"],
            streams.iter().map(row).collect(),
        )?;
    }
    Ok(())
}

/// Formats a group's replicas with their lag: `n1 (0), n2 (12), n3 (OFFLINE)`.
pub(super) fn format_replicas(group: &Group) -> String {
    let one = |replica: &Replica| {
        let lag = match (replica.online, replica.lag) {
            (false, _) => "OFFLINE".to_owned(),
            (true, Some(lag)) => lag.to_string(),
            (true, None) => "?".to_owned(),
        };
        format!("{} ({lag})", replica.node)
    };
    group.replicas.iter().map(one).collect::<Vec<_>>().join(", ")
}
