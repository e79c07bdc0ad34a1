//! Tests of the REST proxy's consumer instances: positions, commits, expiry and failover.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use super::{
    cluster_path, connect, create_instance, create_subscribed_instance, create_topic, field_values, path_of,
    poll, produce,
};

pub fn check_offsets_and_seeks([a, b, c]: &[Client; 3]) -> Result<()> {
    produce(a, "p", &[0, 1, 2].map(Value::from))?;
    let instance = create_instance(
        a,
        "a%2Fb",
        json!({"name": "x y/z", "auto.commit.enable": "false"}),
    )?;
    let post = |path: &str, body: Value| b.json("POST", &format!("{instance}/{path}"), &body)?.ok();
    let partitions = json!({"partitions": [{"topic": "p", "partition": 0}]});
    let offset = |offset: i64| json!({"offsets": [{"topic": "p", "partition": 0, "offset": offset}]});
    let committed = || {
        anyhow::Ok(field_values(
            &a.json("GET", &format!("{instance}/offsets"), &partitions)?.ok()?["offsets"],
            "offset",
        ))
    };
    post("assignments", partitions.clone())?;
    assert_eq!(c.get(&format!("{instance}/assignments"))?.ok()?, partitions);
    assert_eq!(
        field_values(
            &c.get(&format!("{instance}/records?max_bytes=1&timeout=30000"))?
                .ok()?,
            "value"
        ),
        [0]
    );
    for client in [a, b] {
        assert_eq!(
            poll(&client.with_header("idempotency-key", "k"), &instance)?,
            [1, 2]
        );
    }
    assert!(committed()?.is_empty());
    c.send("POST", &format!("{instance}/offsets"), b"")?.ok()?;
    assert_eq!(committed()?, [3]);
    post("offsets", offset(0))?;
    assert_eq!(committed()?, [1]);
    post("positions", offset(2))?;
    assert_eq!(poll(c, &instance)?, [2]);
    post(
        "positions",
        json!({"timestamps": [{"topic": "p", "partition": 0, "timestamp": "2001-01-01T00:00:00Z"}]}),
    )?;
    assert_eq!(poll(c, &instance)?, [0, 1, 2]);
    post("positions/beginning", partitions.clone())?;
    assert_eq!(poll(c, &instance)?, [0, 1, 2]);
    produce(a, "p", &[json!(3)])?;
    post("positions/end", partitions.clone())?;
    for client in [a, b, c] {
        let mut waiting = client.open("GET", &format!("{instance}/records?timeout=300000"), b"")?;
        produce(a, "p", &[json!(4)])?;
        assert_eq!(field_values(&waiting.read_response()?.ok()?, "value"), [4]);
    }
    assert_eq!(
        c.get("/topics/p/partitions/0/offsets")?.ok()?,
        json!({"beginning_offset": 0, "end_offset": 7})
    );
    Ok(())
}

#[test]
fn an_instance_survives_the_loss_of_its_node() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let [client, ..] = connect(&nodes)?;
    create_topic(&client, "t", 6)?;
    let instance = create_subscribed_instance(
        &client,
        "g",
        "t",
        json!({"auto.offset.reset": "latest", "auto.commit.enable": false}),
    )?;
    produce(&client, "t/partitions/0", &[json!("committed")])?;
    assert_eq!(poll(&client, &instance)?, ["committed"]);
    client
        .json(
            "POST",
            &format!("{instance}/offsets"),
            &json!({"offsets": [{"topic": "t", "partition": 0, "offset": 0}]}),
        )?
        .ok()?;
    (0..6).try_for_each(|partition| {
        produce(&client, &format!("t/partitions/{partition}"), &[json!(partition)])
    })?;
    let group = client
        .get(&format!("{}/consumer-groups/g", cluster_path(&client)?))?
        .ok()?;
    let broker = client.get(&path_of(&group["coordinator"]["related"])?)?.ok()?;
    let index = kafka::addresses(&nodes)?
        .iter()
        .position(|address| broker["port"] == address.port());
    drop(nodes.remove(index.context("no coordinator")?));
    let mut values = std::collections::BTreeSet::new();
    let mut turn = 0;
    retry(WAIT_TIMEOUT, || {
        turn += 1;
        values.extend(
            poll(&Client::for_api(&nodes[turn % 2], "rest")?, &instance)?
                .iter()
                .map(Value::as_u64),
        );
        ensure!(values.len() >= 6, "{values:?}");
        Ok(())
    })?;
    assert_eq!(values, (0..6).map(Some).collect());
    Ok(())
}

#[test]
fn patterns_follow_new_and_recreated_topics_across_a_restart() -> Result<()> {
    let mut server = kafka::start("")?;
    let client = Client::for_api(&server, "rest")?;
    let reader = create_instance(&client, "g", json!({}))?;
    create_instance(&client, "g", json!({"name": "replaced"}))?;
    client
        .json(
            "POST",
            &format!("{reader}/subscription"),
            &json!({"topic_pattern": r"t\d"}),
        )?
        .ok()?;
    server.restart(Signal::KILL)?;
    let client = Client::for_api(&server, "rest")?;
    create_instance(&client, "g", json!({"name": "replaced"}))?;
    produce(&client, "t1x", &[json!("other")])?;
    for value in ["first", "second"] {
        let topic = create_topic(&client, "t1", 1)?;
        produce(&client, "t1", &[json!(value)])?;
        assert_eq!(poll(&client, &reader)?, [value]);
        client.send("DELETE", &topic, b"")?.ok()?;
    }
    Ok(())
}

#[test]
fn an_abandoned_instance_expires_without_committing_its_last_poll() -> Result<()> {
    let server = kafka::start("rest: {instance_timeout: 3s}")?;
    let client = Client::for_api(&server, "rest")?;
    produce(&client, "t", &[0, 1].map(Value::from))?;
    let abandoned = create_subscribed_instance(&client, "g", "t", json!({}))?;
    for value in [0, 1] {
        assert_eq!(
            field_values(
                &client
                    .get(&format!("{abandoned}/records?max_bytes=1&timeout=0"))?
                    .ok()?,
                "value"
            ),
            [value]
        );
    }
    server.await_log("deleted an idle REST consumer instance")?;
    assert_eq!(
        client.get(&format!("{abandoned}/records"))?.json()?["error_code"],
        40403
    );
    assert_eq!(
        poll(
            &client,
            &create_subscribed_instance(&client, "g", "t", json!({}))?
        )?,
        [1]
    );
    Ok(())
}

#[test]
fn a_rebalance_does_not_commit_the_last_poll() -> Result<()> {
    let server = kafka::start("")?;
    let client = Client::for_api(&server, "rest")?;
    create_topic(&client, "t", 2)?;
    for partition in ["t/partitions/0", "t/partitions/1"] {
        produce(&client, partition, &[json!(7)])?;
    }
    let crashed = create_subscribed_instance(&client, "g", "t", json!({}))?;
    assert_eq!(poll(&client, &crashed)?, [7, 7]);
    let successor = create_subscribed_instance(&client, "g", "t", json!({"auto.offset.reset": "latest"}))?;
    assert_eq!(poll(&client, &successor)?, [7]);
    Ok(())
}
