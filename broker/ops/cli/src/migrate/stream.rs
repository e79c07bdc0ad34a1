//! The steps of migrating one stream.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::{self, call, exceeds, quoted};
use super::reader::Reader;
use super::schedules::Schedules;
use super::sources::Sources;
use super::{MigrateNatsArgs, compare, consumers, growth, messages};
use crate::jetstream::{StreamConfig, StreamInfo, StreamSource, StreamState};
use crate::{Server, errln};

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
    fn new(stream: &str, status: &'static str, info: &StreamInfo, notes: Vec<String>) -> Self {
        Self {
            stream: stream.to_owned(),
            status,
            messages: info.state.messages,
            last_seq: info.state.last_seq,
            consumers: info.state.consumer_count,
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
        errln!("{}: {}", self.label, text.replace(char::is_control, " "));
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
    pub(super) info: StreamInfo,
    pub(super) taken: Instant,
}

impl Snapshot {
    fn new(info: StreamInfo) -> Self {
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
    config: StreamConfig,
    /// The copy's last sequence before this run.
    resumed_after: u64,
    notes: Vec<String>,
}

pub(super) struct Migration<'a> {
    pub(super) args: &'a MigrateNatsArgs,
    pub(super) snapshots: BTreeMap<String, Snapshot>,
}

pub(super) fn is_complete(copy: &StreamInfo) -> bool {
    !copy.config.metadata.contains_key(IMPORTING_KEY)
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
        let config = self.target_config(&snapshot.info.config, &mut notes);
        let existing = api::find(task.target, task.stream).await?;
        let mut resumed_after = 0;
        if !existing.as_ref().is_some_and(is_complete) {
            let copy = stage(task, &snapshot.info, &config, existing.as_ref()).await?;
            resumed_after = copy.state.last_seq;
            if copy.state.messages > 0 {
                task.print(&format!("resuming after sequence {resumed_after}"));
                prune_removed(task, &snapshot.info, &copy.state).await?;
            }
            messages::transfer(task, resumed_after, &snapshot.info.state).await?;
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
        let last_seq = snapshot.info.state.last_seq;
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
            let end = growth.state.last_seq;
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
        copy: &StreamInfo,
        schedules: &mut Schedules,
        sources: &mut Sources<'_>,
    ) -> Result<Option<String>> {
        let config = &staged.config;
        let last_seq = staged.snapshot.info.state.last_seq;
        let has_schedules = config.allow_msg_schedules;
        let has_sources = !sources.is_empty();
        if self.args.compare_new && !has_schedules && !has_sources {
            let now = api::info(task.origin, task.stream).await?;
            if now.state.last_seq == last_seq && now.state.messages == copy.state.messages {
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
        let now = api::info(task.origin, task.stream).await?.state;
        let added = now.last_seq.saturating_sub(last_seq);
        let unread = now.messages.saturating_sub(compared + added);
        Ok((unread > 0).then(|| {
            format!("the origin counts {unread} messages that it did not return, or that have expired")
        }))
    }

    /// Returns the original's configuration without the settings that refer to the origin's cluster.
    fn target_config(&self, original: &StreamConfig, notes: &mut Vec<String>) -> StreamConfig {
        let mut config = original.clone();
        if config.placement.take().is_some() {
            notes.push("its placement is not copied".to_owned());
        }
        if let Some(replicas) = self.args.replicas {
            config.num_replicas = replicas.into();
        }
        let mut is_kept = |source: &StreamSource| {
            if source.is_in_domain() {
                notes.push(format!(
                    "the copy follows {} in another domain once a leaf link reaches it, after the last message that it holds from there",
                    quoted(&source.name)
                ));
            } else if source.external.is_some() {
                notes.push(format!(
                    "the copy will not follow {}, which is in another account; to follow it, \
                     import its JetStream API (docs/secure/accounts.md), then add the source again or re-create the mirror",
                    quoted(&source.name)
                ));
            }
            source.external.is_none() || source.is_in_domain()
        };
        config.mirror = config.mirror.filter(&mut is_kept);
        if config.mirror.is_none() {
            // Settings such as `mirror_direct` are valid only with a mirror.
            config.other.retain(|field, _| !field.starts_with("mirror"));
        }
        config.sources.retain(is_kept);
        config
    }
}

/// Creates the incomplete copy, or updates the one that exists. Returns its info.
async fn stage(
    task: &StreamTask<'_>,
    original: &StreamInfo,
    config: &StreamConfig,
    existing: Option<&StreamInfo>,
) -> Result<StreamInfo> {
    if let Some(copy) = existing {
        ensure!(
            copy.config.metadata.get(IMPORTING_KEY) == Some(&original.created)
                && copy.state.last_seq <= original.state.last_seq,
            "the incomplete copy is of another stream of this name: delete it from the target"
        );
    }
    let mut staged = StreamConfig {
        sealed: false,
        deny_delete: false,
        ..config.clone()
    };
    staged
        .metadata
        .insert(IMPORTING_KEY.to_owned(), original.created.clone());
    let verb = if existing.is_some() { "UPDATE" } else { "CREATE" };
    call(task.target, &format!("STREAM.{verb}.{}", task.stream), &staged)
        .await
        .context("the target refuses the configuration")
}

/// Deletes messages that the original has removed since an earlier run. Otherwise, new messages could make the copy's limits
/// evict messages that must stay.
async fn prune_removed(task: &StreamTask<'_>, original: &StreamInfo, copy: &StreamState) -> Result<()> {
    let StreamInfo { config, state, .. } = original;
    let before_first = state.first_seq.saturating_sub(1);
    task.import(&json!({"deleted": [[0, before_first]]})).await?;
    // Acknowledged messages also count towards the account's limits.
    let may_hit_limits = config.removes_acknowledged()
        || exceeds(copy.messages + state.messages, config.max_msgs)
        || exceeds(copy.bytes + state.bytes, config.max_bytes)
        || config.max_msgs_per_subject > 1;
    let after = copy.last_seq;
    if may_hit_limits && state.num_deleted.is_some_and(|count| count > 0) && after < state.last_seq {
        compare::reconcile(task, config, before_first, after, |_| Ok(())).await?;
    }
    Ok(())
}
