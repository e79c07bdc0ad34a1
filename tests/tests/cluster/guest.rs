//! Tests of client-only nodes, which have JetStream disabled. They forward stream operations to their peers, and their
//! monitoring reports no streams.

use std::time::Duration;

use anyhow::{Error, Result, ensure};
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{binaries, stomp, watch};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(20);
const ANSWER: Duration = Duration::from_secs(5);
/// Timeout for a request that the broker holds while it waits for a leader.
const HELD: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(20);

/// Waits until the JetStream API responds.
async fn until_served(api: &mut Api) -> Result<()> {
    let served = async {
        loop {
            // Requests in flight to a failing node are lost, so retry as a client would.
            if let Ok(answer) = timeout(ANSWER, api.request("$JS.API.INFO", &[], b"")).await
                && answer?.status().is_none()
            {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, served).await?
}

#[tokio::test]
async fn a_node_without_streams_serves_those_of_the_others() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let guest = cluster.guest()?;
        let mut here = Api::open(&guest).await?;
        let mut there = Api::open(cluster.node(0)).await?;
        until_served(&mut here).await?;
        for (name, replicas) in [("one", 1), ("three", 3), ("another", 1), ("more", 3)] {
            let config = json!({"num_replicas": replicas, "allow_direct": true});
            here.stream(name, config).await?;
            let subject = format!("{name}.a");
            here.fill(&subject, 100).await?;
            let durable = json!({"ack_policy": "explicit"});
            there.consumer(name, "c", durable).await?;
            let got = here.consume(name, "c", 100).await?;
            ensure!(
                got == (1..=100).map(|number| number.to_string()).collect::<Vec<_>>(),
                "{got:?}"
            );
            let info = here.consumer_info(name, "c").await?;
            ensure!(
                info["num_ack_pending"] == 0 && info["delivered"]["consumer_seq"] == 100,
                "{info}"
            );
            let last = here
                .request(&format!("$JS.API.DIRECT.GET.{name}.{subject}"), &[], b"")
                .await?;
            ensure!(last.payload == b"100", "{last:?}");
            // An update acknowledged by another node is already in effect on this one.
            let config = json!({"name": name, "subjects": [format!("new-{name}")], "num_replicas": replicas});
            there.done(&format!("STREAM.UPDATE.{name}"), &config).await?;
            ensure!(here.stored(&format!("new-{name}"), "x").await? == 101);
            let nobody = here.request(&subject, &[], b"").await?;
            ensure!(nobody.status() == Some(503), "{nobody:?}");
            there.done(&format!("STREAM.DELETE.{name}"), &Value::Null).await?;
            let nobody = here.request(&format!("new-{name}"), &[], b"").await?;
            ensure!(nobody.status() == Some(503), "{nobody:?}");
        }
        ensure!(watch::json(&guest, "/jsz")?["disabled"] == true);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_node_without_streams_turns_to_another_one_when_one_is_gone() -> Result<()> {
    Cluster::run(3, async |cluster| {
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
        let guest = cluster.guest()?;
        let mut api = Api::open(&guest).await?;
        until_served(&mut api).await?;
        for number in 0..3 {
            api.stored("s.a", "x").await?;
            cluster.kill(number)?;
            until_served(&mut api).await?;
            api.stored("s.a", "x").await?;
            cluster.start_again(number)?;
            cluster.await_ready().await?;
        }
        ensure!(api.state("s").await?["messages"] == 6);
        Ok(())
    })
    .await
}

/// The response must be a JetStream error: a bare 503 status would mean that JetStream is not enabled at all.
#[tokio::test]
async fn without_a_majority_a_node_without_streams_says_what_the_others_say() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let guest = cluster.guest()?;
        let mut api = Api::open(&guest).await?;
        until_served(&mut api).await?;
        // Whichever peer the client-only node forwards to, one of these rounds kills it.
        for survivor in 0..2 {
            let others: Vec<usize> = (0..3).filter(|number| *number != survivor).collect();
            for number in &others {
                cluster.kill(*number)?;
            }
            let told = async {
                loop {
                    // Requests in flight to a failing node are lost.
                    if let Ok(answer) = timeout(HELD, api.request("$JS.API.INFO", &[], b"")).await {
                        let answer = answer?;
                        if answer.status().is_none() {
                            return Ok::<Value, Error>(serde_json::from_slice(&answer.payload)?);
                        }
                    }
                    sleep(PAUSE).await;
                }
            };
            let told = timeout(3 * HELD, told).await??;
            ensure!(told["error"]["err_code"] == 10008, "{told}");
            for number in others {
                cluster.start_again(number)?;
            }
            cluster.await_ready().await?;
        }
        Ok(())
    })
    .await
}

