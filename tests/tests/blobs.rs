//! Tests the cost of storing large log writes in separate blob files, and what happens when those files fail.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, bulk, watch};
use rustix::io::Errno;
use serde_json::json;

const MESSAGE_BYTES: usize = 500_000;
/// The number of messages to publish, which is enough to fill and close a log segment.
const COUNT: u64 = 40;

async fn start(errors: &ErrorInjector) -> Result<(Server, Api)> {
    let launch = Launch::serve(&binaries::broker()?, "streams: {tail: 1MiB, log_cache: 1MiB}")?;
    let store = launch.dir().join("store");
    let server = errors.attach(launch.arg("--data-dir").arg(store))?.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("large", bulk::config(1, -1)).await?;
    Ok((server, api))
}

fn written(server: &Server, cause: &str) -> Result<u64> {
    metric(
        server,
        &format!("mainstem_log_written_bytes_total{{cause=\"{cause}\"}}"),
    )
}

fn metric(server: &Server, name: &str) -> Result<u64> {
    let name = format!("{name} ");
    let metrics = watch::get_text(server, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
    Ok(value.context(name)?.parse()?)
}

#[tokio::test]
async fn large_messages_are_written_once() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (mut server, mut api) = start(&errors).await?;
    let small = bulk::store(&mut api, "large", 1, 1_000).await?;
    ensure!(!server.dir().join("store/blobs").exists());

    let large = bulk::store(&mut api, "large", COUNT, MESSAGE_BYTES).await?;
    let payload = COUNT * MESSAGE_BYTES as u64;
    let blob = written(&server, "blob")?;
    ensure!((payload..payload + payload / 100).contains(&blob), "{blob}");
    let rest = written(&server, "wal")? + written(&server, "flush")?;
    ensure!(rest < MESSAGE_BYTES as u64, "{rest}");

    server.restart(Signal::KILL)?;
    small.await_at(server.nats_address()?).await?;
    large.await_at(server.nats_address()?).await
}

#[tokio::test]
async fn commit_goes_to_the_wal_if_its_blob_gets_no_space_or_descriptor() -> Result<()> {
    for (operations, error) in [
        ("w", Errno::NOSPC),
        ("s", Errno::NOSPC),
        ("w", Errno::DQUOT),
        ("m", Errno::MFILE),
    ] {
        let errors = ErrorInjector::new()?;
        let (mut server, mut api) = start(&errors).await?;
        errors.inject(operations, error, Path::new(".blob"))?;
        let in_wal = bulk::store(&mut api, "large", 1, MESSAGE_BYTES).await?;
        server.await_log("using the write-ahead log instead")?;
        ensure!(metric(&server, "mainstem_log_blob_fallbacks_total")? > 0);
        errors.clear()?;
        let in_blob = bulk::store(&mut api, "large", COUNT, MESSAGE_BYTES).await?;
        ensure!(written(&server, "blob")? > 0, "the next segment has no blob");

        server.restart(Signal::KILL)?;
        in_wal.await_at(server.nats_address()?).await?;
        in_blob.await_at(server.nats_address()?).await?;
        assert_eq!(
            Api::open(&server).await?.state("large").await?["messages"],
            COUNT + 1
        );
    }
    Ok(())
}

#[tokio::test]
async fn failed_fsync_of_a_blob_ends_the_process_without_an_acknowledgement() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (mut server, mut api) = start(&errors).await?;
    errors.inject("s", Errno::IO, Path::new(".blob"))?;
    let response = api.put("large.a", &[], &vec![0; MESSAGE_BYTES]).await;
    ensure!(response.is_err(), "{response:?}");
    ensure!(!server.await_exit()?.success());
    ensure!(
        server.log().contains("on-disk state is unknown"),
        "{}",
        server.log()
    );
    Ok(())
}

#[tokio::test]
async fn unreadable_blob_is_named_and_served_again_once_it_is_readable() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (server, mut api) = start(&errors).await?;
    bulk::store(&mut api, "large", 10, MESSAGE_BYTES).await?;
    errors.inject("r", Errno::IO, Path::new(".blob"))?;
    let response = api.call("STREAM.MSG.GET.large", &json!({"seq": 1})).await?;
    ensure!(response["error"].is_object(), "{}", response["message"]["seq"]);
    let log = server.await_log("messages are unreadable")?;
    ensure!(log.contains(".blob is damaged at offset"), "{log}");
    api.publish_stored("large.a", "the store stays writable").await?;
    errors.clear()?;
    watch::until_metric(&server, "mainstem_storage_damage_repaired_total 1").await?;
    api.call_ok("STREAM.MSG.GET.large", &json!({"seq": 1}))
        .await
        .map(drop)
}
