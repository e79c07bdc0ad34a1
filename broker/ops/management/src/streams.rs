//! Streams and buckets. Changes go through the JetStream API, under the actor's permissions.

use front_clients::nats::Client;
use mainstem_auth::Actor;
use mainstem_core::address::mqtt_filter_warning;
use mainstem_core::auth::Role;
use mainstem_declarations::data_loss::StreamUpdate;
use mainstem_declarations::kinds::bucket::Bucket as DeclaredBucket;
use mainstem_streams::WANTED_REPLICAS_KEY;
use mainstem_streams::config::{Discard, Retention, Storage, StreamConfig};
use serde_json::{Value, json};

use crate::catalog::{CatalogEntry, EntryClass, StatsByStream};
use crate::model::{
    Bucket, BucketKind, ListQuery, NewBucket, NewStream, Page, Stream, StreamChange, U64, time,
};
use crate::{DataLossGuard, Error, Kind, Result, Service, data_loss, version};

const MAX_HISTORY: u8 = 64;
/// Maximum attempts of an unconditional update that other updates keep overtaking.
const MAX_UPDATE_ATTEMPTS: usize = 32;

impl Service {
    /// Lists streams, except those that back queues, topics and buckets.
    pub async fn streams(
        &self,
        actor: &Actor,
        query: &ListQuery,
        with_internal: bool,
    ) -> Result<Page<Stream>> {
        let is_wanted = |entry: &CatalogEntry| {
            entry.class == EntryClass::Stream || (with_internal && entry.class == EntryClass::Internal)
        };
        self.list_entries(actor, query, is_wanted, stream).await
    }

    pub async fn stream(&self, actor: &Actor, name: &str) -> Result<Stream> {
        let entry = self.store()?.entry(actor, name, ("stream", name)).await?;
        Ok(stream(&entry, &self.fetch_entry_stats(&entry).await?))
    }

    pub async fn create_stream(&self, actor: &Actor, new: &NewStream) -> Result<()> {
        let config = json!({
            "subjects": new.subjects,
            "description": new.description,
            "storage": new.storage,
            "retention": new.retention,
            "max_msgs": new.max_messages.map(|limit| limit.0),
            "max_bytes": new.max_bytes.map(|limit| limit.0),
            "max_age": nanoseconds(new.max_age_seconds),
        });
        let work = async {
            match EntryClass::of(&StreamConfig {
                name: new.name.as_str().into(),
                ..StreamConfig::default()
            }) {
                EntryClass::Stream => self.create(actor, &new.name, new.replicas, config).await,
                _ => Err(Kind::Invalid.with(format!("stream name {:?} has a reserved prefix", new.name))),
            }
        };
        actor
            .change(Role::Administrator, "stream.create", &new.name, work)
            .await
    }

    /// Reads the stream's configuration, and writes it back with the fields of `change`.
    pub async fn update_stream(
        &self,
        actor: &Actor,
        name: &str,
        change: &StreamChange,
        guard: DataLossGuard,
    ) -> Result<()> {
        let work = async {
            for _ in 0..MAX_UPDATE_ATTEMPTS {
                let entry = self.require_class(actor, EntryClass::Stream, name).await?;
                let writer = actor.expecting(
                    actor
                        .expected_version()
                        .unwrap_or_else(|| version::stream(&entry.stream)),
                );
                match self.patch_stream(&writer, name, change, guard).await {
                    Err(error) if error.kind == Kind::Modified && actor.expected_version().is_none() => {}
                    updated => return updated,
                }
            }
            Err(Kind::Unavailable.with("too many concurrent changes: try again"))
        };
        actor
            .change(Role::Administrator, "stream.update", name, work)
            .await
    }

