//! Checks the dependency direction between the workspace's crates. `docs/internals/architecture.md` describes the layers.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstem_tests::process::Timed as _;
use serde_json::Value;

/// Directories of the layers, lowest first. A crate may depend on its own layer and on earlier ones.
const LAYERS: [&str; 17] = [
    "proto",
    "benches/load",
    "storage",
    "raft",
    "broker/core",
    "broker/auth",
    "broker/net",
    "broker/cluster",
    "broker/streams",
    "broker/services",
    "broker/fronts",
    "broker/embedded",
    "broker/ops",
    "broker/config",
    "broker/server",
    "benches/micro",
    "tests",
];
/// Crates in `broker/fronts` that are shared libraries. Every other crate there serves a protocol.
const FRONTEND_LIBRARIES: [&str; 4] = ["common", "http-common", "queues", "clients"];

fn layer_index(directory: &Path) -> Result<usize> {
    LAYERS
        .iter()
        .position(|layer| directory.starts_with(layer))
        .with_context(|| format!("{} is in no layer", directory.display()))
}

fn is_frontend(directory: &Path) -> bool {
    directory.starts_with("broker/fronts") && !FRONTEND_LIBRARIES.iter().any(|name| directory.ends_with(name))
}

fn check_dependency(from: &Path, to: &Path) -> Result<()> {
    let edge = format!("{} depends on {}", from.display(), to.display());
    ensure!(
        layer_index(to)? <= layer_index(from)?,
        "{edge}, which is in a later layer"
    );
    ensure!(
        !(from.starts_with("broker/ops") && is_frontend(to)),
        "{edge}: move the rule into broker/services"
    );
    Ok(())
}

#[test]
fn dependencies_point_to_earlier_layers() -> Result<()> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .timed_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let root = metadata["workspace_root"].as_str().context("no workspace root")?;
    let mut edges = 0;
    for package in metadata["packages"].as_array().context("no packages")? {
        let manifest = package["manifest_path"].as_str().context("no manifest")?;
        let from = Path::new(manifest)
            .strip_prefix(root)?
            .parent()
            .context("no directory")?;
        layer_index(from)?;
        let dependencies = package["dependencies"].as_array().context("no dependencies")?;
        for to in dependencies
            .iter()
            .filter_map(|dependency| dependency["path"].as_str())
        {
            check_dependency(from, Path::new(to).strip_prefix(root)?)?;
            edges += 1;
        }
    }
    ensure!(edges > 0, "found no dependencies within the workspace");
    Ok(())
}

#[test]
fn forbidden_dependencies_are_detected() {
    let is_allowed = |from: &str, to: &str| check_dependency(from.as_ref(), to.as_ref()).is_ok();
    assert!(is_allowed("broker/fronts/mqtt", "broker/services/routing"));
    assert!(is_allowed("broker/ops/management", "broker/fronts/http-common"));
    assert!(!is_allowed("broker/services/queues", "broker/fronts/common"));
    assert!(!is_allowed("broker/ops/management", "broker/fronts/amqp"));
    assert!(!is_allowed("broker/misc", "broker/core"));
}
