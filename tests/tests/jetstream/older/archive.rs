//! Helpers for the archived data directories of older releases in `tests/stores/`, and for starting brokers on them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::kafka::run;
use mainstem_tests::server::{Launch, Server};
use serde_json::json;

/// The broker's `data_dir`, relative to its working directory.
pub const DATA_DIR: &str = "store/jetstream";

/// Stores are written and opened at fixed Unix times. Otherwise their MQTT sessions and Kafka producers would expire.
pub const WRITTEN_AT_S: i64 = 1_798_074_000;
pub const OPENED_AT_S: i64 = WRITTEN_AT_S + 3600;

/// Files excluded from an archive: RocksDB's info logs and option dumps, which contain local paths, and the broker's reserved
/// disk space.
const EXCLUDED_FILES: [&str; 3] = ["LOG*", "OPTIONS*", "ballast"];

fn path(name: &str) -> PathBuf {
    mainstem_tests::package_dir().join(format!("stores/{name}.tar.gz"))
}

pub fn pack(name: &str, server: &Server) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(EXCLUDED_FILES.map(|name| format!("--exclude={name}")))
        .args([
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "--mtime=@0",
        ])
        .arg("-czf")
        .arg(path(name))
        .arg("store");
    run(tar.current_dir(server.dir()), "").map(drop)
}

pub fn unpack(name: &str, launch: &Launch) -> Result<()> {
    let mut tar = Command::new("tar");
    run(tar.arg("-xzf").arg(path(name)).current_dir(launch.dir()), "").map(drop)
}

/// Lists the files with this extension in one of the databases of a broker that runs in `dir`.
pub fn files(dir: &Path, database: &str, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir.join(DATA_DIR).join(database))? {
        let path = entry?.path();
        if path.extension().is_some_and(|found| found == extension) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

pub fn clock_at(unix_s: i64) -> Result<WallClock> {
    let clock = WallClock::new()?;
    clock.set_offset(unix_s - i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())?)?;
    Ok(clock)
}

/// Prepares a standalone broker. Newer settings are passed as environment variables, which older releases ignore.
pub fn standalone(program: &Path, clock: &WallClock) -> Result<Launch> {
    let config = json!({"data_dir": DATA_DIR, "auth": {"no_auth_user": "app", "users": [
        {"name": "app", "password": "app"},
        {"name": "sys", "password": "sys", "account": "$SYS"},
    ]}});
    let mut launch = Launch::serve(program, &config.to_string())?;
    for protocol in ["MQTT", "AMQP", "STOMP", "KAFKA"] {
        launch = launch.env(format!("MAINSTEM_{protocol}_PORT"), "0");
    }
    clock.attach(launch.env("MAINSTEM_STREAMS_BLOB_THRESHOLD", "64KiB"))
}

/// Prepares node `number` of a cluster whose nodes listen for their peers on `ports`.
pub fn cluster_node(program: &Path, clock: &WallClock, number: usize, ports: &[u16]) -> Result<Launch> {
    let peers: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    Ok(standalone(program, clock)?
        .env("MAINSTEM_CLUSTER_GROUPS_PER_NODE", "1")
        .args(["--server-name", &format!("n{number}")])
        .args([
            "--cluster-listen",
            &peers[number],
            "--cluster-peers",
            &peers.join(","),
        ]))
}
