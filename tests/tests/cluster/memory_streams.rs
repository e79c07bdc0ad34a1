//! Tests of memory streams and temporary queues while their group waits for an offline node.

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::server::Signal;
use mainstem_tests::stomp::{Client, address, start_cluster};
use mainstem_tests::watch::await_balanced;
use serde_json::json;

const EXCLUSIVE: &[(&str, &str)] = &[("exclusive", "true")];

#[tokio::test]
async fn new_ones_work_with_one_node_dead_and_another_restarted() -> Result<()> {
    let mut nodes = start_cluster()?;
    await_balanced(&nodes)?;
    let mut owner = Client::connect(address(&nodes[1])?)?;
    owner.subscribe("0", "/queue/redeclared", "auto", EXCLUSIVE)?;
    owner.send_with_receipt(
        "SEND",
        &[("destination", "/queue/old"), ("durable", "false")],
        "kept",
    )?;
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    nodes[1].restart(Signal::KILL)?;

    for (node, queue) in [(0, "/queue/a"), (1, "/queue/b"), (1, "/queue/redeclared")] {
        let mut client = until(&format!("{queue} is declared"), async || {
            let mut client = Client::connect(address(&nodes[node])?)?;
            client.subscribe("0", queue, "auto", EXCLUSIVE)?;
            Ok(Some(client))
        })
        .await?;
        client.put(queue, "new")?;
        assert_eq!(client.message()?.body, "new");
    }
    let config = json!({"num_replicas": 3, "storage": "memory"});
    Api::open(&nodes[0]).await?.stream("new", config).await?;

    // The group that waited has lost nothing.
    nodes[2].start_again()?;
    let mut client = until("the old queue is available", async || {
        let mut client = Client::connect(address(&nodes[0])?)?;
        client.subscribe("0", "/amq/queue/old", "client", &[])?;
        Ok(Some(client))
    })
    .await?;
    assert_eq!(client.message()?.body, "kept");
    Ok(())
}
