//! A Kafka group's lag counts the records that it can still read, and is the same in the admin API, the CLI and metrics.

use anyhow::{Context, Result, ensure};
use mainstem_tests::kafka::{self, kcat};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{http, watch};
use serde_json::{Value, json};

use crate::management::support::{Api, cli};

/// Waits until every view on every node gives this lag for the group `g`, which reads the topic `t`.
fn await_lag(nodes: &[Server], lag: u64) -> Result<()> {
    for node in nodes {
        Api::new(node)?.await_matching("group?name=g", &json!({"lag": lag, "topics": ["t"]}))?;
    }
    retry(WAIT_TIMEOUT, || {
        let flow = Api::new(&nodes[0])?.get("flow?kind=topic&name=t")?;
        let mut steps = flow["nodes"].as_array().into_iter().flatten();
        let group = steps.find(|step| step["kind"] == "group");
        ensure!(
            group.context("no group")?["lag"] == json!(lag.to_string()),
            "{flow}"
        );

        let output = cli(&nodes[0], &["kafka", "groups", "--json"])?;
        let groups: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(groups[0]["lag"] == lag, "{groups}");
        ensure!(groups[0]["unavailable_partitions"] == 0, "{groups}");

        let metrics: Result<String> = nodes
            .iter()
            .map(|node| watch::get_text(node, "/metrics"))
            .collect();
        let series = format!(r#"mainstem_kafka_group_lag{{account="$G",group="g",topic="t"}} {lag}"#);
        ensure!(metrics?.lines().any(|line| line == series), "no {series}");
        Ok(())
    })
}

fn create_topic(api: &Api) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        api.create("topics", &json!({"name": "t", "partitions": 2}))
            .or_else(|_| api.get("topic?name=t").map(drop))
    })
}

#[test]
fn transaction_markers_and_deleted_records_are_not_lag() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    create_topic(&api)?;
    // Produce two transactions, whose commit markers take offsets 2 and 5.
    for _ in 0..2 {
        kcat(
            &nodes[0],
            &["-t", "t", "-p", "0", "-P", "-X", "transactional.id=w"],
            "a\nb\n",
        )?;
    }
    for (offset, lag) in [(1, 3), (5, 0), (3, 2)] {
        let reset = json!({"group": "g", "topic": "t", "to": "position", "position": offset});
        retry(WAIT_TIMEOUT, || api.create("offsets/reset", &reset))?;
        await_lag(&nodes, lag)?;
    }
    retry(WAIT_TIMEOUT, || api.call("POST", "topic/purge?name=t"))?;
    await_lag(&nodes, 0)
}

#[test]
fn before_its_first_commit_a_group_lags_by_the_backlog_of_its_partitions() -> Result<()> {
    let nodes = [kafka::start("")?];
    let api = Api::new(&nodes[0])?;
    create_topic(&api)?;
    kcat(&nodes[0], &["-t", "t", "-p", "0", "-P"], "a\nb\n")?;
    kcat(&nodes[0], &["-t", "t", "-p", "1", "-P"], "c\n")?;
    let rest = http::Client::for_api(&nodes[0], "rest")?;
    let settings = json!({"name": "m", "auto.commit.enable": "false", "auto.offset.reset": "earliest"});
    rest.json("POST", "/consumers/g", &settings)?.ok()?;
    let member = "/consumers/g/instances/m";
    rest.json(
        "POST",
        &format!("{member}/subscription"),
        &json!({"topics": ["t"]}),
    )?
    .ok()?;
    rest.get(&format!("{member}/records?timeout=30000"))?.ok()?;
    await_lag(&nodes, 3)?;
    let partitions = [2, 1].map(|lag| json!({"offset": "0", "committed": false, "lag": lag}));
    api.await_matching("group?name=g", &json!({"partitions": partitions}))?;
    Ok(())
}
