//! `mainstem kafka`.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;

use super::admin_request::{NodeResponse, warn_if_incomplete};
use super::args::Client;
use super::response::WithJson;
use super::{Server, escape, print};
use crate::{errln, output};

#[derive(Debug, Args)]
pub struct Kafka {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List consumer groups and share groups with their lag, or the partitions of one group
    Groups {
        group: Option<String>,
        /// Only this account (for system account users)
        #[arg(long)]
        account: Option<String>,
    },
}

/// The groups that one node coordinates.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Groups {
    groups: Vec<WithJson<GroupLag>>,
    left_out: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GroupLag {
    account: String,
    group: String,
    protocol: String,
    state: String,
    members: u64,
    lag: Option<i64>,
    unavailable_partitions: u64,
    partitions: Vec<PartitionLag>,
}

#[derive(Deserialize)]
struct PartitionLag {
    topic: String,
    partition: i32,
    offset: Option<i64>,
    committed: bool,
    end: Option<i64>,
    lag: Option<i64>,
    #[serde(flatten)]
    share: Option<ShareCounts>,
}

/// The states of a share group's unfinished records.
#[derive(Clone, Copy, Deserialize)]
pub(crate) struct ShareCounts {
    in_flight: u64,
    redelivered: u64,
    awaiting_dead_letter: u64,
}

impl ShareCounts {
    /// The protocol of the groups that have these counts.
    pub(crate) const PROTOCOL: &str = "share";
    pub(crate) const TITLES: [&str; 3] = ["IN FLIGHT", "REDELIVERED", "AWAITING DEAD LETTER"];

    pub(crate) fn cells(counts: Option<Self>) -> [String; 3] {
        [
            counts.map(|counts| counts.in_flight),
            counts.map(|counts| counts.redelivered),
            counts.map(|counts| counts.awaiting_dead_letter),
        ]
        .map(print::or_dash)
    }
}

impl GroupLag {
    fn row(&self) -> Vec<String> {
        let texts = [&self.account, &self.group, &self.protocol, &self.state].map(String::clone);
        texts
            .into_iter()
            .chain([self.members.to_string(), print::or_dash(self.lag)])
            .collect()
    }
}

impl PartitionLag {
    fn row(&self) -> Vec<String> {
        let offset = self.offset.filter(|_| self.committed);
        let offsets = [offset, self.end, self.lag].map(print::or_dash);
        [self.topic.clone(), self.partition.to_string()]
            .into_iter()
            .chain(offsets)
            .collect()
    }
}

impl Server {
    pub(super) async fn kafka(&self, Verb::Groups { group, account }: Verb) -> Result<()> {
        let request = json!({"group": group, "account": account});
        // The coordinator responds seconds after the other nodes if it waits for a partition's leader.
        let responses: Vec<NodeResponse<WithJson<Groups>>> = self
            .admin_request_within(("$JS.API.KAFKA.", "GROUPS"), &request, None, self.timeout)
            .await?;
        warn_if_incomplete(&responses, "groups");
        let groups = Vec::from_iter(responses.iter().flat_map(|response| &response.data.groups));
        let left_out: u64 = responses.iter().map(|response| response.data.left_out).sum();
        let is_complete = left_out == 0
            && responses
                .iter()
                .all(|response| response.nodes <= Some(responses.len() as u64));
        match &group {
            Some(group) if groups.is_empty() => ensure!(!is_complete, "consumer group {group:?} not found"),
            _ if self.as_json => print::json(&groups)?,
            Some(_) => {
                let has_share_group = groups.iter().any(|group| group.protocol == ShareCounts::PROTOCOL);
                let rows = groups
                    .iter()
                    .flat_map(|group| &group.partitions)
                    .map(|partition| {
                        let mut row = partition.row();
                        if has_share_group {
                            row.extend(ShareCounts::cells(partition.share));
                        }
                        row
                    });
                let mut titles = vec!["TOPIC", "PARTITION", "OFFSET", "END", "LAG"];
                if has_share_group {
                    titles.extend(ShareCounts::TITLES);
                }
                print::table(&mut output::stdout(), &titles, rows.collect())?;
            }
            None => {
                let rows = groups.iter().map(|group| group.row());
                let titles = ["ACCOUNT", "GROUP", "PROTOCOL", "STATE", "MEMBERS", "LAG"];
                print::table(&mut output::stdout(), &titles, rows.collect())?;
            }
        }
        for group in &groups {
            if let count @ 1.. = group.unavailable_partitions {
                let name = escape::text(&group.group);
                errln!("warning: the lag of group {name} omits unavailable partitions: {count}");
            }
        }
        ensure!(
            left_out == 0,
            "response truncated, {left_out} groups omitted: use kafka-consumer-groups.sh to list all"
        );
        ensure!(
            is_complete,
            "some nodes did not respond in time: groups may be missing"
        );
        Ok(())
    }
}
