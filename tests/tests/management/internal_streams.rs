//! The CLI's `stream` commands protect the internal streams that back topics, queues and broker state.

use anyhow::{Result, ensure};
use mainstem_tests::{http, kafka};
use serde_json::json;

use crate::management::commands::{run_failing, run_json, run_ok};

#[test]
fn internal_streams_are_removed_only_with_the_override() -> Result<()> {
    let server = kafka::start("")?;
    for line in [
        "topic create shop.orders --partitions 2",
        "topic create KV_topic",
        "queue declare new.jobs",
        "queue publish new.jobs kept",
        "exchange declare shop",
        "policy set short ^x max-length=1",
    ] {
        run_ok(&server, line)?;
    }
    let streams = run_ok(&server, "stream ls --names")?;
    for (line, advice) in [
        ("stream rm shop=orders", "mainstem topic rm shop.orders"),
        ("stream rm shop=orders:1", "mainstem topic rm shop.orders"),
        ("stream purge shop=orders:1", "mainstem topic purge shop.orders"),
        ("kv rm topic", "mainstem topic rm KV_topic"),
        ("stream rm $QUEUE_new%2Ejobs", "mainstem queue rm new.jobs"),
        ("stream purge $QUEUE_new%2Ejobs", "mainstem queue purge new.jobs"),
        ("stream rm $EXCHANGES", "mainstem exchange rm"),
        ("stream purge $POLICIES", "mainstem policy rm"),
        ("stream rm $KAFKA_offsets", "kafka-consumer-groups.sh"),
        ("stream purge $MQTT_rmsgs", "mainstem mqtt retained rm"),
        ("stream purge $MAINSTEM_schemas", "mainstem stream rm"),
    ] {
        let error = run_failing(&server, &format!("{line} --force"))?;
        ensure!(
            error.contains(advice) && error.contains("--allow-internal"),
            "{line}: {error}"
        );
    }
    assert_eq!(run_ok(&server, "stream ls --names")?, streams);

    let purge = "stream purge $QUEUE_new%2Ejobs --allow-internal";
    ensure!(run_failing(&server, purge)?.contains("needs --force"));
    assert_eq!(run_json(&server, &format!("{purge} --force"))?["purged"], 1);
    run_ok(&server, "stream rm shop=orders:1 --allow-internal --force")?;
    ensure!(!run_ok(&server, "stream ls --names")?.contains("shop=orders:1"));
    Ok(())
}

#[test]
fn plain_streams_buckets_and_documented_resets_need_no_override() -> Result<()> {
    let server = kafka::start("")?;
    let schema = json!({"schema": "\"string\""});
    http::Client::for_api(&server, "registry")?
        .json("POST", "/subjects/orders-value/versions", &schema)?
        .ok()?;
    for line in [
        "stream create plain",
        "stream purge plain --force",
        "stream rm plain --force",
        "kv create a",
        "stream purge KV_a --force",
        "stream rm KV_a --force",
        "kv create b",
        "kv rm b --force",
        "stream rm $MAINSTEM_schemas --force",
        "stream create $MAINSTEM_undeliverable --subjects lost",
        "stream purge $MAINSTEM_undeliverable --force",
    ] {
        run_ok(&server, line)?;
    }
    assert_eq!(
        run_failing(&server, "stream rm plain --force")?,
        "stream not found (10059)\n"
    );
    Ok(())
}

#[test]
fn permission_to_purge_a_stream_is_enough() -> Result<()> {
    let server = kafka::start(
        r#"
auth:
  users:
    - {name: admin, password: p}
    - {name: cron, password: p, permissions: {publish: {allow: ["$JS.API.STREAM.PURGE.logs"]}}}
"#,
    )?;
    run_ok(&server, "stream create logs --user admin --password p")?;
    run_ok(&server, "pub logs line --request --user admin --password p")?;
    let purged = run_json(&server, "stream purge logs --force --user cron --password p")?;
    assert_eq!(purged["purged"], 1);
    Ok(())
}
