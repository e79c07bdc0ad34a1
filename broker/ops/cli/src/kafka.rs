//! `mainstem kafka`.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::args::Client;
use super::desk::print_json;
use super::{Server, print, tame};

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
        let question = json!({"group": group, "account": account});
        let answers = self
            .ask_desk(("$JS.API.KAFKA.", "GROUPS"), &question, None)
            .await?;
        let groups: Vec<&Value> = answers
            .iter()
            .flat_map(|answer| items(&answer["data"]["groups"]))
            .collect();
        let left_out: u64 = answers
            .iter()
            .filter_map(|answer| answer["data"]["left_out"].as_u64())
            .sum();
        let is_whole = left_out == 0
            && answers
                .iter()
                .all(|answer| answer["nodes"].as_u64() <= Some(answers.len() as u64));
        match &group {
            Some(group) if groups.is_empty() => ensure!(!is_whole, "consumer group {group:?} not found"),
            _ if self.as_json => print_json(&json!(groups))?,
            Some(_) => {
                let partitions = groups.iter().flat_map(|group| items(&group["partitions"]));
                table(&["TOPIC", "PARTITION", "OFFSET", "END", "LAG"], partitions)?;
            }
            None => table(
                &["ACCOUNT", "GROUP", "PROTOCOL", "STATE", "MEMBERS", "LAG"],
                groups.into_iter(),
            )?,
        }
        ensure!(
            left_out == 0,
            "response truncated, {left_out} groups omitted: use kafka-consumer-groups.sh to list all"
        );
        ensure!(
            is_whole,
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
            .map(|title| tame::cell(&row[title.to_lowercase()]))
            .collect()
    };
    print::table(&mut std::io::stdout().lock(), titles, rows.map(row).collect())
}
