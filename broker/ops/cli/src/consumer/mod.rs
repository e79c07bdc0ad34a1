//! `mainstem consumer`. It uses only the JetStream API, so it also works with nats-server.

pub mod args;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use mainstem_core::reserved;
use mainstem_streams_model::kind::StreamKind;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::args::{Consumer, Name, Settings, Target, Verb};
use crate::admin::{joined, or_dash, warn, warn_of_mqtt_filters};
use crate::jetstream::{Page, STREAM_NOT_FOUND, Sequences, StreamInfo, nullable};
use crate::position::Position;
use crate::response::{WithJson, none_if};
use crate::stream::read_settings;
use crate::{Server, confirm, output, print};

const NO_MESSAGE_FOUND: u64 = 10037;
/// The `pause_until` time that pauses a consumer indefinitely. JetStream's timestamps end in April 2262.
const INDEFINITELY: Timestamp = Timestamp::constant(9_214_646_400, 0);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    stream_name: String,
    name: String,
    created: String,
    config: WithJson<Config>,
    delivered: Sequences,
    ack_floor: Sequences,
    num_pending: u64,
    num_ack_pending: u64,
    num_redelivered: u64,
    num_waiting: u64,
    push_bound: bool,
    paused: bool,
}

/// The fields of a consumer's configuration that the CLI prints. Durations are in nanoseconds.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    description: Option<String>,
    durable_name: Option<String>,
    deliver_policy: String,
    opt_start_seq: u64,
    opt_start_time: Option<String>,
    deliver_subject: Option<String>,
    deliver_group: Option<String>,
    filter_subject: Option<String>,
    #[serde(deserialize_with = "nullable")]
    filter_subjects: Vec<String>,
    ack_policy: String,
    ack_wait: Option<u64>,
    #[serde(deserialize_with = "nullable")]
    backoff: Vec<u64>,
    max_deliver: i64,
    max_ack_pending: i64,
    inactive_threshold: Option<u64>,
    pause_until: Option<String>,
}

impl Status {
    fn mode(&self) -> &'static str {
        self.config.deliver_subject.as_ref().map_or("pull", |_| "push")
    }

    fn state(&self) -> &'static str {
        if self.paused {
            "paused"
        } else if self.push_bound || self.num_waiting > 0 {
            "active"
        } else {
            "idle"
        }
    }

    fn filters(&self) -> String {
        joined(
            self.config
                .filter_subject
                .iter()
                .chain(&self.config.filter_subjects),
        )
    }
}

impl Target {
    /// Returns the consumer's name. Without `--allow-internal`, refuses the broker's own consumers for queues and sessions.
    fn checked(&self) -> Result<&Name> {
        let stream = &self.consumer.stream;
        ensure!(
            self.allow_internal || !is_internal(stream),
            "stream {stream} holds a queue or the broker's own state, and the broker manages its consumers\n\
             --allow-internal skips this check"
        );
        Ok(&self.consumer)
    }
}

fn is_internal(stream: &str) -> bool {
    stream != reserved::UNDELIVERABLE && StreamKind::from_reserved_name(stream).is_some()
}

