//! Checks that stores written by older brokers (`tests/stores/`) open with every message, message ID, consumer, key and object
//! intact.
//!
//! Each archive is named after the commit that wrote it. To write one, set `MAINSTEM_PREVIOUS` to that commit's binary, and use
//! a neutral host name, because RocksDB records it in its files:
//! `unshare --uts sh -c 'hostname broker && cargo test --release -p mainstem-tests --test black_box -- --ignored
//! store_is_written'`.

mod buckets;
mod consumers;
mod streams;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Signal};

/// Files excluded from the archive: RocksDB's info logs and option dumps, which contain local paths, and the broker's reserved
/// disk space.
const EXCLUDED_FILES: [&str; 3] = ["LOG*", "OPTIONS*", "ballast"];

fn stores_dir() -> PathBuf {
    mainstem_tests::package_dir().join("stores")
}

fn tar(arguments: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    let status = arguments(&mut Command::new("tar")).timed_status()?;
    ensure!(status.success(), "tar ended with {status}");
    Ok(())
}

async fn check_archived_store(archive: &Path) -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    tar(|tar| tar.arg("-xzf").arg(archive).arg("-C").arg(launch.dir()))?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    streams::check(&mut api).await?;
    consumers::check(&mut api).await?;
    buckets::check(&server).await
}

#[tokio::test]
async fn stores_of_older_brokers_open_intact() -> Result<()> {
    let mut count = 0;
    for file in std::fs::read_dir(stores_dir())? {
        let archive = file?.path();
        check_archived_store(&archive)
            .await
            .map_err(|error| error.context(archive.display().to_string()))?;
        count += 1;
    }
    ensure!(count > 0, "there is no store");
    Ok(())
}

/// Writes half of the data before a clean stop and half before a crash, so that opening the store replays the log.
#[tokio::test]
#[ignore = "writes a file that is committed"]
async fn a_store_is_written() -> Result<()> {
    let mut server = Launch::jetstream(&binaries::previous()?, "")?.start()?;
    let mut api = Api::open(&server).await?;
    streams::write_first_half(&mut api).await?;
    consumers::write(&mut api).await?;
    buckets::write_first_half(&server).await?;
    server.restart(Signal::TERM)?;
    streams::write_second_half(&mut Api::open(&server).await?).await?;
    buckets::write_second_half(&server).await?;
    server.signal(Signal::KILL)?;
    server.await_exit()?;
    std::fs::create_dir_all(stores_dir())?;
    let archive = stores_dir().join("new.tar.gz");
    tar(|tar| {
        tar.args(EXCLUDED_FILES.map(|name| format!("--exclude={name}")))
            .args([
                "--sort=name",
                "--owner=0",
                "--group=0",
                "--numeric-owner",
                "--mtime=@0",
            ])
            .arg("-C")
            .arg(server.dir())
            .arg("-czf")
            .arg(archive)
            .arg("store")
    })
}
