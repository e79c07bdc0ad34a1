//! Writes and checks a key-value bucket with history, and an object store.

use anyhow::{Context as _, Result, ensure};
use async_nats::jetstream::{self, Context, kv, object_store};
use futures_util::TryStreamExt;
use mainstem_tests::deadline::in_time;
use mainstem_tests::server::Server;
use tokio::io::AsyncReadExt;

const KV_BUCKET: &str = "settings";
const HISTORY_DEPTH: u64 = 3;
/// Number of values written to the key `changed`.
const VALUE_COUNT: u64 = 5;
const OBJECT_BUCKET: &str = "files";

async fn context(server: &Server) -> Result<Context> {
    let client = async_nats::connect(server.nats_address()?.to_string()).await?;
    Ok(jetstream::new(client))
}

/// Returns the names and contents of objects with one chunk, several chunks and none.
fn objects() -> [(&'static str, String); 3] {
    let lines = |count: usize| (0..count).map(|line| format!("line {line}\n")).collect();
    [("short", lines(1)), ("long", lines(30_000)), ("empty", lines(0))]
}

pub async fn write_first_half(server: &Server, replicas: usize) -> Result<()> {
    let context = context(server).await?;
    let config = kv::Config {
        bucket: KV_BUCKET.to_owned(),
        history: HISTORY_DEPTH as i64,
        num_replicas: replicas,
        ..kv::Config::default()
    };
    let bucket = context.create_key_value(config).await?;
    for value in 1..=VALUE_COUNT {
        bucket.put("changed", value.to_string().into()).await?;
    }
    let config = object_store::Config {
        bucket: OBJECT_BUCKET.to_owned(),
        num_replicas: replicas,
        ..object_store::Config::default()
    };
    let files = context.create_object_store(config).await?;
    for (name, bytes) in objects() {
        files.put(name, &mut "an older version".as_bytes()).await?;
        files.put(name, &mut bytes.as_bytes()).await?;
    }
    Ok(())
}

pub async fn write_second_half(server: &Server) -> Result<()> {
    let context = context(server).await?;
    let bucket = context.get_key_value(KV_BUCKET).await?;
    bucket.put("removed", "once".into()).await?;
    bucket.delete("removed").await?;
    bucket.put("late", "there".into()).await?;
    let files = context.get_object_store(OBJECT_BUCKET).await?;
    files.put("gone", &mut "once".as_bytes()).await?;
    files.delete("gone").await?;
    Ok(())
}

pub async fn check(server: &Server) -> Result<()> {
    let context = context(server).await?;
    let bucket = context.get_key_value(KV_BUCKET).await?;
    let mut keys: Vec<String> = in_time(bucket.keys().await?.try_collect()).await??;
    keys.sort();
    ensure!(keys == ["changed", "late"], "{keys:?}");
    let history: Vec<_> = in_time(bucket.history("changed").await?.try_collect()).await??;
    let revisions: Vec<_> = history.iter().map(|entry| entry.revision).collect();
    ensure!(
        revisions == Vec::from_iter(VALUE_COUNT - HISTORY_DEPTH + 1..=VALUE_COUNT),
        "{history:?}"
    );
    for entry in history {
        ensure!(entry.value == entry.revision.to_string(), "{entry:?}");
    }
    let removed = bucket.entry("removed").await?.context("a mark is left")?;
    ensure!(removed.operation == kv::Operation::Delete, "{removed:?}");
    ensure!(bucket.get("late").await?.is_some_and(|value| value == "there"));

    let files = context.get_object_store(OBJECT_BUCKET).await?;
    let listed: Vec<_> = in_time(files.list().await?.try_collect()).await??;
    ensure!(listed.len() == objects().len(), "{listed:?}");
    for (name, bytes) in objects() {
        let mut read = String::new();
        in_time(files.get(name).await?.read_to_string(&mut read)).await??;
        ensure!(read == bytes, "{name} has {} bytes", read.len());
    }
    Ok(())
}