impl Server {
    pub(crate) async fn consumer(&self, command: Consumer) -> Result<()> {
        match command.verb {
            Verb::Ls { stream } => self.list_consumers(stream).await,
            Verb::Info(consumer) => {
                self.print_consumer(&self.consumer_api("INFO", &consumer, json!({})).await?)
            }
            Verb::Create {
                consumer,
                from,
                ack,
                deliver_group,
                settings,
            } => {
                let mut config = json!({"ack_policy": "explicit", "deliver_policy": "all"});
                merge(&mut config, changes(&settings)?);
                merge(&mut config, from.map(start).unwrap_or_default());
                let name = &consumer.name;
                merge(
                    &mut config,
                    json!({"name": name, "durable_name": name, "ack_policy": ack, "deliver_group": deliver_group}),
                );
                let ack_wait = config["ack_wait"].as_u64();
                self.put_consumer("create", &consumer, config, ack_wait).await
            }
            Verb::Update { consumer, settings } => {
                let consumer = consumer.checked()?;
                let changes = changes(&settings)?;
                ensure!(
                    changes != json!({}),
                    "nothing to change: pass a setting, such as --ack-wait"
                );
                let status: Status = self.consumer_api("INFO", consumer, json!({})).await?;
                let mut config = status.config.json;
                let ack_wait = changes["ack_wait"].as_u64();
                merge(&mut config, changes);
                self.put_consumer("update", consumer, config, ack_wait).await
            }
            Verb::Rm { consumer, force } => {
                let consumer @ Name { stream, name } = consumer.checked()?;
                confirm(force, &format!("Delete consumer {name} of stream {stream}"))?;
                let response: Value = self.consumer_api("DELETE", consumer, json!({})).await?;
                self.report_success(&response, &format!("deleted {name}"))
            }
            Verb::Pause {
                consumer,
                duration,
                until,
            } => {
                let now = Timestamp::now();
                let after = duration.and_then(|ms| now.checked_add(Duration::from_millis(ms)).ok());
                let until = until
                    .or(after)
                    .map_or(INDEFINITELY, |until| until.min(INDEFINITELY));
                ensure!(until > now, "the pause must end in the future");
                let request = json!({"pause_until": until.to_string()});
                let consumer = consumer.checked()?;
                let response: Value = self.consumer_api("PAUSE", consumer, request).await?;
                self.report_success(
                    &response,
                    &format!("paused {} until {}", consumer.name, pause_end(until)),
                )
            }
            Verb::Resume(consumer) => {
                let response: Value = self.consumer_api("PAUSE", &consumer, json!({})).await?;
                self.report_success(&response, &format!("resumed {}", consumer.name))
            }
            Verb::Reset {
                consumer,
                to,
                dry_run,
                force,
            } => {
                let consumer @ Name { stream, name } = consumer.checked()?;
                confirm(
                    force || dry_run,
                    &format!("Move consumer {name} of stream {stream} to {to}"),
                )?;
                self.reset_consumer(consumer, to, dry_run).await
            }
        }
    }

    async fn consumer_api<T: DeserializeOwned>(
        &self,
        verb: &str,
        consumer: &Name,
        request: Value,
    ) -> Result<T> {
        let Name { stream, name } = consumer;
        self.api_request(&format!("CONSUMER.{verb}.{stream}.{name}"), &request)
            .await
    }

    async fn all_pages<T: DeserializeOwned>(&self, subject: &str) -> Result<Page<T>> {
        Page::all(async |offset| self.api_request(subject, &json!({"offset": offset})).await).await
    }

    async fn list_consumers(&self, stream: Option<String>) -> Result<()> {
        let mut pages: Vec<Page<WithJson<Status>>> = Vec::new();
        if let Some(stream) = stream {
            pages.push(self.all_pages(&format!("CONSUMER.LIST.{stream}")).await?);
        } else {
            let streams = self.all_pages::<String>("STREAM.NAMES").await?.items;
            for stream in streams.iter().filter(|stream| !is_internal(stream)) {
                let page = self.all_pages(&format!("CONSUMER.LIST.{stream}")).await;
                pages.extend(none_if(STREAM_NOT_FOUND, page).with_context(|| format!("stream {stream}"))?);
            }
        }
        for name in pages.iter().flat_map(|page| &page.missing) {
            warn(&format!("consumer {name} is offline, and is not listed"));
        }
        let consumers: Vec<_> = pages.into_iter().flat_map(|page| page.items).collect();
        if self.as_json {
            return print::json(&consumers);
        }
        let rows = consumers.iter().map(|status| {
            vec![
                status.stream_name.clone(),
                status.name.clone(),
                status.mode().to_owned(),
                status.state().to_owned(),
                status.num_pending.to_string(),
                status.num_ack_pending.to_string(),
                status.filters(),
            ]
        });
        let titles = ["STREAM", "NAME", "MODE", "STATE", "LAG", "UNACKED", "FILTER"];
        print::table(&mut output::stdout(), &titles, rows.collect())
    }

