//! `mainstem stream`.

use std::cmp::Ordering;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream;
use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use futures_util::StreamExt as _;
use mainstem_declarations::data_loss::StreamUpdate;
use mainstem_streams_model::kind::{StreamKind, TOPIC_KEY};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::args::{
    CreateStream, Discard, Retention, Storage, Stream, StreamLimits, StreamVerb, UpdateStream,
};
use super::internal::Change;
use super::jetstream::{Page, StreamInfo};
use super::kv::BUCKET_STREAM_PREFIX;
use super::message::{Delivery, has_binary};
use super::response::WithJson;
use super::{Server, confirm, escape, print, stream_flow};
use crate::admin::{warn, warn_of_mqtt_filters};
use crate::{errln, output};

/// Fields of a stream configuration, by their JetStream names.
type Settings = Map<String, Value>;

#[derive(Deserialize)]
pub struct Purged {
    #[serde(default)]
    pub purged: u64,
}

impl Server {
    pub(super) async fn stream(&self, command: Stream) -> Result<()> {
        if let StreamVerb::Ls { subject, .. }
        | StreamVerb::Purge { subject, .. }
        | StreamVerb::Tail { subject, .. } = &command.verb
        {
            warn_of_mqtt_filters(subject);
        }
        match command.verb {
            StreamVerb::Ls {
                names: true, subject, ..
            } => self.print_lines(&self.list_streams::<String>("NAMES", subject).await?.items),
            StreamVerb::Ls { subject, all, .. } => {
                let shows_all = all || self.as_json || subject.is_some() || !std::io::stdout().is_terminal();
                let streams = self.list_streams("LIST", subject).await?;
                if shows_all {
                    self.print_streams(&streams)
                } else {
                    self.print_plain_streams(streams)
                }
            }
            StreamVerb::Info { name } => self.print_info(&self.stream_info(&name).await?),
            StreamVerb::Create(create) => {
                let info = self
                    .api_request(&format!("STREAM.CREATE.{}", create.name), &build_config(&create)?)
                    .await?;
                self.print_info(&info)
            }
            StreamVerb::Update(update) => {
                let changes = build_changes(&update)?;
                if !update.allow_internal {
                    self.ensure_changeable(&update.name, Change::Update).await?;
                }
                self.print_info(&self.update_stream(&update.name, changes, update.force).await?)
            }
            StreamVerb::Rm {
                name,
                force,
                allow_internal,
            } => {
                if !allow_internal {
                    self.ensure_changeable(&name, Change::Delete).await?;
                }
                confirm(force, &format!("Delete stream {name} and all its messages"))?;
                let response: Value = self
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
                    self.ensure_changeable(&name, Change::Purge).await?;
                }
                confirm(force, &format!("Delete messages from stream {name}"))?;
                let request = without_nulls(json!({"filter": subject, "seq": seq, "keep": keep}));
                let response = self.purge_stream(&name, &request).await?;
                let purged = response.purged;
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

    pub(super) async fn stream_info(&self, name: &str) -> Result<WithJson<StreamInfo>> {
        self.api_request(&format!("STREAM.INFO.{name}"), &json!({})).await
    }

    pub(super) async fn purge_stream(&self, name: &str, request: &Settings) -> Result<WithJson<Purged>> {
        self.api_request(&format!("STREAM.PURGE.{name}"), request).await
    }

    /// Applies `changes` to a stream's present configuration. Without `force`, it asks first if that can delete messages.
    pub(super) async fn update_stream(
        &self,
        name: &str,
        changes: Settings,
        force: bool,
    ) -> Result<WithJson<StreamInfo>> {
        #[derive(Deserialize)]
        struct Present {
            config: Settings,
        }
        ensure!(!changes.is_empty(), "give a setting to change: --help lists them");
        let Present { mut config } = self
            .api_request(&format!("STREAM.INFO.{name}"), &json!({}))
            .await?;
        let before = Value::Object(config.clone());
        // The server refuses a window longer than the maximum age. As on creation, the window yields unless it is given too.
        let nanos = |settings: &Settings, key| settings.get(key).and_then(Value::as_u64);
        if let Some(age @ 1..) = nanos(&changes, "max_age")
            && nanos(&config, "duplicate_window") > Some(age)
        {
            config.insert("duplicate_window".to_owned(), age.into());
        }
        config.extend(changes);
        let after = Value::Object(config);
        if !force {
            let update = StreamUpdate {
                before: &before,
                after: &after,
            };
            self.confirm_stream_update(name, &update).await?;
        }
        self.api_request(&format!("STREAM.UPDATE.{name}"), &after).await
    }

    async fn list_streams<T: DeserializeOwned>(
        &self,
        verb: &str,
        subject: Option<String>,
    ) -> Result<Page<T>> {
        Page::all(async |offset| {
            let request = without_nulls(json!({"offset": offset, "subject": subject}));
            self.api_request(&format!("STREAM.{verb}"), &request).await
        })
        .await
    }

    pub(super) fn print_lines(&self, lines: &[impl AsRef<str> + serde::Serialize]) -> Result<()> {
        if self.as_json {
            return print::json(&lines);
        }
        let mut out = output::stdout();
        for line in lines {
            writeln!(out, "{}", escape::text(line.as_ref()))?;
        }
        Ok(())
    }

    /// Prints the streams that were created as streams, and says where to find the others.
    fn print_plain_streams(&self, mut streams: Page<WithJson<StreamInfo>>) -> Result<()> {
        let total = streams.items.len();
        streams.items.retain(|info| {
            let name = &info.config.name;
            let kind = StreamKind::classify(name, info.config.metadata.contains_key(TOPIC_KEY));
            kind == StreamKind::Plain && !name.starts_with(BUCKET_STREAM_PREFIX)
        });
        self.print_streams(&streams)?;
        if streams.items.len() < total {
            errln!(
                "note: --all shows {} more, for topics, queues, buckets and the broker's own state",
                total - streams.items.len()
            );
        }
        Ok(())
    }

    fn print_streams(&self, streams: &Page<WithJson<StreamInfo>>) -> Result<()> {
        if !streams.missing.is_empty() {
            warn(&format!(
                "the counts of these streams are unknown, because no leader answered: {}",
                streams.missing.join(", ")
            ));
        }
        if self.as_json {
            return print::json(&streams.items);
        }
        let rows = streams.items.iter().map(|info| {
            let is_missing = streams.missing.contains(&info.config.name);
            let if_known = |count| if is_missing { "-".to_owned() } else { count };
            vec![
                info.config.name.clone(),
                info.config.storage.clone(),
                if_known(info.state.messages.to_string()),
                if_known(print::bytes(&info.state.bytes.into())),
                if_known(info.state.consumer_count.to_string()),
                info.config.subjects.join(", "),
            ]
        });
        let titles = ["NAME", "STORAGE", "MESSAGES", "SIZE", "CONSUMERS", "SUBJECTS"];
        print::table(&mut output::stdout(), &titles, rows.collect())
    }

    fn print_info(&self, info: &WithJson<StreamInfo>) -> Result<()> {
        warn_of_mqtt_filters(&info.config.subjects);
        if self.as_json {
            return print::json(info);
        }
        let config = &info.config;
        let state = &info.state;
        let sequence = |seq: u64, time: &str| match state.messages {
            0 => seq.to_string(),
            _ => format!("{seq} at {time}"),
        };
        let mut rows = vec![
            ("Name", config.name.clone()),
            ("Subjects", config.subjects.join(", ")),
            ("Created", info.created.clone()),
            ("Storage", config.storage.clone()),
            ("Replicas", config.num_replicas.to_string()),
            ("Retention", config.retention.clone()),
            ("Discard", config.discard.clone()),
            ("Max messages", print::limit(config.max_msgs, print::text)),
            (
                "Max per subject",
                print::limit(config.max_msgs_per_subject, print::text),
            ),
            ("Max bytes", print::limit(config.max_bytes, print::bytes)),
            ("Max age", print::limit(config.max_age, print::duration)),
            (
                "Max message size",
                print::limit(config.max_msg_size, print::bytes),
            ),
            (
                "Duplicate window",
                print::limit(config.duplicate_window, print::duration),
            ),
            ("Messages", state.messages.to_string()),
            ("Bytes", print::bytes(&state.bytes.into())),
            ("First sequence", sequence(state.first_seq, &state.first_ts)),
            ("Last sequence", sequence(state.last_seq, &state.last_ts)),
            ("Subjects stored", print::or_dash(state.num_subjects)),
            ("Interior deletes", print::or_dash(state.num_deleted)),
            ("Consumers", state.consumer_count.to_string()),
        ];
        rows.extend(stream_flow::rows(info));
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
        let first = match seq {
            Some(seq) => seq,
            None => self.start_of_last(&stream, subject.as_deref(), last).await?,
        };
        let mut start = Some(first.max(1));
        while let Some(seq) = start {
            start = self
                .tail_from(&stream, subject.as_deref(), seq, no_follow)
                .await?;
        }
        Ok(())
    }

    /// Finds the sequence from which the stream has its last `count` messages on `subject`.
    async fn start_of_last(
        &self,
        stream: &jetstream::stream::Stream,
        subject: Option<&str>,
        count: u64,
    ) -> Result<u64> {
        let state = &stream.cached_info().state;
        let end = state.last_sequence + 1;
        let has_gaps = state.messages < end.saturating_sub(state.first_sequence);
        if count == 0 || (subject.is_none() && !has_gaps) {
            return Ok(end.saturating_sub(count));
        }
        // Too few messages follow `high`. Step back from it in growing steps, and then bisect.
        let (mut low, mut high) = (state.first_sequence, (end + 1).saturating_sub(count));
        let mut step = 1_u64;
        while low + 1 < high {
            let probe = high.saturating_sub(step).max(low.midpoint(high));
            match self.count_from(stream, subject, probe).await?.cmp(&count) {
                Ordering::Equal => return Ok(probe),
                Ordering::Greater => low = probe,
                Ordering::Less => high = probe,
            }
            step = step.saturating_mul(8);
        }
        Ok(low)
    }

    /// Counts the messages on `subject` from `seq` on. In the JetStream API, only a consumer can do that.
    async fn count_from(
        &self,
        stream: &jetstream::stream::Stream,
        subject: Option<&str>,
        seq: u64,
    ) -> Result<u64> {
        let consumer = stream.create_consumer(ordered_from(subject, seq)).await?;
        let info = consumer.cached_info();
        let delete = async { anyhow::Ok(stream.delete_consumer(&info.name).await?) };
        // If the user may not delete it, the consumer expires.
        let _ = self.unless_denied("CONSUMER.DELETE", delete).await;
        Ok(info.num_pending)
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
        let mut consumer = stream.create_consumer(ordered_from(subject, next)).await?;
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

fn ordered_from(subject: Option<&str>, start_sequence: u64) -> pull::OrderedConfig {
    pull::OrderedConfig {
        filter_subject: subject.unwrap_or_default().to_owned(),
        deliver_policy: DeliverPolicy::ByStartSequence { start_sequence },
        ..pull::OrderedConfig::default()
    }
}

/// Builds the stream configuration from the `--config` file and the flags.
fn build_config(create: &CreateStream) -> Result<Value> {
    let mut config = read_settings(create.config.as_deref())?;
    config.extend(limit_settings(&create.limits));
    let subjects = match &create.subjects[..] {
        [] if config.get("mirror").is_some_and(Value::is_object) => Vec::new(),
        [] => vec![create.name.clone()],
        subjects => subjects.to_vec(),
    };
    // A flag at its default value does not override the file.
    let mut set = |key: &str, value: Value, is_default: bool| {
        let file_wins = is_default && config.contains_key(key);
        if !value.is_null() && !file_wins {
            config.insert(key.to_owned(), value);
        }
    };
    set("name", json!(create.name), false);
    set("subjects", json!(subjects), create.subjects.is_empty());
    set("storage", json!(create.storage), create.storage == Storage::File);
    set(
        "retention",
        json!(create.retention),
        create.retention == Retention::Limits,
    );
    set("discard", json!(create.discard), create.discard == Discard::Old);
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

/// The settings that the `--config` file and the flags of `stream update` change.
fn build_changes(update: &UpdateStream) -> Result<Settings> {
    let mut changes = read_settings(update.config.as_deref())?;
    changes.extend(limit_settings(&update.limits));
    changes.extend(without_nulls(json!({
        "subjects": update.subjects,
        "retention": update.retention,
        "discard": update.discard,
        "num_replicas": update.replicas,
        "allow_direct": update.no_direct.map(|no_direct| !no_direct),
        "allow_rollup_hdrs": update.allow_rollup,
        "deny_delete": update.deny_delete.then_some(true),
        "deny_purge": update.deny_purge.then_some(true),
        "description": update.description,
    })));
    Ok(changes)
}

/// Reads the JSON object of a `--config` file.
pub(crate) fn read_settings(file: Option<&Path>) -> Result<Settings> {
    let Some(file) = file else {
        return Ok(Settings::new());
    };
    let text = crate::text::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let not_an_object = || format!("{} is not a JSON object", file.display());
    // Parse any value, because serde's error for a wrong type quotes the file, which may hold a password.
    match serde_json::from_str(&text).with_context(not_an_object)? {
        Value::Object(settings) => Ok(settings),
        _ => bail!(not_an_object()),
    }
}

fn limit_settings(limits: &StreamLimits) -> Settings {
    without_nulls(json!({
        "max_msgs": limits.max_msgs,
        "max_msgs_per_subject": limits.max_msgs_per_subject,
        "max_bytes": limits.max_bytes,
        "max_age": limits.max_age.map(nanos_of_millis),
        "max_msg_size": limits.max_msg_size,
        "max_consumers": limits.max_consumers,
        "duplicate_window": limits.dupe_window.map(nanos_of_millis),
    }))
}

pub(super) fn nanos_of_millis(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}

/// The fields of an object that are not null.
pub(super) fn without_nulls(object: Value) -> Settings {
    let Value::Object(mut fields) = object else {
        return Settings::new();
    };
    fields.retain(|_, value| !value.is_null());
    fields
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
