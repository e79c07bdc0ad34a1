//! `mainstem cluster`.

use std::io::Write as _;

use anyhow::Result;
use serde_json::json;

use super::args::{Cluster, ClusterVerb};
use super::monitoring::Disk;
use super::nodes::{Replication, UnderReplicated, is_not_a_member};
use super::status::{
    Group, METADATA_GROUP, Node, Replica, Status, Unavailable, UnavailableStream, add_states, merge_status,
    shared_names,
};
use super::{Server, print};
use crate::{errln, output};

impl Server {
    pub(super) async fn cluster(&self, command: Cluster) -> Result<()> {
        match command.verb {
            ClusterVerb::Add { node } => self.node_command("ADD", json!({ "node": node })).await,
            ClusterVerb::Drain { node, no_wait } => {
                self.node_command("DRAIN", json!({ "node": node })).await?;
                if !no_wait {
                    self.await_node(&node, &["drained"]).await?;
                    errln!("{node} is drained");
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
                    errln!("{node} was removed from the cluster");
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
            ClusterVerb::Scrub { status } => self.scrub(status).await,
            ClusterVerb::AcceptLoss {
                stream,
                account,
                force,
            } => self.accept_loss(&stream, account.as_deref(), force).await,
            // Handled earlier, without a server connection.
            ClusterVerb::Recover { .. } => Ok(()),
            ClusterVerb::Status => {
                let servers = self.request_all_nodes("$SYS.REQ.SERVER.PING").await?;
                let groups = self.request_all_nodes("$SYS.REQ.SERVER.PING.RAFTZ").await?;
                let mut status = merge_status(&servers, &groups);
                // Node states come from the metadata group, so this request fails without a quorum.
                match self.list_nodes().await {
                    Ok(list) => {
                        add_states(&mut status, &list.nodes);
                        status.replication = list.replication;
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
}

fn print_status(status: &Status) -> Result<()> {
    let mut out = output::stdout();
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
        let disk = node.disk.as_ref().map_or_else(Disk::default, |disk| disk.typed);
        row.extend(
            [disk.stored_bytes, disk.max_store_bytes, disk.free_bytes]
                .map(|bytes| print::bytes(&bytes.into())),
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
    match &status.replication {
        Some(report) => show_replication(&mut out, report),
        None => Ok(()),
    }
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

fn show_replication(out: &mut impl std::io::Write, report: &Replication) -> Result<()> {
    if let count @ 1.. = report.zone_dependent_groups {
        writeln!(
            out,
            "\nGroups that may lose their quorum if one zone fails: {count}"
        )?;
    }
    for (title, count, streams) in [
        (
            "Under-replicated streams",
            report.under_replicated,
            &report.streams,
        ),
        (
            "Kafka partitions configured with one replica",
            report.single_replica_partitions,
            &report.partitions,
        ),
    ] {
        if streams.is_empty() {
            continue;
        }
        writeln!(out, "\n{title}: {count}")?;
        let row = |row: &UnderReplicated| {
            vec![
                row.account.clone(),
                row.stream.clone(),
                row.replicas.to_string(),
                row.wanted.to_string(),
            ]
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
