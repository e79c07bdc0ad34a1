//! `mainstem kv`.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::kv::{Config, Entry, Operation, Store};
use async_nats::jetstream::stream::StorageType;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use serde_json::{Map, json};

use super::args::{Kv, KvVerb, Storage};
use super::internal::Change;
use super::jetstream::StreamInfo;
use super::response::WithJson;
use super::stream::{nanos_of_millis, without_nulls};
use super::{Server, confirm, escape, print};

/// Name prefix of the streams that back key-value buckets.
pub(super) const BUCKET_STREAM_PREFIX: &str = "KV_";

impl Server {
    pub(super) async fn kv(&self, command: Kv) -> Result<()> {
        match command.verb {
            KvVerb::Ls { bucket: None } => self.list_buckets().await,
            KvVerb::Ls { bucket: Some(bucket) } => self.list_keys(&bucket).await,
            KvVerb::Info { bucket } => {
                let info = self.stream_info(&stream_of(&bucket)?).await;
                self.print_bucket(
                    &bucket,
                    &info.with_context(|| format!("cannot open bucket {bucket}"))?,
                )
            }
            KvVerb::Create {
                bucket,
                history,
                limits,
                storage,
                replicas,
                description,
            } => {
                let config = Config {
                    bucket: bucket.clone(),
                    history: i64::from(history),
                    max_age: Duration::from_millis(limits.ttl.unwrap_or_default()),
                    max_bytes: limits.max_bytes.map_or(Ok(-1), i64::try_from)?,
                    max_value_size: limits.max_value_size.map_or(Ok(-1), i32::try_from)?,
                    storage: match storage {
                        Storage::File => StorageType::File,
                        Storage::Memory => StorageType::Memory,
                    },
                    num_replicas: replicas,
                    description,
                    ..Config::default()
                };
                self.context.create_key_value(config).await?;
                self.report_success(&json!({"bucket": bucket}), &format!("created {bucket}"))
            }
            KvVerb::Update {
                bucket,
                history,
                limits,
                replicas,
                description,
                force,
            } => {
                let changes = without_nulls(json!({
                    "max_msgs_per_subject": history,
                    "max_age": limits.ttl.map(nanos_of_millis),
                    "max_bytes": limits.max_bytes,
                    "max_msg_size": limits.max_value_size,
                    "num_replicas": replicas,
                    "description": description,
                }));
                let stream = stream_of(&bucket)?;
                self.ensure_changeable(&stream, Change::Update).await?;
                let info = self.update_stream(&stream, changes, force).await;
                self.print_bucket(
                    &bucket,
                    &info.with_context(|| format!("cannot update bucket {bucket}"))?,
                )
            }
            KvVerb::Get {
                bucket,
                key,
                revision,
            } => self.get(&bucket, &key, revision).await,
            KvVerb::Put {
                bucket,
                key,
                value,
                create,
                revision,
            } => self.put(&bucket, &key, value, create, revision).await,
            KvVerb::Del { bucket, key } => {
                self.open_bucket(&bucket).await?.delete(&key).await?;
                self.report_success(&json!({"bucket": bucket, "key": key}), &format!("deleted {key}"))
            }
            KvVerb::Purge {
                bucket,
                key: None,
                force,
            } => {
                let stream = stream_of(&bucket)?;
                self.ensure_changeable(&stream, Change::Purge).await?;
                confirm(force, &format!("Delete all keys of bucket {bucket}"))?;
                let response = self.purge_stream(&stream, &Map::new()).await;
                let purged = response
                    .with_context(|| format!("cannot purge bucket {bucket}"))?
                    .purged;
                let revisions = print::count(purged, "revision", "revisions");
                self.report_success(
                    &json!({"bucket": bucket, "purged": purged}),
                    &format!("deleted {revisions} from {bucket}"),
                )
            }
            KvVerb::Purge {
                bucket,
                key: Some(key),
                ..
            } => {
                self.open_bucket(&bucket).await?.purge(&key).await?;
                self.report_success(&json!({"bucket": bucket, "key": key}), &format!("purged {key}"))
            }
            KvVerb::Watch {
                bucket,
                key,
                history,
                no_follow,
            } => self.watch(&bucket, &key, history, no_follow).await,
            KvVerb::History { bucket, key } => {
                let history = self.open_bucket(&bucket).await?.history(&key).await?;
                self.print_entries(history.map_err(anyhow::Error::from), false)
                    .await
            }
            KvVerb::Rm { bucket, force } => {
                // A Kafka topic's partition can have the same name as a bucket's stream.
                self.ensure_changeable(&format!("{BUCKET_STREAM_PREFIX}{bucket}"), Change::Delete)
                    .await?;
                confirm(force, &format!("Delete bucket {bucket} and all its keys"))?;
                self.context.delete_key_value(&bucket).await?;
                self.report_success(&json!({"bucket": bucket}), &format!("deleted {bucket}"))
            }
        }
    }

