//! The steps of migrating one stream.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::{self, call, number};
use super::reader::Reader;
use super::schedules::Schedules;
use super::sources::Sources;
use super::{MigrateNatsArgs, compare, consumers, growth, messages};
use crate::Server;

/// Metadata key that marks an incomplete copy. Its value is the creation time of the original.
const IMPORTING_KEY: &str = "mainstem.importing";
const MAX_ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_WINDOW: usize = 256;
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize)]
pub(super) struct Summary {
    stream: String,
    status: &'static str,
    messages: u64,
    last_seq: u64,
    consumers: u64,
    /// Notes on state that was not copied or is only approximate.
    pub(super) notes: Vec<String>,
}

impl Summary {
    fn new(stream: &str, status: &'static str, info: &Value, notes: Vec<String>) -> Self {
        let [messages, last_seq, consumers] =
            ["messages", "last_seq", "consumer_count"].map(|field| number(&info["state"][field]));
        Self {
            stream: stream.to_owned(),
            status,
            messages,
            last_seq,
            consumers,
            notes,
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
            ..
        } = self;
        write!(
            out,
            "{}: {status} (messages {messages}, last sequence {last_seq}, consumers {consumers})",
            stream.escape_debug()
        )
    }
}

/// The migration of one stream from the origin server to the target.
pub(super) struct StreamTask<'a> {
    pub(super) origin: &'a Server,
    pub(super) target: &'a Server,
    pub(super) stream: &'a str,
    /// Maximum number of concurrent get requests.
    pub(super) max_window: usize,
    label: String,
}

impl<'a> StreamTask<'a> {
    pub(super) fn new(origin: &'a Server, target: &'a Server, stream: &'a str, label: String) -> Self {
        Self {
            origin,
            target,
            stream,
            max_window: MAX_WINDOW,
            label,
        }
    }

    /// Repeats a step after a leader change or a lost connection.
    pub(super) async fn retry<T>(
        &mut self,
        mut step: impl AsyncFnMut(&StreamTask<'a>) -> Result<T>,
    ) -> Result<T> {
        for _ in 1..MAX_ATTEMPTS {
            match step(self).await {
                Err(error) if api::is_transient(&error) => self.print("no response; retrying"),
                result => return result,
            }
            // Too many concurrent large responses may have broken the connection, so halve the window.
            self.max_window = self.max_window.div_ceil(2);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        step(self).await
    }

    pub(super) fn print(&self, text: &str) {
        eprintln!("{}: {}", self.label, text.replace(char::is_control, " "));
    }

    pub(super) fn reader(&self, server: &'a Server, after: u64, last_seq: u64) -> Reader<'a> {
        Reader::new(server, self.stream, after, last_seq, self.max_window)
    }

    pub(super) async fn import(&self, head: &Value) -> Result<()> {
        api::import(self.target, self.stream, head).await
    }
}

/// The original's stream info when its copy started. This run copies up to its last sequence.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) info: Value,
    pub(super) taken: Instant,
}

impl Snapshot {
    fn new(info: Value) -> Self {
        Self {
            info,
            taken: Instant::now(),
        }
    }
}

/// A stream whose messages have been copied, but whose copy is not yet finished.
pub(super) struct StagedCopy {
    snapshot: Snapshot,
    /// The configuration of the complete copy.
    config: Value,
    /// The copy's last sequence before this run.
    resumed_after: u64,
    notes: Vec<String>,
}

pub(super) struct Migration<'a> {
    pub(super) args: &'a MigrateNatsArgs,
    pub(super) snapshots: BTreeMap<String, Snapshot>,
}

pub(super) fn is_complete(copy: &Value) -> bool {
    copy["config"]["metadata"][IMPORTING_KEY].is_null()
}

impl Migration<'_> {
    /// Returns this run's snapshot of an original stream, or else its current state. `None` if it does not exist.
    pub(super) async fn snapshot(&self, origin: &Server, stream: &str) -> Result<Option<Snapshot>> {
        match self.snapshots.get(stream) {
            Some(snapshot) => Ok(Some(snapshot.clone())),
            None => Ok(api::find(origin, stream).await?.map(Snapshot::new)),
        }
    }

