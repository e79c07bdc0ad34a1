//! An older store that is damaged or on a full disk cannot move to a newer format. It still serves reads and backups.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, kafka};

use super::archive::{self, OPENED_AT_S};
use super::{RELEASES, streams};

fn run_as_operator(server: &Server, verb: &str, file: &Path) -> Result<()> {
    let url = format!("--server=nats://sys:sys@{}", server.nats_address()?);
    let mut command = Command::new(binaries::broker()?.canonicalize()?);
    kafka::run(command.args([verb, &url, "--timeout=60s"]).arg(file), "").map(drop)
}

/// Checks that the read-only `server`, and a broker that is restored from its backup, have exactly `sequences`.
async fn check_reads_and_backup(server: &Server, clock: &WallClock, sequences: &[u64]) -> Result<()> {
    server.await_log("read-only")?;
    streams::check_messages(&mut Api::open(server).await?, sequences).await?;
    let restored = archive::standalone(&binaries::broker()?, clock)?.start()?;
    let file = restored.dir().join("backup");
    run_as_operator(server, "backup", &file)?;
    run_as_operator(&restored, "restore", &file)?;
    ensure!(!server.log().contains("is now in use"), "the format changed");
    streams::check_messages(&mut Api::open(&restored).await?, sequences).await
}

/// Also proves that each archived store has unapplied log entries: without the log's WAL, only the first half
/// of the data remains.
#[tokio::test]
async fn damaged_stores_serve_reads_and_backups() -> Result<()> {
    let clock = archive::clock_at(OPENED_AT_S)?;
    for release in RELEASES {
        let launch = archive::standalone(&binaries::broker()?, &clock)?;
        archive::unpack(release.commit, &launch)?;
        for wal in archive::files(launch.dir(), "log", "log")? {
            std::fs::write(wal, "")?;
        }
        let server = launch.start().context(release.commit)?;
        let checked = check_reads_and_backup(&server, &clock, &Vec::from_iter(streams::FIRST_HALF)).await;
        checked.with_context(|| format!("{}: {}", release.commit, server.log()))?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn stores_on_a_full_disk_serve_reads_and_backups() -> Result<()> {
    let clock = archive::clock_at(OPENED_AT_S)?;
    for release in RELEASES {
        let launch = archive::standalone(&binaries::broker()?, &clock)?;
        let disk = Mount::new(launch.dir(), 64)?;
        archive::unpack(release.commit, &launch)?;
        disk.fill(0)?;
        let server = launch.start().context(release.commit)?;
        let checked = check_reads_and_backup(&server, &clock, &streams::final_sequences()).await;
        checked.with_context(|| format!("{}: {}", release.commit, server.log()))?;
    }
    Ok(())
}
