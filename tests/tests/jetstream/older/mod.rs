//! Checks that stores written by older brokers (`tests/stores/`) open with every message, message ID, consumer, key and object
//! intact.
//!
//! Each archive is named after the commit that wrote it. To write one, set `MAINSTEM_PREVIOUS` to that commit's binary, and use
//! a neutral host name, because RocksDB records it in its files:
//! `unshare --uts sh -c 'hostname broker && cargo test --release -p mainstem-tests --test jetstream -- --ignored
//! store_is_written'`.

mod buckets;
mod consumers;
mod streams;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Launch, Signal};

/// Files excluded from the archive: RocksDB's info logs and option dumps, which contain local paths, and the broker's reserved
/// disk space.
const LEFT_OUT: [&str; 3] = ["LOG*", "OPTIONS*", "ballast"];

fn stores() -> PathBuf {
    mainstem_tests::package_folder().join("stores")
}

fn tar(arguments: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    let status = arguments(&mut Command::new("tar")).status()?;
    ensure!(status.success(), "tar ended with {status}");
    Ok(())
}

async fn opens_whole(packed: &Path) -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    tar(|tar| tar.arg("-xzf").arg(packed).arg("-C").arg(launch.folder()))?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    streams::check(&mut api).await?;
    consumers::check(&mut api).await?;
    buckets::check(&server).await
}

#[tokio::test]
async fn a_store_of_an_older_broker_opens_whole() -> Result<()> {
    let mut count = 0;
    for file in std::fs::read_dir(stores())? {
        let packed = file?.path();
        opens_whole(&packed)
            .await
            .map_err(|error| error.context(packed.display().to_string()))?;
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
    streams::begin(&mut api).await?;
    consumers::write(&mut api).await?;
    buckets::begin(&server).await?;
    server.restart(Signal::TERM)?;
    streams::go_on(&mut Api::open(&server).await?).await?;
    buckets::go_on(&server).await?;
    server.signal(Signal::KILL)?;
    server.await_exit()?;
    std::fs::create_dir_all(stores())?;
    let packed = stores().join("new.tar.gz");
    tar(|tar| {
        tar.args(LEFT_OUT.map(|name| format!("--exclude={name}")))
            .args([
                "--sort=name",
                "--owner=0",
                "--group=0",
                "--numeric-owner",
                "--mtime=@0",
            ])
            .arg("-C")
            .arg(server.folder())
            .arg("-czf")
            .arg(packed)
            .arg("store")
    })
}