    async fn patch_stream(
        &self,
        actor: &Actor,
        name: &str,
        change: &StreamChange,
        guard: DataLossGuard,
    ) -> Result<()> {
        let info = self.call_stream(actor, "STREAM.INFO", name, &Value::Null).await?;
        let before = &info["config"];
        let mut after = before.clone();
        for (key, value) in changed_fields(change) {
            after[key] = value;
        }
        if guard.refuse_data_loss {
            let update = StreamUpdate {
                before,
                after: &after,
            };
            data_loss::refuse(&self.stream_data_loss(actor, &update).await?)?;
        }
        self.call_stream(actor, "STREAM.UPDATE", name, &after)
            .await
            .map(drop)
    }

    /// Replaces the configuration of a stream, or of a bucket's stream. `config` is in the format of the JetStream API.
    pub async fn write_stream_config(&self, actor: &Actor, name: &str, config: &Value) -> Result<()> {
        let class = EntryClass::of(&StreamConfig {
            name: name.into(),
            ..StreamConfig::default()
        });
        let (class, action) = match class {
            EntryClass::Bucket(_) => (class, "bucket.update"),
            _ => (EntryClass::Stream, "stream.update"),
        };
        let work = async {
            self.require_class(actor, class, name).await?;
            self.call_stream(actor, "STREAM.UPDATE", name, config)
                .await
                .map(drop)
        };
        actor.change(Role::Administrator, action, name, work).await
    }

    pub async fn purge_stream(&self, actor: &Actor, name: &str) -> Result<u64> {
        actor
            .change(
                Role::Operator,
                "stream.purge",
                name,
                self.purge_of_class(actor, EntryClass::Stream, name),
            )
            .await
    }

    pub async fn delete_stream(&self, actor: &Actor, name: &str) -> Result<()> {
        actor
            .change(
                Role::Administrator,
                "stream.delete",
                name,
                self.delete_of_class(actor, EntryClass::Stream, name),
            )
            .await
    }

