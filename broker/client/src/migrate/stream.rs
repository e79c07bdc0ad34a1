//! Migrating one stream: its configuration, messages, deletions and consumers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Nats;
use super::api::{self, STREAM_NOT_FOUND, call, items, list, number};
use super::messages::Transfer;
use crate::Server;

/// Marks an incomplete copy. Its value is the creation time of the original.
const IMPORTING: &str = "mainstem.importing";
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_WINDOW: usize = 256;
const RANGES_PER_REQUEST: usize = 1024;
/// A source that works hears from its origin every second.
const ACTIVE_NS: u64 = 3_000_000_000;

#[derive(Serialize)]
pub(super) struct Summary {
    stream: String,
    status: &'static str,
    messages: u64,
    last_seq: u64,
    consumers: u64,
}

impl Summary {
    fn new(stream: &str, status: &'static str, info: &Value) -> Self {
        let [messages, last_seq, consumers] =
            ["messages", "last_seq", "consumer_count"].map(|field| number(&info["state"][field]));
        Self {
            stream: stream.to_owned(),
            status,
            messages,
            last_seq,
            consumers,
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            stream,
            status,
            messages,
            last_seq,
            consumers,
        } = self;
        write!(
            out,
            "{}: {status} (messages {messages}, last sequence {last_seq}, consumers {consumers})",
            stream.escape_debug()
        )
    }
}

pub(super) struct Migration<'a> {
    pub(super) origin: &'a Server,
    pub(super) target: &'a Server,
    pub(super) args: &'a Nats,
    /// The state of each original when its turn came.
    pub(super) copied: BTreeMap<String, Value>,
}

