//! The settings of share groups.

use anyhow::Result;
use mainstem_tests::http::Client;
use serde_json::json;

use super::{Cli, start};

const PRUNE: &str = "--set s --prune --allow-data-loss";
const TOPICS: &str = "
topics:
  - {name: jobs}
  - {name: dead, config: {errors.deadletterqueue.group.enable: True}}
";
const GROUPS: &str = "
groups:
  - {name: plain}
  - name: a b/é
    config: {share.record.lock.duration.ms: 5m, errors.deadletterqueue.copy.record.enable: TRUE}
  - {name: workers, config: {errors.deadletterqueue.topic.name: dead, share.delivery.count.limit: 3}}
";

#[test]
fn settings_round_trip_and_pruning_keeps_the_progress() -> Result<()> {
    let [server, empty] = [start("")?, start("")?];
    let cli = Cli::new(&server)?;
    let api = Client::for_api(&server, "console")?;
    let all = format!("{GROUPS}{TOPICS}");
    cli.expect(&all, "--dry-run", 0, "4 to create")?;
    assert_eq!(cli.export()?, "");
    cli.apply(&all, PRUNE)?;
    let export = cli.check_round_trip(&Cli::new(&empty)?)?;
    assert!(export.contains("300000") && !export.contains("plain"), "{export}");

    let reset = json!({"group": "workers", "topic": "jobs", "to": "earliest"});
    api.json("POST", "/api/v1/offsets/reset", &reset)?.ok()?;
    let changed = all
        .replace(", share.delivery.count.limit: 3", "")
        .replace("5m", "1s");
    cli.expect(&changed, "--check", 2, "share.record.lock.duration.ms")?;
    cli.apply(&changed, PRUNE)?;
    let group = || api.get("/api/v1/group?name=workers")?.ok();
    assert_eq!(
        group()?["settings"],
        json!({"errors.deadletterqueue.topic.name": "dead"})
    );

    // One group is pruned, and the other loses its last setting.
    cli.apply(
        "{topics: [{name: jobs}], groups: [{name: a b/é}]}",
        &PRUNE.replace(" --prune", ""),
    )?;
    cli.apply("topics: [{name: jobs}]", PRUNE)?;
    assert!(!cli.export()?.contains("groups"));
    let group = group()?;
    assert_eq!(group.get("settings"), None);
    assert_eq!(group["protocol"], "share");
    assert_eq!(group["topics"], json!(["jobs"]));
    let audit = api.get("/api/v1/audit?q=group.update")?.ok()?;
    assert_eq!(audit["items"][0]["target"], "workers");
    Ok(())
}

#[test]
fn impossible_settings_fail_in_the_plan() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(TOPICS, PRUNE)?;
    cli.apply(GROUPS, "--set other")?;
    cli.expect("{}", PRUNE, 1, r#"while group "workers" depends on it"#)?;
    for (config, code, text) in [
        ("share.other: 1", 78, "unknown group config"),
        ("share.record.lock.duration.ms: 13h", 78, "1000 to 43200000"),
        ("share.session.timeout.ms: 2s", 1, "must be less than"),
        ("errors.deadletterqueue.topic.name: none", 1, "neither exists"),
        ("errors.deadletterqueue.topic.name: jobs", 1, "group.enable"),
    ] {
        let yaml = format!("groups: [{{name: g, config: {{{config}}}}}]");
        cli.expect(&yaml, "--dry-run", code, text)?;
    }
    cli.expect("groups: [{name: mainstem.to.jobs}]", "", 78, "reserved")
        .map(drop)
}
