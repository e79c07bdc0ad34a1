//! Tests of usable capacity and reserved free space on small disks.

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::Launch;
use serde_json::{Value, json};

const MB: usize = 1_000_000;

/// Fills a disk of `mib` MiB with 1 MB messages. Returns the number stored and the bytes still free.
async fn fill_disk(mib: u64, settings: &[&str]) -> Result<(u64, u64)> {
    // Resolve symbolic links, because the binary acts as `nats-server` when invoked under that name.
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let launch = Launch::program(&program, "Server is ready")?.free_http_ports();
    let mount = Mount::new(launch.dir(), mib)?;
    let data_dir = launch.dir().join("store");
    let launch = launch
        .args([
            "serve",
            "--nats-host",
            "127.0.0.1",
            "--nats-port",
            "0",
            "--admin-port",
            "0",
            "--data-dir",
        ])
        .arg(data_dir)
        .args(settings);
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("small", json!({})).await?;
    for count in 0..2 * mib {
        let response = api.request("small.a", &[], &vec![b'x'; MB]).await?;
        let response: Value = serde_json::from_slice(&response.payload)?;
        if !response["error"].is_null() {
            let state = api.state("small").await?;
            ensure!(state["messages"] == count, "{count} were stored: {state}");
            return Ok((count, mount.free_bytes()?));
        }
    }
    Err(anyhow::anyhow!("it is never full")).with_context(|| server.log())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn messages_can_use_most_of_a_small_disk() -> Result<()> {
    for mib in [64, 100, 200] {
        let (megabytes, _) = fill_disk(mib, &["--max-store", "1GiB"]).await?;
        ensure!(megabytes >= mib * 7 / 10, "of {mib} MiB {megabytes} MB");
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn the_default_limit_leaves_room_for_as_many_deleted_messages() -> Result<()> {
    let (megabytes, free) = fill_disk(200, &[]).await?;
    ensure!(
        megabytes >= 75 && free >= megabytes * MB as u64,
        "{megabytes} MB, and {free} bytes are free"
    );
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn min_free_sets_the_reserved_space() -> Result<()> {
    for (min_free, min, max) in [("1MiB", 145, 210), ("50MiB", 100, 150), ("150MiB", 1, 50)] {
        let settings = [
            "--set",
            &format!("streams.min_free={min_free}"),
            "--set",
            "streams.max_store=1GiB",
        ];
        let (megabytes, free) = fill_disk(200, &settings).await?;
        ensure!(
            (min..=max).contains(&megabytes),
            "{min_free}: {megabytes} MB, and {free} bytes are free"
        );
    }
    Ok(())
}
