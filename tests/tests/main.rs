//! The black-box tests. They form one binary, because each further binary would link the harness and all the clients again.

mod abuse;
mod accounts;
mod amqp;
mod amqp10;
mod apply;
mod apply_stall;
mod blobs;
mod bridges;
mod certificates;
mod clients;
mod cluster;
mod cluster_tls;
mod command_line;
mod crash;
mod cross;
mod damage;
mod dashboards;
mod disconnects;
mod disk_full;
mod failed_fsync;
mod faultfs;
mod golden;
mod http;
mod identity;
mod jetstream;
mod jetstream_features;
mod kafka;
mod layers;
mod leaf;
mod leftovers;
mod lifecycle;
mod linking;
mod logins;
mod management;
mod manual;
mod monitoring;
mod mqtt;
mod package;
mod queues;
mod quick_build;
mod repair;
mod scrub;
mod slow_consumers;
mod stomp;
mod stored_backlogs;
mod systemd;
mod telemetry;
mod tier;
mod tls;
mod torture;
mod upgrade;
mod websocket;

/// Cargo does not discover this directory's files, so the tests in a file without a `mod` declaration would never run.
#[test]
fn every_file_is_a_module() -> anyhow::Result<()> {
    for entry in std::fs::read_dir(mainstem_tests::package_dir().join("tests"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let is_module =
            path.extension().is_some_and(|extension| extension == "rs") || path.join("mod.rs").exists();
        if is_module && name != "main" {
            let declaration = format!("mod {name};");
            assert!(
                include_str!("main.rs").lines().any(|line| line == declaration),
                "main.rs lacks `{declaration}`"
            );
        }
    }
    Ok(())
}