    /// Creates or updates a consumer. Warns if its backoff overrides the ack wait that the user asked for.
    async fn put_consumer(
        &self,
        action: &str,
        Name { stream, name }: &Name,
        config: Value,
        requested_ack_wait: Option<u64>,
    ) -> Result<()> {
        // Append the consumer's filter to the API subject, because permissions may limit a user to consumers with that filter.
        let filter = Config::deserialize(&config)
            .context("invalid configuration")?
            .filter_subject;
        let filter = filter.filter(|filter| !filter.is_empty());
        let suffix = filter.map(|filter| format!(".{filter}")).unwrap_or_default();
        let request = json!({"stream_name": stream, "config": config, "action": action});
        let subject = format!("CONSUMER.CREATE.{stream}.{name}{suffix}");
        let status: WithJson<Status> = self.api_request(&subject, &request).await?;
        warn_of_mqtt_filters(
            status
                .config
                .filter_subject
                .iter()
                .chain(&status.config.filter_subjects),
        );
        self.print_consumer(&status)?;
        if let Some(&first) = status.config.backoff.first()
            && requested_ack_wait.is_some_and(|wait| wait != first)
        {
            warn(&format!(
                "the ack wait is {}, because the consumer's backoff overrides it; to remove the backoff, pass --config with a \
                 file that holds {{\"backoff\": []}}",
                print::duration(&first.into())
            ));
        }
        Ok(())
    }

    async fn reset_consumer(&self, consumer: &Name, to: Position, dry_run: bool) -> Result<()> {
        #[derive(Deserialize)]
        struct Response {
            reset_seq: u64,
        }
        let Name { stream, name } = consumer;
        let status: Status = self.consumer_api("INFO", consumer, json!({})).await?;
        let info: StreamInfo = self
            .api_request(&format!("STREAM.INFO.{stream}"), &json!({}))
            .await?;
        let end = info.state.last_seq.saturating_add(1);
        let config = &status.config;
        let wanted = match (to, &config.opt_start_time) {
            (Position::Earliest, None) => Some(config.opt_start_seq),
            (Position::Earliest, Some(start)) => self.first_sequence_since(stream, start).await?,
            (Position::Time(time), _) => self.first_sequence_since(stream, &time.to_string()).await?,
            (Position::Number(sequence), _) => Some(sequence),
            (Position::Latest, _) => None,
        };
        let mut after = wanted.unwrap_or(end).max(info.state.first_seq).clamp(1, end);
        if !dry_run {
            let response: Response = self
                .consumer_api("RESET", consumer, json!({"seq": after}))
                .await?;
            after = response.reset_seq;
        }
        let before = status.delivered.stream_seq.saturating_add(1);
        let verb = if dry_run { "would move" } else { "moved" };
        print::line(
            self.as_json,
            &json!({"stream": stream, "name": name, "before": before, "after": after}),
            &format!("{verb} {name} from sequence {before} to {after}"),
        )
    }

    async fn first_sequence_since(&self, stream: &str, time: &str) -> Result<Option<u64>> {
        #[derive(Deserialize)]
        struct Response {
            message: Stored,
        }
        #[derive(Deserialize)]
        struct Stored {
            seq: u64,
        }
        let subject = format!("STREAM.MSG.GET.{stream}");
        let response = self.api_request(&subject, &json!({"start_time": time})).await;
        Ok(none_if(NO_MESSAGE_FOUND, response)?.map(|Response { message }| message.seq))
    }

