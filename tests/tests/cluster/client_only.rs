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

const TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a request that the broker holds while it waits for a leader.
const LEADERLESS_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Waits until the JetStream API responds.
async fn until_api_responds(api: &mut Api) -> Result<()> {
    let served = async {
        loop {
            // Requests in flight to a failing node are lost, so retry as a client would.
            if let Ok(reply) = timeout(REQUEST_TIMEOUT, api.request("$JS.API.INFO", &[], b"")).await
                && reply?.status().is_none()
            {
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(TIMEOUT, served).await?
}

#[tokio::test]
async fn client_only_node_serves_streams_of_its_peers() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let client_only = cluster.start_client_only()?;
        let mut local_api = Api::open(&client_only).await?;
        let mut peer_api = Api::open(cluster.node(0)).await?;
        until_api_responds(&mut local_api).await?;
        for (name, replicas) in [("one", 1), ("three", 3), ("another", 1), ("more", 3)] {
            let config = json!({"num_replicas": replicas, "allow_direct": true});
            local_api.stream(name, config).await?;
            let subject = format!("{name}.a");
            local_api.fill(&subject, 100).await?;
            let durable = json!({"ack_policy": "explicit"});
            peer_api.consumer(name, "c", durable).await?;
            let got = local_api.consume(name, "c", 100).await?;
            ensure!(
                got == (1..=100).map(|number| number.to_string()).collect::<Vec<_>>(),
                "{got:?}"
            );
            let info = local_api.consumer_info(name, "c").await?;
            ensure!(
                info["num_ack_pending"] == 0 && info["delivered"]["consumer_seq"] == 100,
                "{info}"
            );
            let last = local_api
                .request(&format!("$JS.API.DIRECT.GET.{name}.{subject}"), &[], b"")
                .await?;
            ensure!(last.payload == b"100", "{last:?}");
            // An update acknowledged by another node is already in effect on this one.
            let config = json!({"name": name, "subjects": [format!("new-{name}")], "num_replicas": replicas});
            peer_api
                .call_ok(&format!("STREAM.UPDATE.{name}"), &config)
                .await?;
            ensure!(local_api.publish_stored(&format!("new-{name}"), "x").await? == 101);
            let no_responders = local_api.request(&subject, &[], b"").await?;
            ensure!(no_responders.status() == Some(503), "{no_responders:?}");
            peer_api
                .call_ok(&format!("STREAM.DELETE.{name}"), &Value::Null)
                .await?;
            let no_responders = local_api.request(&format!("new-{name}"), &[], b"").await?;
            ensure!(no_responders.status() == Some(503), "{no_responders:?}");
        }
        ensure!(watch::get_json(&client_only, "/jsz")?["disabled"] == true);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn client_only_node_fails_over_to_another_peer() -> Result<()> {
    Cluster::run(3, async |cluster| {
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
        let client_only = cluster.start_client_only()?;
        let mut api = Api::open(&client_only).await?;
        until_api_responds(&mut api).await?;
        for number in 0..3 {
            api.publish_stored("s.a", "x").await?;
            cluster.kill(number)?;
            until_api_responds(&mut api).await?;
            api.publish_stored("s.a", "x").await?;
            cluster.start_again(number)?;
            cluster.await_ready().await?;
        }
        ensure!(api.state("s").await?["messages"] == 6);
        Ok(())
    })
    .await
}

/// Without a quorum, the response must be a JetStream error: a bare 503 status would mean that JetStream is not enabled at all.
#[tokio::test]
async fn client_only_node_relays_the_no_quorum_error() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let client_only = cluster.start_client_only()?;
        let mut api = Api::open(&client_only).await?;
        until_api_responds(&mut api).await?;
        // Whichever peer the client-only node forwards to, one of these rounds kills it.
        for survivor in 0..2 {
            let others: Vec<usize> = (0..3).filter(|number| *number != survivor).collect();
            for number in &others {
                cluster.kill(*number)?;
            }
            let response = async {
                loop {
                    // Requests in flight to a failing node are lost.
                    if let Ok(reply) =
                        timeout(LEADERLESS_REQUEST_TIMEOUT, api.request("$JS.API.INFO", &[], b"")).await
                    {
                        let reply = reply?;
                        if reply.status().is_none() {
                            return Ok::<Value, Error>(serde_json::from_slice(&reply.payload)?);
                        }
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            let response = timeout(3 * LEADERLESS_REQUEST_TIMEOUT, response).await??;
            ensure!(response["error"]["err_code"] == 10008, "{response}");
            for number in others {
                cluster.start_again(number)?;
            }
            cluster.await_ready().await?;
        }
        Ok(())
    })
    .await
}

/// The expected monitoring output was recorded from nats-server 2.14.5.
#[test]
fn monitoring_reports_jetstream_disabled() -> Result<()> {
    let server = watch::start_monitored_broker("")?;
    let mut jsz = watch::get_json(&server, "/jsz?accounts=true&streams=true")?;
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
    ensure!(watch::get_json(&server, "/varz")?["jetstream"] == json!({}));
    for query in [
        "",
        "?js-enabled-only=true",
        "?js-server-only=true",
        "?account=A&stream=S",
    ] {
        let health = watch::get_json(&server, &format!("/healthz{query}"))?;
        ensure!(health == json!({"status": "ok"}), "{query}: {health}");
    }
    Ok(())
}

const NO_STREAMS: &str = "streams: {enabled: false}\n";

fn send_with_receipt(server: &Server) -> Result<()> {
    stomp::Client::connect(stomp::address(server)?)?.put("/topic/s.a", "x")
}

#[test]
fn a_node_that_cannot_reach_its_peers_gives_no_receipt() -> Result<()> {
    let absent = free_ports(1)?[0];
    let cluster = format!("cluster: {{listen: '127.0.0.1:0', peers: ['127.0.0.1:{absent}']}}\n");
    let refused = send_with_receipt(&stomp::start(&format!("{NO_STREAMS}{cluster}"))?);
    ensure!(format!("{refused:?}").contains("cannot confirm"), "{refused:?}");
    Ok(())
}

#[test]
fn a_cluster_without_any_streams_gives_receipts() -> Result<()> {
    let servers = stomp::start_cluster_with(&binaries::broker()?, NO_STREAMS)?;
    servers
        .iter()
        .try_for_each(|server| retry(TIMEOUT, || send_with_receipt(server)))
}

#[tokio::test]
async fn a_push_consumer_created_through_a_node_without_streams_has_an_owner() -> Result<()> {
    let users = "authorization { users: [{user: app, password: app, permissions: {publish: {deny: [DENIED]}}}] }\nno_auth_user: app\n";
    let cluster = Cluster::start_with(3, users).await?;
    let client_only = cluster.start_client_only()?;
    let mut api = Api::open(&client_only).await?;
    until_api_responds(&mut api).await?;
    api.stream("s", json!({})).await?;
    api.consumer("s", "c", json!({"deliver_subject": "out"})).await?;
    api.subscribe("out").await?;
    for node in (0..3).map(|number| cluster.node(number)) {
        let path = node.dir().join("server.conf");
        std::fs::write(&path, std::fs::read_to_string(&path)?.replace("DENIED", "out"))?;
        node.signal(Signal::HUP)?;
    }
    retry(TIMEOUT, || {
        ensure!((0..3).any(|number| cluster.node(number).log().contains("its owner \"app\"")));
        Ok(())
    })
}
