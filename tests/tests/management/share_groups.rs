//! Share groups in the admin API and the commands.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{http, kafka};
use serde_json::json;

use crate::management::access::USERS;
use crate::management::commands::{run_failing, run_json, run_ok};
use crate::management::support::{Api, json_contains};

/// Checks that a command prints each of `rows` as a line, whatever the widths of its columns.
fn expect_rows(server: &Server, line: &str, rows: &[&str]) -> Result<()> {
    let output = run_ok(server, line)?;
    for row in rows {
        let is_row = |line: &str| line.split_whitespace().eq(row.split(' '));
        ensure!(output.lines().any(is_row), "{line}: no {row:?} in\n{output}");
    }
    Ok(())
}

#[test]
fn every_view_counts_only_unfinished_records() -> Result<()> {
    let nodes = kafka::start_balanced_cluster()?;
    let mut holder = Client::Python
        .program("kafka_share_holder")?
        .arg(kafka::address(&nodes[0])?.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .timed_spawn()?;
    let mut output = BufReader::new(holder.stdout.take().context("no output")?).lines();
    output.next().context("the member failed")??;

    // Of offsets 0 to 9, the member holds 1 and 2 for the second time, has rejected 3, and holds 8 and 9.
    let share = json!({"in_flight": 4, "redelivered": 2, "awaiting_dead_letter": 1});
    let group = json!({"protocol": "share", "members": 1, "lag": 5, "consumed": "5", "share": share});
    let details = json!({
        "settings": {"share.record.lock.duration.ms": "600000"},
        "member_list": [{"assignments": [{"topic": "jobs", "partitions": [0]}]}],
        "partitions": [{"offset": "1", "end_offset": "10", "lag": 5, "owner": null, "share": share}],
    });
    for node in &nodes {
        let api = Api::new(node)?;
        api.await_matching("groups?topic=jobs&sort=lag", &json!({"items": [group]}))?;
        api.await_matching("group?name=jobs", &details)?;
        let step = json!({"kind": "group", "lag": "5", "total": "5"});
        let flow = api.get("flow?kind=topic&name=jobs")?;
        let mut steps = flow["nodes"].as_array().into_iter().flatten();
        assert!(steps.any(|found| json_contains(found, &step)), "{flow}");
    }
    let node = &nodes[1];
    let api = Api::new(node)?;
    assert_eq!(api.get("history?kind=group&name=jobs")?["backlog"], json!([]));
    assert_eq!(api.get("consumers")?["total"], 0);
    let partition = "jobs 0 1 10 5 4 2 1";
    expect_rows(node, "group ls", &["jobs share Stable 1 5 jobs"])?;
    expect_rows(
        node,
        "group info jobs",
        &[partition, "share.auto.offset.reset earliest"],
    )?;
    expect_rows(node, "kafka groups jobs", &[partition])?;

    let rest = http::Client::for_api(node, "rest")?;
    let clusters = rest.get("/v3/clusters")?.ok()?;
    let cluster = clusters["data"][0]["cluster_id"].as_str().context("no cluster")?;
    let path = format!("/v3/clusters/{cluster}/consumer-groups");
    assert_eq!(rest.get(&path)?.ok()?["data"], json!([]));
    assert_eq!(rest.get(&format!("{path}/jobs/lags"))?.status, 404);

    let reset = "group reset jobs --to earliest -f";
    assert!(run_failing(node, reset)?.contains("has members"));
    drop(holder.stdin.take());
    assert!(holder.wait_with_output()?.status.success());
    expect_rows(node, reset, &["jobs 0 1 0"])?;
    expect_rows(&nodes[2], "kafka groups jobs", &["jobs 0 0 10 10 0 0 0"])?;
    run_ok(node, "group rm jobs -f")?;
    assert!(run_failing(node, "group info jobs")?.contains("not found"));

    // The group's settings remain, so a reset creates a share group again.
    run_ok(node, "group reset jobs --topic jobs --to 7 -f")?;
    expect_rows(node, "group ls", &["jobs share Empty 0 3 jobs"])
}

#[test]
fn a_reset_keeps_the_kind_of_a_group() -> Result<()> {
    let server = kafka::start(USERS)?;
    let by = |user: &str, line: &str| format!("{line} --user {user} --password tulip");
    retry(WAIT_TIMEOUT, || {
        run_ok(&server, &by("admin", "topic create t --partitions 2"))
    })?;
    let login = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=app -X sasl.password=tulip";
    let produce = format!("-t t -p 1 -P {login}");
    kafka::kcat(&server, &Vec::from_iter(produce.split(' ')), "a\nb\nc\n")?;

    let reset = |user, flags: &str| by(user, &format!("group reset {flags} --topic t -f"));
    run_ok(&server, &reset("viewer", "s --share --to 1 --dry-run"))?;
    assert!(run_failing(&server, &reset("viewer", "s --share --to 1"))?.contains("operator"));
    assert_eq!(run_json(&server, &by("viewer", "group ls"))?, json!([]));
    for (flags, row) in [
        ("s --share --to 1 --partition 1", "t 1 - 1"),
        ("s --to latest --dry-run", "t 1 1 3"),
        ("s --to 99", "t 1 1 3"),
        ("s --to 2000-01-01T00:00:00Z", "t 1 3 0"),
        ("c --to 2", "t 1 - 2"),
    ] {
        expect_rows(&server, &reset("operator", flags), &[row])?;
    }
    for (flags, cause) in [
        ("c --share --to 0", "is a consumer group"),
        ("c --share --to 0 --dry-run", "is a consumer group"),
        (
            &format!("{} --share --to 0 --dry-run", "n".repeat(256)),
            "1 to 255 bytes",
        ),
    ] {
        let error = run_failing(&server, &reset("operator", flags))?;
        assert!(error.contains(cause), "{flags}: {error}");
    }
    let groups = run_json(&server, &by("viewer", "group ls"))?;
    let expected = json!([{"protocol": "classic", "lag": 1}, {"protocol": "share", "lag": 3}]);
    assert!(json_contains(&groups, &expected), "{groups}");
    assert_eq!(groups[0].get("share"), None);
    let titles = "TOPIC PARTITION OFFSET END LAG MEMBER";
    expect_rows(&server, &by("viewer", "group info c"), &[titles])
}
