//! `mainstem topic`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::admin_request::print_json;
use crate::args::Client;
use crate::kafka::{items, table};
use crate::message::{Header, put_bytes, put_headers};
use crate::pubsub::Content;
use crate::{Server, confirm, escape};

/// Maximum record value size: its Base64 encoding must fit in an admin request.
const MAX_VALUE_BYTES: usize = 180 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
    #[command(visible_alias = "alter")]
    Edit(Settings),
    /// Delete a topic and its records
    #[command(visible_alias = "delete")]
    Rm {
        topic: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Append one record, of up to 180 KiB, and wait for its commit
    Produce {
        topic: String,
        #[command(flatten)]
        content: Content,
        /// The record key, which selects the partition
        #[arg(long, short)]
        key: Option<String>,
    },
    /// Print records from the beginning, as [partition:offset] key: value
    Consume {
        topic: String,
        /// Start at the end instead
        #[arg(long)]
        new: bool,
        /// Exit after this many records
        #[arg(long, short = 'n', value_name = "count")]
        count: Option<u64>,
        /// Exit at the current end
        #[arg(long)]
        no_follow: bool,
    },
}

#[derive(Debug, Args)]
pub struct Settings {
    topic: String,
    /// Number of partitions
    #[arg(long, value_name = "count")]
    partitions: Option<i32>,
    /// A topic setting, such as retention.ms=60000; an empty value restores the default
    #[arg(long, value_name = "name=value", value_parser = setting)]
    config: Vec<(String, Option<String>)>,
}

fn setting(text: &str) -> Result<(String, Option<String>)> {
    let (name, value) = text.split_once('=').context("expected name=value")?;
    Ok((name.into(), (!value.is_empty()).then(|| value.into())))
}

impl Server {
    pub(super) async fn topic(&self, verb: Verb) -> Result<()> {
        let change = |Settings {
                          topic,
                          partitions,
                          config,
                      },
                      replicas: Option<i16>| json!({"topic": topic, "partitions": partitions, "replicas": replicas, "config": config});
        let (verb, request) = match verb {
            Verb::Ls => ("LIST", json!({})),
            Verb::Create { settings, replicas } => ("CREATE", change(settings, replicas)),
            Verb::Info { topic } => ("INFO", json!({"topic": topic})),
            Verb::Edit(settings) => ("UPDATE", change(settings, None)),
            Verb::Rm { topic, force } => {
                confirm(force, &format!("deleting topic {topic:?}"))?;
                ("DELETE", json!({"topic": topic}))
            }
            Verb::Produce { topic, content, key } => {
                let value = BASE64_STANDARD.encode(content.payload(MAX_VALUE_BYTES)?);
                (
                    "PRODUCE",
                    json!({"topic": topic, "key": key, "headers": content.headers, "value": value}),
                )
            }
            Verb::Consume {
                topic,
                new,
                count,
                no_follow,
            } => {
                return self
                    .consume(&topic, new, count.unwrap_or(u64::MAX), !no_follow)
                    .await;
            }
        };
        let response = self.topic_request(verb, &request).await?;
        match verb {
            _ if self.as_json => print_json(&response)?,
            "LIST" => table(&["TOPIC", "PARTITIONS", "REPLICAS"], items(&response))?,
            "INFO" => {
                table(&["PARTITION", "START", "END"], items(&response["partitions"]))?;
                table(&["SETTING", "VALUE"], items(&response["config"]))?;
            }
            "PRODUCE" => eprintln!(
                "stored in partition {} at offset {}",
                response["partition"], response["offset"]
            ),
            _ => eprintln!(
                "{}d topic {}",
                verb.to_lowercase(),
                escape::cell(&request["topic"])
            ),
        }
        Ok(())
    }

    async fn topic_request(&self, verb: &str, request: &Value) -> Result<Value> {
        let mut responses = self
            .admin_request(("$JS.API.TOPIC.", verb), request, Some(1))
            .await?;
        Ok(responses.pop().context("no response")?["data"].take())
    }

    async fn consume(&self, topic: &str, from_end: bool, mut count: u64, follow: bool) -> Result<()> {
        let info = self.topic_request("INFO", &json!({"topic": topic})).await?;
        let offsets = |field| {
            Vec::from_iter(items(&info["partitions"]).map(|partition| {
                partition
                    .get::<&str>(field)
                    .and_then(Value::as_i64)
                    .unwrap_or_default()
            }))
        };
        let mut next = offsets(if from_end { "end" } else { "start" });
        let ends = offsets("end");
        let mut turn = 0;
        while count > 0 {
            let wanted = |partition: usize, offset: i64| follow || ends.get(partition) > Some(&offset);
            let mut cursors = Vec::from_iter(
                next.iter()
                    .copied()
                    .enumerate()
                    .filter(|(partition, offset)| wanted(*partition, *offset)),
            );
            if cursors.is_empty() {
                break;
            }
            // A busy partition must not starve the others.
            turn = (turn + 1) % cursors.len();
            cursors.rotate_left(turn);
            let response = self
                .topic_request("FETCH", &json!({"topic": topic, "cursors": cursors}))
                .await?;
            let before = next.clone();
            for ((partition, offset), fetched) in cursors.into_iter().zip(items(&response["fetched"])) {
                let records = items(&fetched["records"])
                    .filter(|record| wanted(partition, record["offset"].as_i64().unwrap_or_default()));
                for record in records.take(count as usize) {
                    self.print_record(partition, record)?;
                    count -= 1;
                }
                next[partition] = fetched["next"].as_i64().unwrap_or(offset);
            }
            next.resize(response["partitions"].as_u64().unwrap_or_default() as usize, 0);
            if next == before {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn print_record(&self, partition: usize, record: &Value) -> Result<()> {
        let decode = |field: &str| {
            record[field]
                .as_str()
                .map(|text| BASE64_STANDARD.decode(text))
                .transpose()
        };
        let key = decode("key")?;
        let offset = &record["offset"];
        let mut fields = json!({"partition": partition, "offset": offset, "timestamp_ms": record["timestamp_ms"], "headers": record["headers"]});
        // An older node sends the headers only as text.
        if let Some(headers) = record.get("exact_headers") {
            put_headers(&mut fields, &decode_headers(headers)?);
        }
        put_bytes(&mut fields, "key", key.as_deref());
        let key = key
            .map(|key| format!("{}: ", String::from_utf8_lossy(&key)))
            .unwrap_or_default();
        self.print_line(
            &format!("[{partition}:{offset}] {key}"),
            fields,
            decode("value")?.as_deref(),
        )
    }
}

fn decode_headers(encoded: &Value) -> Result<Vec<Header>> {
    let pairs: Vec<(String, Option<String>)> = serde_json::from_value(encoded.clone())?;
    let decode = |text: String| BASE64_STANDARD.decode(text);
    pairs
        .into_iter()
        .map(|(name, value)| Ok((decode(name)?, value.map(decode).transpose()?)))
        .collect()
}