    pub async fn buckets(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Bucket>> {
        self.list_entries(
            actor,
            query,
            |entry| matches!(entry.class, EntryClass::Bucket(_)),
            bucket,
        )
        .await
    }

    pub async fn bucket(&self, actor: &Actor, kind: BucketKind, name: &str) -> Result<Bucket> {
        let entry = self
            .store()?
            .entry(actor, &kind.stream(name), ("bucket", name))
            .await?;
        if entry.class != EntryClass::Bucket(kind) {
            return Err(Error::not_found("bucket", name));
        }
        Ok(bucket(&entry, &self.fetch_entry_stats(&entry).await?))
    }

    pub async fn create_bucket(&self, actor: &Actor, new: &NewBucket) -> Result<()> {
        let stream = new.kind.stream(&new.name);
        let work = async {
            self.create(actor, &stream, new.replicas, bucket_config(new)?)
                .await
        };
        actor
            .change(Role::Administrator, "bucket.create", &stream, work)
            .await
    }

    pub async fn purge_bucket(&self, actor: &Actor, kind: BucketKind, name: &str) -> Result<u64> {
        let stream = kind.stream(name);
        actor
            .change(
                Role::Operator,
                "bucket.purge",
                &stream,
                self.purge_of_class(actor, EntryClass::Bucket(kind), &stream),
            )
            .await
    }

    pub async fn delete_bucket(&self, actor: &Actor, kind: BucketKind, name: &str) -> Result<()> {
        let stream = kind.stream(name);
        actor
            .change(
                Role::Administrator,
                "bucket.delete",
                &stream,
                self.delete_of_class(actor, EntryClass::Bucket(kind), &stream),
            )
            .await
    }

    /// Calls `$JS.API.<operation>.<names>`.
    pub(crate) async fn call_jetstream(
        &self,
        actor: &Actor,
        operation: &str,
        names: &[&str],
        body: &Value,
    ) -> Result<Value> {
        self.call_jetstream_if(actor, operation, names, body, None).await
    }

    /// Like [`call_jetstream`](Self::call_jetstream), with a version for the leader to check.
    pub(crate) async fn call_jetstream_if(
        &self,
        actor: &Actor,
        operation: &str,
        names: &[&str],
        body: &Value,
        condition: Option<u64>,
    ) -> Result<Value> {
        let is_invalid = |name: &&&str| {
            name.is_empty() || name.contains(|c: char| ".*>".contains(c) || c.is_ascii_whitespace())
        };
        if let Some(name) = names.iter().find(is_invalid) {
            return Err(Kind::Invalid.with(format!(
                "invalid name {name:?}: it must not be empty, or contain white space, '.', '*' or '>'"
            )));
        }
        let client = Client::connect(&self.clients, actor.principal());
        Ok(client
            .api_if(&format!("{operation}.{}", names.join(".")), body, condition)
            .await?)
    }

    pub(crate) async fn create(
        &self,
        actor: &Actor,
        name: &str,
        replicas: Option<i32>,
        mut config: Value,
    ) -> Result<()> {
        let store = self.store()?;
        store.check_version(actor, "stream", name, name).await?;
        config["name"] = name.into();
        config["num_replicas"] = replicas.into();
        if replicas.is_none() {
            let initial = store.streams.cluster().initial_replicas().await?;
            config["num_replicas"] = initial.into();
            if initial == 2 {
                config["metadata"][WANTED_REPLICAS_KEY] = store.streams.default_replicas().to_string().into();
            }
        }
        config
            .as_object_mut()
            .into_iter()
            .for_each(|fields| fields.retain(|_, value| !value.is_null()));
        self.call_jetstream(actor, "STREAM.CREATE", &[name], &config)
            .await
            .map(drop)
    }

    /// Fails if a stream is not of `class`, because changing it would damage a topic, a queue or the broker's own state.
    /// Also fails if the actor expects another version.
    async fn require_class(&self, actor: &Actor, class: EntryClass, name: &str) -> Result<CatalogEntry> {
        let store = self.store()?;
        store.check_version(actor, "stream", name, name).await?;
        let entry = store.entry(actor, name, ("stream", name)).await?;
        if entry.class != class {
            return Err(Kind::Conflict.with(format!(
                "stream {name:?} is internal, or belongs to a queue, topic or bucket"
            )));
        }
        Ok(entry)
    }

    /// Reads, updates or deletes a stream, if it still has the version that the actor expects.
    async fn call_stream(&self, actor: &Actor, operation: &str, name: &str, body: &Value) -> Result<Value> {
        self.call_jetstream_if(actor, operation, &[name], body, actor.expected_version())
            .await
            .map_err(|error| version::explain(actor, "stream", name, error))
    }

    async fn delete_of_class(&self, actor: &Actor, class: EntryClass, name: &str) -> Result<()> {
        self.require_class(actor, class, name).await?;
        self.call_stream(actor, "STREAM.DELETE", name, &Value::Null)
            .await
            .map(drop)
    }

    async fn purge_of_class(&self, actor: &Actor, class: EntryClass, name: &str) -> Result<u64> {
        self.require_class(actor, class, name).await?;
        let response = self
            .call_jetstream(actor, "STREAM.PURGE", &[name], &Value::Null)
            .await?;
        Ok(response["purged"].as_u64().unwrap_or_default())
    }
}

/// The fields that a change sets, as the JetStream API names them.
fn changed_fields(change: &StreamChange) -> impl Iterator<Item = (&'static str, Value)> {
    let limit = |field: Option<Option<U64>>| Some(field?.map_or(json!(-1), |limit| json!(limit.0)));
    let duration = |field: Option<Option<f64>>| Some(json!((field?.unwrap_or(0.0) * 1e9).round() as i64));
    let fields = [
        ("description", change.description.as_deref().map(Value::from)),
        ("subjects", change.subjects.as_deref().map(Value::from)),
        ("retention", change.retention.as_deref().map(Value::from)),
        ("discard", change.discard.as_deref().map(Value::from)),
        ("num_replicas", change.replicas.map(Value::from)),
        ("max_msgs", limit(change.max_messages)),
        ("max_msgs_per_subject", limit(change.max_messages_per_subject)),
        ("max_bytes", limit(change.max_bytes)),
        ("max_msg_size", limit(change.max_message_bytes)),
        ("max_consumers", limit(change.max_consumers)),
        ("max_age", duration(change.max_age_seconds)),
        ("duplicate_window", duration(change.duplicate_window_seconds)),
    ];
    fields.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

/// The stream configuration that NATS clients expect of a bucket.
fn bucket_config(new: &NewBucket) -> Result<Value> {
    let name = &new.name;
    let history = new.history.unwrap_or(1);
    if name.is_empty()
        || !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    {
        return Err(Kind::Invalid.with("bucket names may contain only ASCII letters, digits, '_' and '-'"));
    }
    if !(1..=MAX_HISTORY).contains(&history) {
        return Err(Kind::Invalid.with(format!("history must be between 1 and {MAX_HISTORY}")));
    }
    let mut bucket = DeclaredBucket::stored_in(&new.kind.stream(name)).unwrap_or_default();
    bucket.history = Some(history.into());
    let mut config = bucket.to_stream(None).api_config();
    config["storage"] = json!(new.storage);
    config["max_bytes"] = json!(new.max_bytes.map(|limit| limit.0));
    config["max_age"] = json!(nanoseconds(new.ttl_seconds));
    Ok(config)
}

fn stream(entry: &CatalogEntry, by_stream: &StatsByStream) -> Stream {
    let config = &entry.stream.config;
    let retention = match config.retention {
        Retention::Limits => "limits",
        Retention::Interest => "interest",
        Retention::WorkQueue => "workqueue",
    };
    Stream {
        name: config.name.to_string(),
        description: config.description.to_string(),
        internal: entry.class == EntryClass::Internal,
        subjects: config.subjects.iter().map(ToString::to_string).collect(),
        warnings: config
            .subjects
            .iter()
            .filter_map(|subject| mqtt_filter_warning(subject))
            .collect(),
        sources: config.origins().map(|source| source.name.to_string()).collect(),
        storage: if config.storage == Storage::File {
            "file"
        } else {
            "memory"
        }
        .to_owned(),
        retention: retention.to_owned(),
        replicas: config.num_replicas.max(1),
        max_messages: positive_limit(config.max_msgs).map(U64),
        max_bytes: positive_limit(config.max_bytes).map(U64),
        max_age_seconds: positive_limit(config.max_age_ns).map(|ns| ns as f64 / 1e9),
        max_messages_per_subject: positive_limit(config.max_msgs_per_subject).map(U64),
        max_message_bytes: positive_limit(config.max_msg_size.into()).map(U64),
        max_consumers: positive_limit(config.max_consumers).map(U64),
        duplicate_window_seconds: positive_limit(config.duplicate_window_ns).map(|ns| ns as f64 / 1e9),
        discard: if config.discard == Discard::Old {
            "old"
        } else {
            "new"
        }
        .to_owned(),
        version: U64(version::stream(&entry.stream)),
        created: time(entry.stream.created_ns),
        stats: by_stream.stats(entry.stream.id).cloned(),
    }
}

fn bucket(entry: &CatalogEntry, by_stream: &StatsByStream) -> Bucket {
    let stream = stream(entry, by_stream);
    Bucket {
        name: entry.name.clone(),
        kind: if let EntryClass::Bucket(kind) = entry.class {
            kind
        } else {
            BucketKind::Kv
        },
        stream: stream.name,
        history: positive_limit(entry.stream.config.max_msgs_per_subject),
        ttl_seconds: stream.max_age_seconds,
        storage: stream.storage,
        replicas: stream.replicas,
        stats: stream.stats,
        version: stream.version,
    }
}

fn positive_limit(value: i64) -> Option<u64> {
    (value > 0).then_some(value as u64)
}

fn nanoseconds(seconds: Option<u32>) -> Option<u64> {
    seconds.map(|seconds| u64::from(seconds) * 1_000_000_000)
}
