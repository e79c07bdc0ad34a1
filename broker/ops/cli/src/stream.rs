//! `mainstem stream`.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use async_nats::jetstream;
use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use futures_util::StreamExt as _;
use serde_json::{Map, Value, json};

use super::args::{CreateStream, Discard, Retention, Storage, Stream, StreamVerb};
use super::internal::Removal;
use super::message::{Delivery, has_binary};
use super::{Server, confirm, print};

const NS_PER_MS: u64 = 1_000_000;

impl Server {
    pub(super) async fn stream(&self, command: Stream) -> Result<()> {
        match command.verb {
            StreamVerb::Ls { names, subject } => self.list(names, subject).await,
            StreamVerb::Info { name } => {
                let info = self
                    .api_request(&format!("STREAM.INFO.{name}"), &json!({}))
                    .await?;
                self.print_info(&info)
            }
            StreamVerb::Create(create) => {
                let info = self
                    .api_request(&format!("STREAM.CREATE.{}", create.name), &build_config(&create)?)
                    .await?;
                self.print_info(&info)
            }
            StreamVerb::Rm {
                name,
                force,
                allow_internal,
            } => {
                if !allow_internal {
                    self.ensure_removable(&name, Removal::Delete).await?;
                }
                confirm(force, &format!("Delete stream {name} and all its messages"))?;
                let response = self
                    .api_request(&format!("STREAM.DELETE.{name}"), &json!({}))
                    .await?;
                self.report_success(&response, &format!("deleted {name}"))
            }
            StreamVerb::Purge {
                name,
                subject,
                seq,
                keep,
                force,
                allow_internal,
            } => {
                if !allow_internal {
                    self.ensure_removable(&name, Removal::Purge).await?;
                }
                confirm(force, &format!("Delete messages from stream {name}"))?;
                let request = without_nulls(json!({"filter": subject, "seq": seq, "keep": keep}));
                let response = self
                    .api_request(&format!("STREAM.PURGE.{name}"), &request)
                    .await?;
                let purged = response["purged"].as_u64().unwrap_or_default();
                self.report_success(&response, &format!("deleted {purged} messages from {name}"))
            }
            StreamVerb::Tail {
                name,
                subject,
                last,
                seq,
                no_follow,
            } => self.tail(&name, subject, last, seq, no_follow).await,
        }
    }

    async fn list(&self, names: bool, subject: Option<String>) -> Result<()> {
        let (verb, key) = if names {
            ("NAMES", "streams")
        } else {
            ("LIST", "streams")
        };
        let mut all = Vec::new();
        loop {
            let request = without_nulls(json!({"offset": all.len(), "subject": subject}));
            let page = self.api_request(&format!("STREAM.{verb}"), &request).await?;
            let items = page[key].as_array().cloned().unwrap_or_default();
            let is_last =
                items.is_empty() || (all.len() + items.len()) as u64 >= page["total"].as_u64().unwrap_or(0);
            all.extend(items);
            if is_last {
                break;
            }
        }
        if self.as_json {
            return print::json(&Value::Array(all));
        }
        let mut out = std::io::stdout().lock();
        if names {
            for name in &all {
                writeln!(out, "{}", print::text(name))?;
            }
            return Ok(());
        }
        let rows = all.iter().map(|info| {
            let config = &info["config"];
            let state = &info["state"];
            vec![
                print::text(&config["name"]),
                print::text(&config["storage"]),
                print::text(&state["messages"]),
                print::bytes(&state["bytes"]),
                print::text(&state["consumer_count"]),
                print::list(&config["subjects"]),
            ]
        });
        let titles = ["NAME", "STORAGE", "MESSAGES", "SIZE", "CONSUMERS", "SUBJECTS"];
        print::table(&mut out, &titles, rows.collect())
    }

