//! Tests that an unoptimized build warns users wherever they might judge its speed, and that an optimized build does not.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::{binaries, http, kafka};
use serde_json::Value;

/// Detects an unoptimized binary without running it: the quick build has no jemalloc, and `cargo build` writes to `debug/`.
fn is_unoptimized() -> Result<bool> {
    let broker = binaries::broker()?;
    let mut grep = Command::new("grep");
    grep.args(["--quiet", "--fixed-strings", "<jemalloc>"]);
    let has_jemalloc = grep.arg(&broker).timed_status()?.success();
    Ok(!has_jemalloc || broker.ends_with("debug/mainstem"))
}

#[test]
fn only_an_unoptimized_binary_warns_about_its_speed() -> Result<()> {
    let server = kafka::start("")?;
    server.await_log("Server is ready")?;
    let overview = http::Client::for_api(&server, "console")?
        .get("/api/v1/overview")?
        .ok()?;
    let version = Command::new(binaries::broker()?)
        .args(["version", "--verbose"])
        .timed_output()?;
    let bench = Command::new(binaries::broker()?)
        .args(["bench", "pub", "--msgs", "10", "--json", "--url"])
        .arg(format!("nats://{}", server.nats_address()?))
        .timed_output()?;
    ensure!(bench.status.success(), "{bench:?}");
    // The benchmark's stdout must stay valid JSON, so the warning about an unoptimized build must not appear there.
    serde_json::from_slice::<Value>(&bench.stdout)?;

    let is_unoptimized = is_unoptimized()?;
    for text in [
        server.log(),
        overview["build_warning"].to_string(),
        String::from_utf8(version.stdout)?,
        String::from_utf8(bench.stderr)?,
    ] {
        assert_eq!(text.contains("quick build"), is_unoptimized, "{text}");
        assert_eq!(text.contains("`make build`"), is_unoptimized, "{text}");
    }
    Ok(())
}
