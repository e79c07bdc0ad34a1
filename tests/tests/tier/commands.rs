//! What the command line says about tiered topics.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::bucket::Fault;
use mainstem_tests::process::Timed as _;

use super::support::Site;
use crate::management::support::cli;

/// Runs a command that must succeed, and returns its warnings and notes.
fn diagnostics(site: &Site, arguments: &[&str]) -> Result<String> {
    let output = cli(&site.nodes[0], arguments)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[test]
fn settings_get_a_warning_only_if_they_do_not_limit_disk_use() -> Result<()> {
    const ENABLE: &str = "--config=remote.storage.enable=true";
    let site = Site::start()?;
    let files = tempfile::tempdir()?;
    let file = files.path().join("topics.yaml").display().to_string();
    let config = "{remote.storage.enable: true, local.retention.ms: 1d}";
    std::fs::write(&file, format!("topics: [{{name: applied, config: {config}}}]"))?;
    let output = Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(["apply", "--file", &file, "--url"])
        .arg(format!(
            "http://127.0.0.1:{}",
            site.nodes[0].address("console")?.port()
        ))
        .timed_output()?;
    ensure!(
        output.status.success() && !format!("{output:?}").contains("warning"),
        "{output:?}"
    );

    let text = diagnostics(&site, &["topic", "create", "unlimited", ENABLE])?;
    assert!(text.contains("also stay on disk"), "{text}");
    diagnostics(&site, &["stream", "create", "plain", "--subjects=plain"])?;
    let text = diagnostics(&site, &["topic", "update", "plain", ENABLE])?;
    assert!(text.contains("have no effect"), "{text}");
    Ok(())
}

#[test]
fn info_shows_the_sizes_and_a_failed_lookup_names_the_storage() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    site.restart()?;
    site.bucket.inject(Fault::Down);
    let info: serde_json::Value =
        serde_json::from_slice(&cli(&site.nodes[0], &["topic", "info", "t", "--json"])?.stdout)?;
    assert!(info["tier"]["remote_bytes"].as_u64() > Some(0), "{info}");

    let output = cli(
        &site.nodes[0],
        &["topic", "consume", "t", "--from=2020-01-01T00:00:00Z", "-n1"],
    )?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains("tiered storage is unavailable"), "{output:?}");
    Ok(())
}