/// Recorded from nats-server 2.14.5.
#[test]
fn monitoring_says_that_there_are_no_streams() -> Result<()> {
    let server = watch::start("")?;
    let mut jsz = watch::json(&server, "/jsz?accounts=true&streams=true")?;
    for varies in ["server_id", "now"] {
        let value = jsz.as_object_mut().and_then(|jsz| jsz.remove(varies));
        ensure!(value.is_some_and(|value| value.is_string()), "{varies}");
    }
    let recorded = json!({
        "memory": 0, "storage": 0, "reserved_memory": 0, "reserved_storage": 0, "accounts": 0, "ha_assets": 0,
        "api": {"level": 0, "total": 0, "errors": 0}, "disabled": true,
        "config": {"max_memory": 0, "max_storage": 0},
        "streams": 0, "consumers": 0, "messages": 0, "bytes": 0, "total": 0,
    });
    ensure!(jsz == recorded, "{jsz}");
    ensure!(watch::json(&server, "/varz")?["jetstream"] == json!({}));
    for query in [
        "",
        "?js-enabled-only=true",
        "?js-server-only=true",
        "?account=A&stream=S",
    ] {
        let health = watch::json(&server, &format!("/healthz{query}"))?;
        ensure!(health == json!({"status": "ok"}), "{query}: {health}");
    }
    Ok(())
}

const NO_STREAMS: &str = "streams: {enabled: false}\n";

fn confirm(server: &Server) -> Result<()> {
    stomp::Client::connect(stomp::address(server)?)?.put("/topic/s.a", "x")
}

#[test]
fn a_node_that_cannot_reach_its_peers_gives_no_receipt() -> Result<()> {
    let absent = free_ports(1)?[0];
    let cluster = format!("cluster: {{listen: '127.0.0.1:0', peers: ['127.0.0.1:{absent}']}}\n");
    let refused = confirm(&stomp::start(&format!("{NO_STREAMS}{cluster}"))?);
    ensure!(format!("{refused:?}").contains("cannot confirm"), "{refused:?}");
    Ok(())
}

#[test]
fn a_cluster_without_any_streams_gives_receipts() -> Result<()> {
    let servers = stomp::start_cluster_with(&binaries::broker()?, NO_STREAMS)?;
    servers
        .iter()
        .try_for_each(|server| retry(PATIENCE, || confirm(server)))
}

#[tokio::test]
async fn a_push_consumer_created_through_a_node_without_streams_has_an_owner() -> Result<()> {
    let users = "authorization { users: [{user: app, password: app, permissions: {publish: {deny: [DENIED]}}}] }\nno_auth_user: app\n";
    let cluster = Cluster::start_with(3, users).await?;
    let guest = cluster.guest()?;
    let mut api = Api::open(&guest).await?;
    until_served(&mut api).await?;
    api.stream("s", json!({})).await?;
    api.consumer("s", "c", json!({"deliver_subject": "out"})).await?;
    api.subscribe("out").await?;
    for node in (0..3).map(|number| cluster.node(number)) {
        let path = node.folder().join("server.conf");
        std::fs::write(&path, std::fs::read_to_string(&path)?.replace("DENIED", "out"))?;
        node.signal(Signal::HUP)?;
    }
    retry(PATIENCE, || {
        ensure!((0..3).any(|number| cluster.node(number).log().contains("its owner \"app\"")));
        Ok(())
    })
}
