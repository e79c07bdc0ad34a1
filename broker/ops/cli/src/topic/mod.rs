//! `mainstem topic`.

mod consume;

use anyhow::{Context as _, Result, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::{Args, Subcommand};
use mainstem_admin_api::verbs;
use mainstem_admin_api::verbs::topics::{
    Changed, CreateTopic, DeleteTopic, GetTopic, ListTopics, Produce, ProduceBatch, Produced, PurgeTopic,
    RecordTemplate, TopicChange, TopicRow, UpdateTopic,
};

use self::consume::Consume;
use crate::admin::{joined, note, warn};
use crate::args::Client;
use crate::data_loss::send_guarded;
use crate::lines::{FailedLine, Line};
use crate::pubsub::Content;
use crate::{Server, confirm, output, print};

/// Maximum record value size: its Base64 encoding must fit in an admin request.
const MAX_VALUE_BYTES: usize = 180 << 10;

#[derive(Debug, Args)]
pub struct Topic {
    #[command(flatten)]
    pub client: Client,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List topics
    #[command(visible_alias = "list")]
    Ls,
    /// Create a topic
    #[command(visible_alias = "add")]
    Create {
        #[command(flatten)]
        settings: Settings,
        /// Replication factor
        #[arg(long, value_name = "count")]
        replicas: Option<i16>,
    },
    /// Show a topic's offsets and settings
    #[command(visible_alias = "describe")]
    Info { topic: String },
    /// Change settings or add partitions
    #[command(visible_aliases = ["edit", "alter"])]
    Update {
        #[command(flatten)]
        settings: Settings,
        /// Do not ask for confirmation if the change can delete messages
        #[arg(long, short)]
        force: bool,
    },
    /// Delete all records of a topic. Its offsets continue
    Purge {
        topic: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Delete a topic and its records
    #[command(visible_alias = "delete")]
    Rm {
        topic: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Append a record of up to 180 KiB, or one for each line, and wait for the commit
    Produce {
        topic: String,
        #[command(flatten)]
        content: Content,
        /// The record key, which selects the partition
        #[arg(long, short)]
        key: Option<String>,
    },
    /// Print records, as [partition:offset] key: value
    Consume(Consume),
}

#[derive(Debug, Args)]
pub struct Settings {
    topic: String,
    /// Number of partitions
    #[arg(long, value_name = "count")]
    partitions: Option<i32>,
    /// A topic setting, such as retention.ms=7d or retention.bytes=1GB; an empty value restores the default
    #[arg(long, value_name = "name=value", value_parser = setting)]
    config: Vec<(String, Option<String>)>,
}

fn setting(text: &str) -> Result<(String, Option<String>)> {
    let (name, value) = text.split_once('=').context("expected name=value")?;
    let value = mainstem_declarations::kinds::topic::expand_unit(name, value);
    Ok((name.into(), Some(value).filter(|value| !value.is_empty())))
}

impl Settings {
    fn change(self, replicas: Option<i16>) -> TopicChange {
        TopicChange {
            topic: self.topic,
            partitions: self.partitions,
            replicas,
            config: self.config,
        }
    }
}

impl Server {
    pub(super) async fn topic(&self, verb: Verb) -> Result<()> {
        match verb {
            Verb::Ls => self.list_topics().await,
            Verb::Create { settings, replicas } => {
                let verb = CreateTopic(settings.change(replicas));
                self.change_topic(&verb.0.topic, &verb).await
            }
            Verb::Info { topic } => self.show_topic(&topic).await,
            Verb::Update { settings, force } => {
                self.look_up_topic(&settings.topic).await?;
                let change = settings.change(None);
                let send = async |refuse_data_loss| {
                    let verb = UpdateTopic {
                        change: change.clone(),
                        refuse_data_loss,
                    };
                    self.change_topic(&change.topic, &verb).await
                };
                send_guarded(force, send).await
            }
            Verb::Purge { topic, force } => {
                let prompt = match self.look_up_topic(&topic).await?.stream {
                    Some(stream) => format!("Delete all messages of the JetStream stream {stream}"),
                    None => format!("Delete all records of topic {topic}"),
                };
                confirm(force, &prompt)?;
                let done = self
                    .topic_request(&topic, &PurgeTopic { topic: topic.clone() })
                    .await?;
                let records = print::count(done.purged, "record", "records");
                self.report_success(&done, &format!("deleted {records} from {topic}"))
            }
            Verb::Rm { topic, force } => {
                let listed = self.look_up_topic(&topic).await?;
                if let Some(warning) = &listed.deletion_warning {
                    warn(warning);
                }
                let prompt = match listed.stream {
                    Some(stream) => {
                        format!("Delete the JetStream stream {stream} with its messages and consumers")
                    }
                    None => format!("Delete topic {topic} and all its records"),
                };
                confirm(force, &prompt)?;
                self.change_topic(&topic, &DeleteTopic { topic: topic.clone() })
                    .await
            }
            Verb::Produce { topic, content, key } if content.lines => {
                self.produce_lines(RecordTemplate {
                    topic,
                    partition: None,
                    key,
                    headers: content.headers,
                })
                .await
            }
            Verb::Produce { topic, content, key } => {
                let value = BASE64_STANDARD.encode(content.payload(MAX_VALUE_BYTES)?);
                let record = RecordTemplate {
                    topic: topic.clone(),
                    partition: None,
                    key,
                    headers: content.headers,
                };
                let done = self.topic_request(&topic, &Produce { record, value }).await?;
                let Produced { partition, offset } = done;
                self.report_success(
                    &done,
                    &format!("stored in partition {partition} at offset {offset}"),
                )
            }
            Verb::Consume(args) => self.consume(&args).await,
        }
    }

    /// Describes a topic before it is changed, and says so if it is a JetStream stream. A user who may not list topics gets neither.
    async fn look_up_topic(&self, topic: &str) -> Result<TopicRow> {
        let listed = self
            .call(
                None,
                &ListTopics {
                    topic: topic.to_owned(),
                },
            )
            .await;
        let mut listed = listed.unwrap_or_default().into_iter();
        let found = listed.find(|row| row.topic == topic).unwrap_or_default();
        if let Some(stream) = &found.stream {
            note(&format!("note: topic {topic} is the JetStream stream {stream}"))?;
        }
        Ok(found)
    }

    async fn topic_request<V: verbs::Verb>(&self, topic: &str, verb: &V) -> Result<V::Response> {
        self.call(None, verb)
            .await
            .map_err(|error| name_denial(error, V::NAME, topic))
    }

    async fn change_topic<V: verbs::Verb<Response = Changed>>(&self, topic: &str, verb: &V) -> Result<()> {
        let done = self.topic_request(topic, verb).await?;
        if let Some(warning) = &done.warning {
            warn(warning);
        }
        self.report_success(&done, &format!("{}d topic {topic}", V::NAME.to_lowercase()))
    }

    async fn list_topics(&self) -> Result<()> {
        let topics = self.call(None, &ListTopics::default()).await?;
        let streams = Vec::from_iter(
            topics
                .iter()
                .filter(|one| one.stream.is_some())
                .map(|one| &one.topic),
        );
        if !streams.is_empty() {
            note(&format!(
                "note: these topics are JetStream streams: {}",
                joined(streams)
            ))?;
        }
        if self.as_json {
            return print::json(&topics);
        }
        let rows = topics.iter().map(|one| {
            vec![
                one.topic.clone(),
                one.partitions.to_string(),
                one.replicas.to_string(),
            ]
        });
        print::table(
            &mut output::stdout(),
            &["TOPIC", "PARTITIONS", "REPLICAS"],
            rows.collect(),
        )
    }

    async fn show_topic(&self, topic: &str) -> Result<()> {
        let verb = GetTopic {
            topic: topic.to_owned(),
            time_ms: None,
            with_tier: true,
        };
        let info = self.topic_request(topic, &verb).await?;
        for one in info.partitions.iter().filter(|one| one.end.is_none()) {
            warn(&format!(
                "partition {} has no leader, so its offsets are unknown",
                one.partition
            ));
        }
        if self.as_json {
            return print::json(&info);
        }
        let mut out = output::stdout();
        let rows = info.partitions.iter();
        let rows = rows.map(|one| {
            vec![
                one.partition.to_string(),
                print::or_dash(one.start),
                print::or_dash(one.end),
            ]
        });
        print::table(&mut out, &["PARTITION", "START", "END"], rows.collect())?;
        if let Some(tier) = &info.tier {
            let sizes = [tier.local_bytes, tier.remote_bytes, tier.backlog_bytes];
            let row = sizes.map(|size| print::or_dash(size.map(|size| print::bytes(&size.into()))));
            print::table(
                &mut out,
                &["LOCAL", "REMOTE", "UPLOAD BACKLOG"],
                vec![row.to_vec()],
            )?;
        }
        let rows = info.config.iter();
        let rows = rows.map(|one| vec![one.setting.clone(), print::or_dash(one.value.as_ref())]);
        print::table(&mut out, &["SETTING", "VALUE"], rows.collect())
    }

    async fn produce_lines(&self, mut record: RecordTemplate) -> Result<()> {
        let topic = &record.topic.clone();
        let send = async |lines: Vec<Line>| {
            let values = Vec::from_iter(lines.iter().map(|line| BASE64_STANDARD.encode(line)));
            let verb = ProduceBatch {
                record: record.clone(),
                values,
            };
            let batch = self.topic_request(topic, &verb).await?;
            // All lines follow the first into its partition, which keeps them in order.
            record.partition = batch.partition;
            Ok(batch.failed.map(|(index, error)| FailedLine {
                index,
                error: name_denial(anyhow!(error), "PRODUCE", topic),
                later_sent: lines.len().saturating_sub(index + 1),
                later_confirmed: batch.stored.saturating_sub(index),
            }))
        };
        let count = self.send_lines(MAX_VALUE_BYTES, "stored", send).await?;
        self.report_lines(count, "stored")
    }
}

/// Adds what was denied, which Kafka's error code does not say.
fn name_denial(error: anyhow::Error, verb: &str, topic: &str) -> anyhow::Error {
    if error.to_string() == "permission denied" {
        anyhow!("permission denied: {} on topic {topic:?}", verb.to_lowercase())
    } else {
        error
    }
}