impl Migration<'_> {
    pub(super) async fn copy(&mut self, name: &str, label: &str) -> Result<Summary> {
        let mut attempts = 0;
        loop {
            // Too many large responses at once may be what broke the connection.
            let result = self.attempt(name, label, MAX_WINDOW >> attempts).await;
            attempts += 1;
            match result {
                Err(error) if api::is_transient(&error) && attempts < ATTEMPTS => {
                    eprintln!("{label}: no response; retrying")
                }
                result => return result,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&mut self, name: &str, label: &str, max_window: usize) -> Result<Summary> {
        let (origin, target) = (self.origin, self.target);
        // Positions are read first, so that none is ahead of the copied messages.
        let consumers = list(origin, &format!("CONSUMER.LIST.{name}"), "consumers").await?;
        let original = info(origin, name).await?;
        let (state, config) = (&original["state"], self.config(&original, label)?);
        self.copied.insert(name.to_owned(), state.clone());
        let mut staged = config.clone();
        staged["sealed"] = false.into();
        staged["deny_delete"] = false.into();
        staged["metadata"][IMPORTING] = original["created"].clone();
        let verb = match info(target, name).await {
            Err(error) if api::code(&error) == Some(STREAM_NOT_FOUND) => "CREATE",
            Err(error) => return Err(error),
            Ok(copy) if copy["config"]["metadata"][IMPORTING].is_null() => {
                let is_same = |field: &str| copy["state"][field] == state[field];
                ensure!(
                    is_same("last_seq") && (state["messages"] == 0 || is_same("last_ts")),
                    "the target has a different stream of this name, or one of the two has grown since the migration; nothing was changed"
                );
                return Ok(Summary::new(name, "already complete", &copy));
            }
            Ok(copy) => {
                let is_prefix = copy["config"]["metadata"][IMPORTING] == original["created"]
                    && number(&copy["state"]["last_seq"]) <= number(&state["last_seq"]);
                ensure!(
                    is_prefix,
                    "the incomplete copy is of another stream of this name: delete it from the target"
                );
                "UPDATE"
            }
        };
        let copy = call(target, &format!("STREAM.{verb}.{name}"), &staged)
            .await
            .context("the target refuses the configuration")?;
        let (after, last_seq) = (number(&copy["state"]["last_seq"]), number(&state["last_seq"]));
        if number(&copy["state"]["messages"]) > 0 {
            eprintln!("{label}: resuming after sequence {after}");
            // Before new messages arrive, or these would count towards the limits.
            self.copy_deletions(name, after).await?;
        }
        let last_time = state["last_ts"].as_str().unwrap_or_default();
        Transfer {
            origin,
            target,
            stream: name,
            label,
            after,
            last_seq,
            last_time,
            max_window,
        }
        .run()
        .await?;
        self.copy_consumers(name, label, &consumers, last_seq).await?;
        if self.args.keep_open {
            return Ok(Summary::new(name, "open", &info(target, name).await?));
        }
        let grown = number(&info(origin, name).await?["state"]["last_seq"]).saturating_sub(last_seq);
        ensure!(
            grown == 0,
            "{grown} messages arrived during the copy: stop the publishers, or use --keep-open"
        );
        self.import(
            name,
            &json!({"sources": self.source_positions(&original, &config)}),
        )
        .await?;
        let copy = call(target, &format!("STREAM.UPDATE.{name}"), &config).await?;
        Ok(Summary::new(name, "complete", &copy))
    }

    /// The configuration without what refers to the origin's cluster.
    fn config(&self, original: &Value, label: &str) -> Result<Value> {
        let mut config = original["config"]
            .as_object()
            .context("the stream has no configuration")?
            .clone();
        config.remove("placement");
        config.retain(|field, value| field != "metadata" || value.is_object());
        if let Some(replicas) = self.args.replicas {
            config.insert("num_replicas".to_owned(), replicas.into());
        }
        let is_local = |source: &Value| {
            if !source["external"].is_null() {
                eprintln!(
                    "{label}: the copy will not follow {}, which is in another account or domain",
                    source["name"]
                );
            }
            source["external"].is_null()
        };
        if !config.get("mirror").is_some_and(is_local) {
            config.retain(|field, _| !field.starts_with("mirror"));
        }
        if let Some(Value::Array(sources)) = config.get_mut("sources") {
            sources.retain(is_local);
        }
        Ok(config.into())
    }

    async fn import(&self, name: &str, head: &Value) -> Result<()> {
        api::send(
            self.target,
            &format!("STREAM.IMPORT.{name}"),
            format!("{head}\n").into_bytes(),
        )
        .await
        .map(drop)
    }

    /// Removes what the original has lost since an earlier run, such as the acknowledged messages of a work queue.
    async fn copy_deletions(&self, name: &str, up_to: u64) -> Result<()> {
        #[derive(Deserialize)]
        struct Details {
            state: State,
        }
        #[derive(Deserialize)]
        struct State {
            first_seq: u64,
            #[serde(default)]
            deleted: Vec<u64>,
        }
        let response = api::request(
            self.origin,
            &format!("STREAM.INFO.{name}"),
            br#"{"deleted_details":true}"#.to_vec(),
        )
        .await?;
        let Details { mut state } =
            serde_json::from_slice(&response.payload).context("cannot list deleted messages")?;
        state.deleted.retain(|seq| *seq <= up_to);
        let inside = state
            .deleted
            .chunk_by(|one, next| one + 1 == *next)
            .map(|run| (run[0], run[run.len() - 1]));
        let ranges: Vec<_> = [(0, state.first_seq.saturating_sub(1))]
            .into_iter()
            .chain(inside)
            .collect();
        for deleted in ranges.chunks(RANGES_PER_REQUEST) {
            self.import(name, &json!({"deleted": deleted})).await?;
        }
        Ok(())
    }

    async fn copy_consumers(
        &self,
        stream: &str,
        label: &str,
        consumers: &[Value],
        last_seq: u64,
    ) -> Result<()> {
        // The target makes its own consumers for mirrors and sources.
        let is_wanted = |consumer: &&Value| {
            let config = &consumer["config"];
            config["durable_name"].is_string()
                && config["sourcing"] != true
                && config["metadata"]["mainstem.held_for"].is_null()
        };
        let consumers: Vec<_> = consumers.iter().filter(is_wanted).collect();
        for old in list(self.target, &format!("CONSUMER.LIST.{stream}"), "consumers")
            .await?
            .iter()
            .filter(is_wanted)
        {
            if let Some(name) = old["name"]
                .as_str()
                .filter(|name| consumers.iter().all(|new| new["name"] != *name))
            {
                api::send(
                    self.target,
                    &format!("CONSUMER.DELETE.{stream}.{name}"),
                    Vec::new(),
                )
                .await?;
            }
        }
        for consumer in consumers {
            let (name, mut config) = (&consumer["name"], consumer["config"].clone());
            config["num_replicas"] = 0.into();
            let unacknowledged = number(&consumer["num_ack_pending"]);
            let position = &consumer[if unacknowledged == 0 {
                "delivered"
            } else {
                "ack_floor"
            }];
            let stream_seq = number(&position["stream_seq"]).min(last_seq);
            if unacknowledged > 0 && !self.args.keep_open {
                eprintln!(
                    "{label}: consumer {name} has {unacknowledged} unacknowledged messages, and gets everything after its ack floor ({stream_seq}) again"
                );
            }
            let consumer = json!({"config": config, "created": consumer["created"], "stream_seq": stream_seq, "consumer_seq": position["consumer_seq"]});
            self.import(stream, &json!({"consumer": consumer}))
                .await
                .with_context(|| format!("consumer {name}"))?;
        }
        Ok(())
    }

    /// The positions of the sources that have caught up. The target takes the others from the headers of the messages, which a work
    /// queue may no longer have.
    fn source_positions(&self, original: &Value, config: &Value) -> Vec<Value> {
        // nats-server can report no lag while a full stream refuses the last messages.
        let may_be_full = config["discard"] == "new" && original["state"]["messages"] != 0;
        let is_current = |info: &Value| {
            info["lag"] == 0
                && info["error"].is_null()
                && info["active"].as_u64().is_some_and(|ns| ns < ACTIVE_NS)
        };
        let position = |(index, source): (usize, &Value)| {
            let state = self.copied.get(source["name"].as_str()?)?;
            let mut infos = items(&original["sources"])
                .iter()
                .filter(|info| info["name"] == source["name"])
                .peekable();
            (!may_be_full && infos.peek().is_some() && infos.all(is_current))
                .then(|| json!({"index": index, "seq": state["last_seq"], "time": state["last_ts"]}))
        };
        items(&config["sources"])
            .iter()
            .enumerate()
            .filter_map(position)
            .collect()
    }
}

async fn info(server: &Server, name: &str) -> Result<Value> {
    call(server, &format!("STREAM.INFO.{name}"), &json!({})).await
}