    /// Creates or updates the incomplete copy, and appends the messages that it lacks.
    pub(super) async fn copy(&mut self, task: &StreamTask<'_>) -> Result<StagedCopy> {
        let snapshot = Snapshot::new(api::info(task.origin, task.stream).await?);
        self.snapshots.insert(task.stream.to_owned(), snapshot.clone());
        let mut notes = Vec::new();
        let config = self.target_config(&snapshot.info, &mut notes)?;
        let existing = api::find(task.target, task.stream).await?;
        let mut resumed_after = 0;
        if !existing.as_ref().is_some_and(is_complete) {
            let copy = stage(task, &snapshot.info, &config, existing.as_ref()).await?;
            resumed_after = number(&copy["state"]["last_seq"]);
            if number(&copy["state"]["messages"]) > 0 {
                task.print(&format!("resuming after sequence {resumed_after}"));
                prune_removed(task, &snapshot.info, &copy["state"]).await?;
            }
            messages::transfer(task, resumed_after, &snapshot.info["state"]).await?;
        }
        Ok(StagedCopy {
            snapshot,
            config,
            resumed_after,
            notes,
        })
    }

    /// Copies the consumers, compares the messages and, without `--keep-open`, marks the copy as complete.
    pub(super) async fn finish(&self, task: &StreamTask<'_>, staged: &StagedCopy) -> Result<Summary> {
        let StagedCopy { snapshot, config, .. } = staged;
        let name = task.stream;
        let copy = api::info(task.target, name).await?;
        if is_complete(&copy) {
            let notes = compare::check_complete(task, &snapshot.info, &copy).await?;
            return Ok(Summary::new(name, "already complete", &copy, notes));
        }
        let last_seq = number(&snapshot.info["state"]["last_seq"]);
        let mut notes = staged.notes.clone();
        // Copy consumers before the comparison, which then removes the messages that they have acknowledged.
        let consumers = consumers::list(task.origin, name).await?;
        let consumer_notes = consumers::copy(task, config, &consumers, last_seq).await?;
        let mut schedules = Schedules::default();
        let mut sources = Sources::new(config);
        notes.extend(
            self.compare(task, staged, &copy, &mut schedules, &mut sources)
                .await?,
        );
        if self.args.keep_open {
            return Ok(Summary::new(
                name,
                "open",
                &api::info(task.target, name).await?,
                notes,
            ));
        }
        notes.extend(consumer_notes);
        consumers::copy_upstream_holds(task, config).await?;
        let positions = sources.positions(self, task, snapshot, &mut notes).await?;
        schedules.await_firings(snapshot).await;
        // Copy the messages that the origin generated meanwhile. Once is enough: the copy's own timers generate the later ones.
        if let Some(growth) = growth::check_growth(task, config, last_seq).await? {
            let end = number(&growth.state["last_seq"]);
            messages::transfer(task, last_seq, &growth.state).await?;
            compare::reconcile(task, config, last_seq, end, |message| schedules.observe(message)).await?;
            if growth.has_advisories {
                notes.push(format!(
                    "advisories after sequence {end} are not copied; the migration itself causes some"
                ));
            }
        }
        consumers::check_consumers_stopped(task, &consumers, last_seq).await?;
        schedules.import(task, snapshot).await?;
        task.import(&json!({"sources": positions})).await?;
        let copy = call(task.target, &format!("STREAM.UPDATE.{name}"), config).await?;
        Ok(Summary::new(name, "complete", &copy, notes))
    }

