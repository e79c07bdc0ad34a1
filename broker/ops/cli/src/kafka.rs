//! `mainstem kafka`.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::admin_request::print_json;
use super::args::Client;
use super::{Server, escape, print};

#[derive(Debug, Args)]
pub struct Kafka {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List consumer groups and their lag, or the partitions of one group
    Groups {
        group: Option<String>,
        /// Only this account (for system account users)
        #[arg(long)]
        account: Option<String>,
    },
}

impl Server {
    pub(super) async fn kafka(&self, Verb::Groups { group, account }: Verb) -> Result<()> {
        let request = json!({"group": group, "account": account});
        // The coordinator responds seconds after the other nodes if it waits for a partition's leader.
        let responses = self
            .admin_request_within(("$JS.API.KAFKA.", "GROUPS"), &request, None, self.timeout)
            .await?;
        let groups: Vec<&Value> = responses
            .iter()
            .flat_map(|response| items(&response["data"]["groups"]))
            .collect();
        let left_out: u64 = responses
            .iter()
            .filter_map(|response| response["data"]["left_out"].as_u64())
            .sum();
        let is_complete = left_out == 0
            && responses
                .iter()
                .all(|response| response["nodes"].as_u64() <= Some(responses.len() as u64));
        match &group {
            Some(group) if groups.is_empty() => ensure!(!is_complete, "consumer group {group:?} not found"),
            _ if self.as_json => print_json(&json!(groups))?,
            Some(_) => {
                let partitions = groups.iter().flat_map(|group| items(&group["partitions"]));
                let mut partitions: Vec<Value> = partitions.cloned().collect();
                for partition in &mut partitions {
                    if partition["committed"] == false {
                        partition["offset"] = Value::Null;
                    }
                }
                table(&["TOPIC", "PARTITION", "OFFSET", "END", "LAG"], partitions.iter())?;
            }
            None => table(
                &["ACCOUNT", "GROUP", "PROTOCOL", "STATE", "MEMBERS", "LAG"],
                groups.iter().copied(),
            )?,
        }
        for group in &groups {
            if let Some(count @ 1..) = group["unavailable_partitions"].as_u64() {
                let name = escape::cell(&group["group"]);
                eprintln!("warning: the lag of group {name} omits unavailable partitions: {count}");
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

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn table<'a>(titles: &[&str], rows: impl Iterator<Item = &'a Value>) -> Result<()> {
    let row = |row: &Value| {
        titles
            .iter()
            .map(|title| escape::cell(&row[title.to_lowercase()]))
            .collect()
    };
    print::table(&mut std::io::stdout().lock(), titles, rows.map(row).collect())
}
