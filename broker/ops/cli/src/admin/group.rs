//! The `mainstem group` command, which administers Kafka consumer groups and share groups.

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mainstem_admin_api::messages::{self, OffsetChange, ResetTo};
use mainstem_admin_api::verbs::admin::{DeleteGroup, GetGroup, ListGroups};
use mainstem_admin_api::{Group as GroupInfo, ShareCounts, U64};
use serde::Serialize;

use super::{Api, ListArgs, Row, joined, note, or_dash, section, table, warn};
use crate::amqp::args::AccountArgs;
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

/// The change of one partition's offset. The broker's response covers one topic, and does not name it.
#[derive(Serialize)]
struct Moved {
    topic: String,
    #[serde(flatten)]
    change: OffsetChange,
}

pub(crate) const SHARE_TITLES: [&str; 3] = ["IN FLIGHT", "REDELIVERED", "AWAITING DEAD LETTER"];

pub(crate) fn share_cells(counts: Option<ShareCounts>) -> [String; 3] {
    [
        counts.map(|counts| counts.in_flight),
        counts.map(|counts| counts.redelivered),
        counts.map(|counts| counts.awaiting_dead_letter),
    ]
    .map(print::or_dash)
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
                let fetch = async |list| {
                    api.request(&ListGroups {
                        list,
                        topic: topic.clone(),
                    })
                    .await
                };
                api.list(&list, &sort, fetch).await
            }
            Verb::Info { name } => {
                let group = api.show(&GetGroup { name }, print_group).await?;
                group.warnings.iter().for_each(|warning| warn(warning));
                Ok(())
            }
            Verb::Rm { name, force } => {
                confirm(force, &format!("Delete group {name} and its offsets"))?;
                let success = format!("deleted {name}");
                api.change(&DeleteGroup { name }, &success).await
            }
            Verb::Reset(args) => reset(&api, args).await,
        }
    }
}

fn print_group(group: &GroupInfo) -> Result<()> {
    let names = ["Name", "Protocol", "State", "Members", "Lag", "Topics"];
    let mut pairs = Vec::from_iter(names.into_iter().zip(group.cells()));
    let is_share_group = group.is_share_group();
    if is_share_group {
        let names = ["In flight", "Redelivered", "Awaiting dead letter"];
        pairs.extend(names.into_iter().zip(share_cells(group.share)));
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
            row.extend(share_cells(partition.share));
        } else {
            row.push(or_dash(partition.owner.as_ref()));
        }
        row
    });
    let mut titles = vec!["TOPIC", "PARTITION", "OFFSET", "END", "LAG"];
    if is_share_group {
        titles.extend(SHARE_TITLES);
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
        None => api.request(&GetGroup { name: name.clone() }).await?.topics,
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
    let mut verb = messages::Reset {
        group: Some(name.clone()),
        topic: None,
        partition: args.partition,
        share: args.share,
        stream: None,
        consumer: None,
        to: ResetTo::Earliest,
        position: None,
        time: None,
        dry_run: *dry_run,
    };
    match to {
        Position::Earliest => {}
        Position::Latest => verb.to = ResetTo::Latest,
        Position::Number(offset) => {
            verb.to = ResetTo::Position;
            verb.position = Some(U64(*offset));
        }
        Position::Time(time) => {
            verb.to = ResetTo::Time;
            verb.time = Some(time.to_string());
        }
    }
    let mut changes = Vec::new();
    let outcome = async {
        for topic in topics {
            verb.topic = Some(topic.clone());
            let response = api.request(&verb).await;
            let response = response.with_context(|| format!("cannot reset {name} on {topic}"))?;
            changes.extend(response.items.into_iter().map(|change| Moved {
                topic: topic.clone(),
                change,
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
        let rows = changes.into_iter().map(|Moved { topic, change }| {
            vec![
                topic,
                or_dash(change.partition),
                or_dash(change.before),
                change.after.to_string(),
            ]
        });
        table(&["TOPIC", "PARTITION", "BEFORE", "AFTER"], rows)?;
    }
    if *dry_run {
        note("dry run: nothing was changed")?;
    }
    outcome
}
