//! The `mainstem group` command, which administers Kafka consumer groups and share groups.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Api, ListArgs, Row, joined, note, or_dash, section, table, warn};
use crate::amqp::args::AccountArgs;
use crate::kafka::ShareCounts;
use crate::position::Position;
use crate::{Server, confirm, print};

#[derive(Debug, Args)]
pub struct Group {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List consumer groups and share groups, with their lag
    Ls {
        /// Only groups that read this topic
        #[arg(long, value_name = "name")]
        topic: Option<String>,
        /// Sort by name or lag; -lag for descending order
        #[arg(long, value_name = "key", default_value = "name", allow_hyphen_values = true)]
        sort: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show a group's members, their hosts, the lag of each partition, and a share group's settings
    Info { name: String },
    /// Delete a group that has no members, with its offsets
    Rm {
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Move the offsets of a group that has no members
    Reset(Reset),
}

#[derive(Debug, Args)]
struct Reset {
    name: String,
    /// earliest, latest, an offset, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "position")]
    to: Position,
    /// Only this topic. A missing group is then created [default: all topics of the group]
    #[arg(long, value_name = "name")]
    topic: Option<String>,
    /// Only this partition
    #[arg(long, value_name = "number", requires = "topic")]
    partition: Option<u16>,
    /// Create a missing group as a share group, and refuse a consumer group
    #[arg(long)]
    share: bool,
    /// Print the new offsets, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    force: bool,
}

#[derive(Deserialize)]
struct GroupInfo {
    name: String,
    protocol: String,
    state: String,
    members: usize,
    topics: Vec<String>,
    lag: Option<u64>,
    share: Option<ShareCounts>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
    partitions: Vec<Partition>,
    #[serde(default)]
    member_list: Vec<Member>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Partition {
    topic: String,
    partition: i32,
    offset: String,
    committed: bool,
    end_offset: Option<String>,
    lag: Option<u64>,
    /// The ID of the group member that the partition is assigned to.
    owner: Option<String>,
    share: Option<ShareCounts>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    client_id: String,
    host: String,
    connection: Option<String>,
    assignments: Vec<Assignment>,
}

#[derive(Deserialize)]
struct Assignment {
    topic: String,
    partitions: Vec<i32>,
}

#[derive(Deserialize)]
struct OffsetChanges {
    items: Vec<OffsetChange>,
}

#[derive(Deserialize, Serialize)]
struct OffsetChange {
    /// The partition's topic. The CLI fills it in, because each response covers one topic and does not name it.
    #[serde(default)]
    topic: String,
    partition: i32,
    before: Option<String>,
    after: String,
}

impl Row for GroupInfo {
    const TITLES: &[&str] = &["NAME", "PROTOCOL", "STATE", "MEMBERS", "LAG", "TOPICS"];

    fn key(&self) -> &str {
        &self.name
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            or_dash(Some(&self.protocol)),
            self.state.clone(),
            self.members.to_string(),
            or_dash(self.lag),
            joined(&self.topics),
        ]
    }
}

impl Server {
    pub(crate) async fn group(&self, command: Group) -> Result<()> {
        let api = Api {
            server: self,
            account: command.target.account,
        };
        match command.verb {
            Verb::Ls { topic, sort, list } => {
                let params = json!({"topic": topic, "sort": sort});
                api.list::<GroupInfo>("GROUP.LIST", &list, params).await
            }
            Verb::Info { name } => {
                let params = json!({"name": name});
                let group = api.show("GROUP.INFO", &params, print_group).await?;
                group.warnings.iter().for_each(|warning| warn(warning));
                Ok(())
            }
            Verb::Rm { name, force } => {
                confirm(force, &format!("Delete group {name} and its offsets"))?;
                api.change("GROUP.DELETE", &json!({"name": name}), &format!("deleted {name}"))
                    .await
            }
            Verb::Reset(args) => reset(&api, args).await,
        }
    }
}

fn print_group(group: &GroupInfo) -> Result<()> {
    let names = ["Name", "Protocol", "State", "Members", "Lag", "Topics"];
    let mut pairs = Vec::from_iter(names.into_iter().zip(group.cells()));
    let is_share_group = group.protocol == ShareCounts::PROTOCOL;
    if is_share_group {
        let names = ["In flight", "Redelivered", "Awaiting dead letter"];
        pairs.extend(names.into_iter().zip(ShareCounts::cells(group.share)));
    }
    print::pairs(&pairs)?;
    let members = group.member_list.iter().map(|member| {
        let assignments = member.assignments.iter();
        vec![
            member.id.clone(),
            or_dash(Some(&member.client_id)),
            or_dash(Some(&member.host)),
            or_dash(member.connection.as_ref()),
            joined(assignments.map(|held| format!("{} {:?}", held.topic, held.partitions))),
        ]
    });
    section(&["MEMBER", "CLIENT", "HOST", "CONNECTION", "PARTITIONS"], members)?;
    let partitions = group.partitions.iter().map(|partition| {
        let mut row = vec![
            partition.topic.clone(),
            partition.partition.to_string(),
            or_dash(partition.committed.then_some(&partition.offset)),
            or_dash(partition.end_offset.as_ref()),
            or_dash(partition.lag),
        ];
        if is_share_group {
            row.extend(ShareCounts::cells(partition.share));
        } else {
            row.push(or_dash(partition.owner.as_ref()));
        }
        row
    });
    let mut titles = vec!["TOPIC", "PARTITION", "OFFSET", "END", "LAG"];
    if is_share_group {
        titles.extend(ShareCounts::TITLES);
    } else {
        titles.push("MEMBER");
    }
    section(&titles, partitions)?;
    let settings = group.settings.iter();
    section(
        &["SETTING", "VALUE"],
        settings.map(|(name, value)| vec![name.clone(), or_dash(Some(value))]),
    )
}

/// Resets a group's offsets topic by topic. If a topic fails, the changes to earlier topics are still printed.
async fn reset(api: &Api<'_>, args: Reset) -> Result<()> {
    let Reset {
        name, to, dry_run, ..
    } = &args;
    let topics = match &args.topic {
        Some(topic) => vec![topic.clone()],
        None => {
            let group: GroupInfo = api.request("GROUP.INFO", &json!({"name": name})).await?;
            group.topics
        }
    };
    ensure!(!topics.is_empty(), "group {name} has no offsets: pass --topic");
    let partition = args.partition.map(|number| format!(":{number}"));
    confirm(
        args.force || *dry_run,
        &format!(
            "Move group {name} on {}{} to {to}",
            joined(&topics),
            partition.unwrap_or_default()
        ),
    )?;
    let mut params = match to {
        Position::Number(offset) => json!({"to": "position", "position": offset}),
        Position::Time(time) => json!({"to": "time", "time": time.to_string()}),
        end => json!({"to": end.to_string()}),
    };
    params["group"] = json!(name);
    params["partition"] = json!(args.partition);
    params["dry_run"] = json!(dry_run);
    params["share"] = json!(args.share);
    let mut changes = Vec::new();
    let outcome = async {
        for topic in topics {
            params["topic"] = json!(topic);
            let response = api.request::<OffsetChanges>("GROUP.RESET", &params).await;
            let response = response.with_context(|| format!("cannot reset {name} on {topic}"))?;
            changes.extend(response.items.into_iter().map(|change| OffsetChange {
                topic: topic.clone(),
                ..change
            }));
        }
        anyhow::Ok(())
    }
    .await;
    if changes.is_empty() {
        return outcome;
    }
    if api.server.as_json {
        print::json(&changes)?;
    } else {
        let rows = changes.into_iter().map(|change| {
            vec![
                change.topic,
                change.partition.to_string(),
                or_dash(change.before),
                change.after,
            ]
        });
        table(&["TOPIC", "PARTITION", "BEFORE", "AFTER"], rows)?;
    }
    if *dry_run {
        note("dry run: nothing was changed")?;
    }
    outcome
}