    fn print_consumer(&self, status: &WithJson<Status>) -> Result<()> {
        if self.as_json {
            return print::json(status);
        }
        let config = &status.config;
        let limit = |limit: i64| {
            if limit > 0 {
                limit.to_string()
            } else {
                "none".to_owned()
            }
        };
        let duration = |ns: Option<u64>| or_dash(ns.map(|ns| print::duration(&json!(ns))));
        let start = match (&config.opt_start_time, config.opt_start_seq) {
            (Some(time), _) => time.clone(),
            (None, 0) => config.deliver_policy.clone(),
            (None, sequence) => format!("sequence {sequence}"),
        };
        let until = config.pause_until.as_ref().filter(|_| status.paused);
        let until = until.and_then(|until| until.parse().ok()).map(pause_end);
        print::pairs(&[
            ("Name", status.name.clone()),
            ("Stream", status.stream_name.clone()),
            ("Description", or_dash(config.description.as_ref())),
            ("Created", status.created.clone()),
            ("Durable", config.durable_name.is_some().to_string()),
            ("Mode", status.mode().to_owned()),
            ("Deliver subject", or_dash(config.deliver_subject.as_ref())),
            ("Deliver group", or_dash(config.deliver_group.as_ref())),
            ("Filter", status.filters()),
            ("Start", start),
            ("Ack policy", config.ack_policy.clone()),
            ("Ack wait", duration(config.ack_wait)),
            ("Max deliveries", limit(config.max_deliver)),
            ("Max ack pending", limit(config.max_ack_pending)),
            ("Inactive threshold", duration(config.inactive_threshold)),
            ("State", status.state().to_owned()),
            ("Paused until", or_dash(until)),
            ("Last delivered", status.delivered.stream_seq.to_string()),
            ("Ack floor", status.ack_floor.stream_seq.to_string()),
            ("Lag", status.num_pending.to_string()),
            ("Unacknowledged", status.num_ack_pending.to_string()),
            ("Redelivered", status.num_redelivered.to_string()),
            ("Waiting pulls", status.num_waiting.to_string()),
        ])
    }
}

fn pause_end(until: Timestamp) -> String {
    if until < INDEFINITELY {
        format!("{until:.0}")
    } else {
        "it is resumed".to_owned()
    }
}

/// The fields of a configuration that make a consumer start at `from`.
fn start(from: Position) -> Value {
    match from {
        Position::Earliest => json!({"deliver_policy": "all"}),
        Position::Latest => json!({"deliver_policy": "new"}),
        Position::Number(seq) => json!({"deliver_policy": "by_start_sequence", "opt_start_seq": seq.max(1)}),
        Position::Time(time) => {
            json!({"deliver_policy": "by_start_time", "opt_start_time": time.to_string()})
        }
    }
}

/// Returns the consumer configuration fields that the `--config` file and the flags set.
fn changes(settings: &Settings) -> Result<Value> {
    let mut changes = Value::from(read_settings(settings.config.as_deref())?);
    let ns = |ms: Option<u64>| ms.map(|ms| ms.saturating_mul(1_000_000));
    let flags = json!({
        "ack_wait": ns(settings.ack_wait),
        "max_deliver": settings.max_deliver,
        "max_ack_pending": settings.max_ack_pending,
        "deliver_subject": settings.deliver_subject,
        "inactive_threshold": ns(settings.inactive_threshold),
        "description": settings.description,
    });
    merge(&mut changes, flags);
    // A consumer may have `filter_subject` or `filter_subjects` but not both, so clear the unused field.
    let filters = match settings.filter.as_deref() {
        None => Value::Null,
        Some([only]) => json!({"filter_subject": only, "filter_subjects": []}),
        Some(all) => json!({"filter_subject": "", "filter_subjects": all}),
    };
    merge(&mut changes, filters);
    Ok(changes)
}

/// Copies the fields of `changes` that are not null.
fn merge(config: &mut Value, changes: Value) {
    if let (Value::Object(config), Value::Object(changes)) = (config, changes) {
        config.extend(changes.into_iter().filter(|(_, value)| !value.is_null()));
    }
}