    fn print_info(&self, info: &Value) -> Result<()> {
        if self.as_json {
            return print::json(info);
        }
        let config = &info["config"];
        let state = &info["state"];
        let limit = |value: &Value, show: fn(&Value) -> String| match value.as_i64() {
            None | Some(-1 | 0) => "none".to_owned(),
            _ => show(value),
        };
        let rows = [
            ("Name", print::text(&config["name"])),
            ("Subjects", print::list(&config["subjects"])),
            ("Created", print::text(&info["created"])),
            ("Storage", print::text(&config["storage"])),
            ("Replicas", print::text(&config["num_replicas"])),
            ("Retention", print::text(&config["retention"])),
            ("Discard", print::text(&config["discard"])),
            ("Max messages", limit(&config["max_msgs"], print::text)),
            (
                "Max per subject",
                limit(&config["max_msgs_per_subject"], print::text),
            ),
            ("Max bytes", limit(&config["max_bytes"], print::bytes)),
            ("Max age", limit(&config["max_age"], print::duration)),
            ("Max message size", limit(&config["max_msg_size"], print::bytes)),
            (
                "Duplicate window",
                limit(&config["duplicate_window"], print::duration),
            ),
            ("Messages", print::text(&state["messages"])),
            ("Bytes", print::bytes(&state["bytes"])),
            ("First sequence", print::sequence(state, "first")),
            ("Last sequence", print::sequence(state, "last")),
            ("Subjects stored", print::text(&state["num_subjects"])),
            ("Interior deletes", print::text(&state["num_deleted"])),
            ("Consumers", print::text(&state["consumer_count"])),
        ];
        print::pairs(&rows)
    }

    async fn tail(
        &self,
        name: &str,
        subject: Option<String>,
        last: u64,
        seq: Option<u64>,
        no_follow: bool,
    ) -> Result<()> {
        let stream = self.context.get_stream(name).await?;
        let state = &stream.cached_info().state;
        let end = state.last_sequence;
        let mut start = Some(seq.unwrap_or((end + 1).saturating_sub(last)).max(1));
        while let Some(seq) = start {
            start = self
                .tail_from(&stream, subject.as_deref(), seq, no_follow)
                .await?;
        }
        Ok(())
    }

    /// Prints messages through one ordered consumer. If a binary header disconnects the NATS client, fetches that message
    /// directly and returns the sequence to resume from.
    async fn tail_from(
        &self,
        stream: &jetstream::stream::Stream,
        subject: Option<&str>,
        mut next: u64,
        no_follow: bool,
    ) -> Result<Option<u64>> {
        let config = pull::OrderedConfig {
            filter_subject: subject.unwrap_or_default().to_owned(),
            deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: next },
            ..pull::OrderedConfig::default()
        };
        let mut consumer = stream.create_consumer(config).await?;
        if no_follow && consumer.info().await?.num_pending == 0 {
            return Ok(None);
        }
        let mut disconnects = self.disconnects.clone();
        disconnects.mark_unchanged();
        let mut messages = consumer.messages().await?;
        loop {
            tokio::select! {
                biased;
                message = messages.next() => {
                    let Some(message) = message else { return Ok(None) };
                    let delivery = Delivery::from_message(&message?)?;
                    print::message(self.as_json, &delivery.message)?;
                    if no_follow && delivery.is_last {
                        return Ok(None);
                    }
                    next = delivery.message.seq + 1;
                }
                // After any other disconnect, the consumer recovers by itself.
                Ok(()) = disconnects.changed() => {
                    let name = &stream.cached_info().config.name;
                    if let Ok(Some(message)) = self.next_stored(name, subject.unwrap_or(">"), next).await
                        && has_binary(&message.headers)
                    {
                        print::message(self.as_json, &message)?;
                        return Ok(Some(message.seq + 1));
                    }
                }
            }
        }
    }
}