    /// Compares the incomplete copy with the original, and passes its messages to `schedules` and `sources`. Returns a note if
    /// some are unreadable.
    async fn compare(
        &self,
        task: &StreamTask<'_>,
        staged: &StagedCopy,
        copy: &Value,
        schedules: &mut Schedules,
        sources: &mut Sources<'_>,
    ) -> Result<Option<String>> {
        let config = &staged.config;
        let state = &staged.snapshot.info["state"];
        let last_seq = number(&state["last_seq"]);
        let has_schedules = config["allow_msg_schedules"] == true;
        let has_sources = !sources.is_empty();
        if self.args.compare_new && !has_schedules && !has_sources {
            let now = api::info(task.origin, task.stream).await?;
            if now["state"]["last_seq"] == last_seq && now["state"]["messages"] == copy["state"]["messages"] {
                compare::reconcile(task, config, staged.resumed_after, last_seq, |_| Ok(())).await?;
                return Ok(None);
            }
        }
        let compared = compare::reconcile(task, config, 0, last_seq, |message| {
            if has_schedules {
                schedules.observe(message)?;
            }
            if has_sources {
                sources.observe(message)?;
            }
            Ok(())
        })
        .await?;
        // nats-server reports a damaged message as deleted, so compare the message counts.
        let now = api::info(task.origin, task.stream).await?["state"].take();
        let added = number(&now["last_seq"]).saturating_sub(last_seq);
        let unread = number(&now["messages"]).saturating_sub(compared + added);
        Ok((unread > 0).then(|| {
            format!("the origin counts {unread} messages that it did not return, or that have expired")
        }))
    }

    /// Returns the original's configuration without the settings that refer to the origin's cluster.
    fn target_config(&self, original: &Value, notes: &mut Vec<String>) -> Result<Value> {
        let mut config = original["config"]
            .as_object()
            .context("the stream has no configuration")?
            .clone();
        if config
            .remove("placement")
            .is_some_and(|placement| placement.is_object())
        {
            notes.push("its placement is not copied".to_owned());
        }
        config.retain(|field, value| field != "metadata" || value.is_object());
        if let Some(replicas) = self.args.replicas {
            config.insert("num_replicas".to_owned(), replicas.into());
        }
        let mut is_local = |source: &Value| {
            if !source["external"].is_null() {
                notes.push(format!(
                    "the copy will not follow {}, which is in another account or domain",
                    source["name"]
                ));
            }
            source["external"].is_null()
        };
        if !config.get("mirror").is_some_and(&mut is_local) {
            config.retain(|field, _| !field.starts_with("mirror"));
        }
        if let Some(Value::Array(sources)) = config.get_mut("sources") {
            sources.retain(is_local);
        }
        Ok(config.into())
    }
}

/// Creates the incomplete copy, or updates the one that exists. Returns its info.
async fn stage(
    task: &StreamTask<'_>,
    original: &Value,
    config: &Value,
    existing: Option<&Value>,
) -> Result<Value> {
    if let Some(copy) = existing {
        ensure!(
            copy["config"]["metadata"][IMPORTING_KEY] == original["created"]
                && number(&copy["state"]["last_seq"]) <= number(&original["state"]["last_seq"]),
            "the incomplete copy is of another stream of this name: delete it from the target"
        );
    }
    let mut staged = config.clone();
    staged["sealed"] = false.into();
    staged["deny_delete"] = false.into();
    staged["metadata"][IMPORTING_KEY] = original["created"].clone();
    let verb = if existing.is_some() { "UPDATE" } else { "CREATE" };
    call(task.target, &format!("STREAM.{verb}.{}", task.stream), &staged)
        .await
        .context("the target refuses the configuration")
}

/// Deletes messages that the original has removed since an earlier run. Otherwise, new messages could make the copy's limits
/// evict messages that must stay.
async fn prune_removed(task: &StreamTask<'_>, original: &Value, copy_state: &Value) -> Result<()> {
    let config = &original["config"];
    let state = &original["state"];
    let before_first = number(&state["first_seq"]).saturating_sub(1);
    task.import(&json!({"deleted": [[0, before_first]]})).await?;
    let may_exceed = |amount: &str, limit: &str| {
        (1..number(&copy_state[amount]) + number(&state[amount])).contains(&number(&config[limit]))
    };
    // Acknowledged messages also count towards the account's limits.
    let may_hit_limits = config["retention"] != "limits"
        || may_exceed("messages", "max_msgs")
        || may_exceed("bytes", "max_bytes")
        || number(&config["max_msgs_per_subject"]) > 1;
    let after = number(&copy_state["last_seq"]);
    if may_hit_limits && number(&state["num_deleted"]) > 0 && after < number(&state["last_seq"]) {
        compare::reconcile(task, config, before_first, after, |_| Ok(())).await?;
    }
    Ok(())
}