    async fn open_bucket(&self, bucket: &str) -> Result<Store> {
        self.context
            .get_key_value(bucket)
            .await
            .with_context(|| format!("cannot open bucket {bucket}"))
    }

    async fn list_buckets(&self) -> Result<()> {
        let names: Vec<String> = self.context.stream_names().try_collect().await?;
        let buckets: Vec<&str> = names
            .iter()
            .filter_map(|name| name.strip_prefix(BUCKET_STREAM_PREFIX))
            .collect();
        self.print_lines(&buckets)
    }

    async fn list_keys(&self, bucket: &str) -> Result<()> {
        let keys: Vec<String> = self
            .open_bucket(bucket)
            .await?
            .keys()
            .await?
            .try_collect()
            .await?;
        self.print_lines(&keys)
    }

    /// Prints a bucket, given its stream. The JSON form is the stream's.
    fn print_bucket(&self, bucket: &str, info: &WithJson<StreamInfo>) -> Result<()> {
        if self.as_json {
            return print::json(info);
        }
        let config = &info.config;
        print::pairs(&[
            ("Name", bucket.to_owned()),
            ("Created", info.created.clone()),
            ("Storage", config.storage.clone()),
            ("Replicas", config.num_replicas.to_string()),
            ("History", config.max_msgs_per_subject.to_string()),
            ("TTL", print::limit(config.max_age, print::duration)),
            ("Max bytes", print::limit(config.max_bytes, print::bytes)),
            ("Max value size", print::limit(config.max_msg_size, print::bytes)),
            ("Revisions stored", info.state.messages.to_string()),
            ("Bytes", print::bytes(&info.state.bytes.into())),
        ])
    }

    async fn get(&self, bucket: &str, key: &str, revision: Option<u64>) -> Result<()> {
        let store = self.open_bucket(bucket).await?;
        let entry = match revision {
            Some(revision) => store.entry_for_revision(key, revision).await?,
            None => store.entry(key).await?,
        };
        let Some(entry) = entry.filter(|entry| entry.operation == Operation::Put) else {
            bail!("{bucket} has no key {key}");
        };
        if self.as_json {
            return print::json(&print::entry_json(&entry));
        }
        let mut out = std::io::stdout().lock();
        if out.is_terminal() {
            out.write_all(escape::lines(&String::from_utf8_lossy(&entry.value)).as_bytes())?;
        } else {
            out.write_all(&entry.value)?;
        }
        Ok(out.flush()?)
    }

    async fn put(
        &self,
        bucket: &str,
        key: &str,
        value: Option<String>,
        create: bool,
        revision: Option<u64>,
    ) -> Result<()> {
        let value = match value {
            Some(value) => value.into_bytes(),
            None => {
                let mut bytes = Vec::new();
                std::io::stdin().read_to_end(&mut bytes)?;
                bytes
            }
        };
        let store = self.open_bucket(bucket).await?;
        let revision = match revision {
            Some(revision) => store.update(key, value.into(), revision).await?,
            None if create => store.create(key, value.into()).await?,
            None => store.put(key, value.into()).await?,
        };
        if self.as_json {
            return print::json(&json!({"bucket": bucket, "key": key, "revision": revision}));
        }
        Ok(writeln!(std::io::stdout(), "{revision}")?)
    }

    async fn watch(&self, bucket: &str, key: &str, history: bool, no_follow: bool) -> Result<()> {
        let store = self.open_bucket(bucket).await?;
        if no_follow && store.status().await?.values() == 0 {
            return Ok(());
        }
        // Watch for future changes, preceded by the stored revisions if they are requested.
        let changes = if history || no_follow {
            store.watch_with_history(key).await?
        } else {
            store.watch(key).await?
        };
        self.print_entries(changes.map_err(anyhow::Error::from), no_follow)
            .await
    }

    async fn print_entries(
        &self,
        mut entries: impl Stream<Item = Result<Entry>> + Unpin,
        ends_when_current: bool,
    ) -> Result<()> {
        while let Some(entry) = entries.next().await {
            let entry = entry?;
            print::entry(self.as_json, &entry)?;
            if ends_when_current && entry.delta == 0 {
                break;
            }
        }
        Ok(())
    }
}

/// The name of a bucket's stream.
fn stream_of(bucket: &str) -> Result<String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    ensure!(
        !bucket.is_empty() && bucket.chars().all(is_allowed),
        "invalid bucket name {bucket:?}; allowed: letters, digits, _ and -"
    );
    Ok(format!("{BUCKET_STREAM_PREFIX}{bucket}"))
}