/// Builds the stream configuration from the `--config` file and the flags.
fn build_config(create: &CreateStream) -> Result<Value> {
    let mut config = match &create.config {
        None => Map::new(),
        Some(file) => {
            let text = crate::text::read(file).with_context(|| format!("cannot read {}", file.display()))?;
            serde_json::from_str(&text).with_context(|| format!("{} is not a JSON object", file.display()))?
        }
    };
    let has_file = create.config.is_some();
    let subjects = match &create.subjects[..] {
        [] => vec![create.name.clone()],
        subjects => subjects.to_vec(),
    };
    // A flag at its default value does not override the file.
    let mut set = |key: &str, value: Value, is_default: bool| {
        let file_wins = is_default && has_file && config.contains_key(key);
        if !value.is_null() && !file_wins {
            config.insert(key.to_owned(), value);
        }
    };
    let ns = |ms: Option<u64>| ms.map(|ms| ms.saturating_mul(NS_PER_MS));
    set("name", json!(create.name), false);
    set("subjects", json!(subjects), create.subjects.is_empty());
    set(
        "storage",
        json!(storage(create.storage)),
        create.storage == Storage::File,
    );
    let retention = match create.retention {
        Retention::Limits => "limits",
        Retention::Interest => "interest",
        Retention::Workqueue => "workqueue",
    };
    set(
        "retention",
        json!(retention),
        create.retention == Retention::Limits,
    );
    let discard = match create.discard {
        Discard::Old => "old",
        Discard::New => "new",
    };
    set("discard", json!(discard), create.discard == Discard::Old);
    set("max_msgs", json!(create.max_msgs), false);
    set("max_msgs_per_subject", json!(create.max_msgs_per_subject), false);
    set("max_bytes", json!(create.max_bytes), false);
    set("max_age", json!(ns(create.max_age)), false);
    set("max_msg_size", json!(create.max_msg_size), false);
    set("max_consumers", json!(create.max_consumers), false);
    set("duplicate_window", json!(ns(create.dupe_window)), false);
    set("num_replicas", json!(create.replicas), create.replicas == 1);
    set("allow_direct", json!(!create.no_direct), !create.no_direct);
    set(
        "allow_rollup_hdrs",
        json!(create.allow_rollup),
        !create.allow_rollup,
    );
    set("deny_delete", json!(create.deny_delete), !create.deny_delete);
    set("deny_purge", json!(create.deny_purge), !create.deny_purge);
    set("description", json!(create.description), false);
    Ok(Value::Object(config))
}

fn storage(storage: Storage) -> &'static str {
    match storage {
        Storage::File => "file",
        Storage::Memory => "memory",
    }
}

fn without_nulls(mut value: Value) -> Value {
    if let Value::Object(map) = &mut value {
        map.retain(|_, value| !value.is_null());
    }
    value
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        create: CreateStream,
    }

    fn config_of(line: &str) -> Value {
        let words = ["create"].into_iter().chain(line.split(' '));
        build_config(&Program::try_parse_from(words).unwrap().create).unwrap()
    }

    #[test]
    fn flags_map_to_stream_config_fields() {
        let config =
            config_of("S --subjects a.>,b --storage memory --max-age 2s --max-bytes 1KiB --discard new");
        assert_eq!(config["subjects"], json!(["a.>", "b"]));
        assert_eq!(
            (&config["storage"], &config["discard"]),
            (&json!("memory"), &json!("new"))
        );
        assert_eq!(
            (&config["max_age"], &config["max_bytes"]),
            (&json!(2_000_000_000_u64), &json!(1024))
        );
        assert_eq!(config["allow_direct"], json!(true));
        assert!(config.get("max_msgs").is_none());
        assert_eq!(config_of("S")["subjects"], json!(["S"]));
    }

    #[test]
    fn config_file_supplies_settings_that_flags_omit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            r#"{"subjects":["x"],"storage":"memory","max_msgs":5,"sealed":false}"#,
        )
        .unwrap();
        let line = format!("S --config {} --max-msgs 7", file.path().display());
        let config = config_of(&line);
        assert_eq!(config["subjects"], json!(["x"]));
        assert_eq!(
            (&config["storage"], &config["max_msgs"]),
            (&json!("memory"), &json!(7))
        );
        assert_eq!((&config["name"], &config["sealed"]), (&json!("S"), &json!(false)));
    }
}
