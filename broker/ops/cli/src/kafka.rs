//! `mainstem kafka`.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use mainstem_admin_api::verbs::kafka::{GroupLag, ListLag, PartitionLag};
use serde_json::json;

use super::admin::group::{SHARE_TITLES, share_cells};
use super::admin_request::warn_if_incomplete;
use super::args::Client;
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

fn group_row(group: &GroupLag) -> Vec<String> {
    let texts = [&group.account, &group.group, &group.protocol, &group.state].map(String::clone);
    texts
        .into_iter()
        .chain([group.members.to_string(), group.lag.to_string()])
        .collect()
}

fn partition_row(partition: &PartitionLag) -> Vec<String> {
    vec![
        partition.topic.clone(),
        partition.partition.to_string(),
        print::or_dash(partition.is_committed.then_some(partition.offset)),
        print::or_dash(partition.end),
        print::or_dash(partition.lag),
    ]
}

impl Server {
    pub(super) async fn kafka(&self, Verb::Groups { group, account }: Verb) -> Result<()> {
        let request = json!(ListLag {
            account,
            group: group.clone()
        });
        // The coordinator responds seconds after the other nodes if it waits for a partition's leader.
        let responses = self.collect::<ListLag>(&request, None, self.timeout).await?;
        warn_if_incomplete(&responses, "groups");
        let groups = Vec::from_iter(responses.iter().flat_map(|response| &response.data.data.groups));
        let left_out: u64 = responses.iter().map(|response| response.data.data.left_out).sum();
        let is_complete = left_out == 0
            && responses
                .iter()
                .all(|response| response.nodes <= Some(responses.len() as u64));
        match &group {
            Some(group) if groups.is_empty() => ensure!(!is_complete, "consumer group {group:?} not found"),
            _ if self.as_json => print::json(&groups)?,
            Some(_) => {
                let has_share_group = groups.iter().any(|group| group.is_share_group());
                let rows = groups
                    .iter()
                    .flat_map(|group| &group.partitions)
                    .map(|partition| {
                        let mut row = partition_row(partition);
                        if has_share_group {
                            row.extend(share_cells(partition.share.map(Into::into)));
                        }
                        row
                    });
                let mut titles = vec!["TOPIC", "PARTITION", "OFFSET", "END", "LAG"];
                if has_share_group {
                    titles.extend(SHARE_TITLES);
                }
                print::table(&mut output::stdout(), &titles, rows.collect())?;
            }
            None => {
                let rows = groups.iter().map(|group| group_row(group));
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
