//! Tests that an acknowledged operation is visible to the next request on any node, even in a newly formed cluster or during a
//! leadership transfer.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::{try_join, try_join_all};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, payload_texts};
use mainstem_tests::watch;
use serde_json::{Value, json};
use tokio::time::timeout;

const SECOND_NS: u64 = 1_000_000_000;

/// Number of clusters to start and use immediately, one after another.
const CLUSTER_STARTS: usize = 3;

/// Number of leadership transfers. It is high because few transfers hit the race with a publish.
const LEADER_TRANSFERS: usize = 60;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

async fn connect_to_each_node(cluster: &Cluster) -> Result<Vec<Api>> {
    let mut clients = Vec::new();
    for number in 0..cluster.len() {
        clients.push(Api::open(cluster.node(number)).await?);
    }
    Ok(clients)
}

/// Publishes through each node and consumes the message through the next node.
async fn round_trip_on_each_node(clients: &mut [Api], stream: &str, subject: &str) -> Result<()> {
    let count = clients.len();
    for number in 0..count {
        let text = number.to_string();
        clients[number].publish_stored(subject, &text).await?;
        let next = &mut clients[(number + 1) % count];
        let got = next.consume(stream, "c", 1).await?;
        ensure!(got == [text], "{got:?}");
    }
    Ok(())
}

#[tokio::test]
async fn acknowledged_changes_are_visible_on_all_nodes_of_a_new_cluster() -> Result<()> {
    for start in 0..CLUSTER_STARTS {
        let cluster = Cluster::spawn(3, "", "")?;
        cluster
            .create_stream(start, "s", json!({"num_replicas": 3}))
            .await?;
        let result = check_new_cluster(&cluster, start).await;
        result.map_err(|error| cluster.attach_logs(error))?;
    }
    Ok(())
}

async fn check_new_cluster(cluster: &Cluster, first: usize) -> Result<()> {
    let mut clients = connect_to_each_node(cluster).await?;
    let config = json!({"ack_policy": "explicit"});
    clients[first].consumer("s", "c", config).await?;
    round_trip_on_each_node(&mut clients, "s", "s.a").await?;
    let config = json!({"name": "s", "subjects": ["t.>"], "num_replicas": 3, "allow_direct": true});
    clients[first].call_ok("STREAM.UPDATE.s", &config).await?;
    round_trip_on_each_node(&mut clients, "s", "t.a").await?;
    for client in &mut clients {
        let got = client.request("$JS.API.DIRECT.GET.s.t.a", &[], b"").await?;
        ensure!(got.payload == b"2", "{got:?}");
        let no_responders = client.request("s.a", &[], b"").await?;
        ensure!(no_responders.status() == Some(503), "{no_responders:?}");
    }
    clients[first]
        .call_ok("CONSUMER.DELETE.s.c", &Value::Null)
        .await?;
    for client in &mut clients {
        let (_, status) = client.fetch("s", "c", json!({"expires": SECOND_NS})).await?;
        ensure!(status == 503, "{status}");
    }
    clients[first].call_ok("STREAM.DELETE.s", &Value::Null).await?;
    for client in &mut clients {
        client.call_refused(10059, "STREAM.INFO.s", &Value::Null).await?;
        let no_responders = client.request("t.a", &[], b"").await?;
        ensure!(no_responders.status() == Some(503), "{no_responders:?}");
    }
    Ok(())
}

/// Creates stream `s` with consumer `c`, and returns one client per node.
async fn create_stream_and_consumer(cluster: &Cluster, ack_wait_ns: u64) -> Result<Vec<Api>> {
    cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
    let mut clients = connect_to_each_node(cluster).await?;
    let config = json!({"ack_policy": "explicit", "ack_wait": ack_wait_ns});
    clients[0].consumer("s", "c", config).await?;
    Ok(clients)
}

async fn leader_index(api: &mut Api) -> Result<usize> {
    let info = api.call_ok("STREAM.INFO.s", &Value::Null).await?;
    let leader = info["cluster"]["leader"].as_str().unwrap_or_default();
    Ok(leader.strip_prefix('n').context("nobody leads")?.parse()?)
}

#[tokio::test]
async fn waiting_pulls_survive_a_leadership_transfer() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut clients = create_stream_and_consumer(cluster, 600 * SECOND_NS).await?;
        let mut waiting = Vec::new();
        for client in &mut clients {
            let request = json!({"batch": 2, "expires": 20 * SECOND_NS, "idle_heartbeat": 9 * SECOND_NS});
            waiting.push(client.pull("s", "c", request).await?);
            client.round_trip().await?;
        }
        for text in ["a", "b", "c"] {
            clients[0].publish_stored("s.a", text).await?;
        }
        clients[0]
            .call_ok("STREAM.LEADER.STEPDOWN.s", &Value::Null)
            .await?;
        for text in ["d", "e", "f"] {
            clients[1].publish_stored("s.a", text).await?;
        }
        let mut got = Vec::new();
        for (client, sid) in clients.iter_mut().zip(&waiting) {
            for _ in 0..2 {
                let message = client.next(sid).await?;
                ensure!(message.status().is_none(), "{message:?}");
                got.push(message);
            }
        }
        let mut got = payload_texts(&got);
        got.sort();
        ensure!(got == ["a", "b", "c", "d", "e", "f"], "{got:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn in_flight_publishes_survive_a_leadership_transfer() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let config = json!({"num_replicas": 3, "max_msgs": 1000});
        cluster.create_stream(0, "s", config).await?;
        let mut clients = connect_to_each_node(cluster).await?;
        let mut operator = Api::open(cluster.node(0)).await?;
        let mut complete_bursts = 0;
        for _ in 0..LEADER_TRANSFERS {
            let bursts = try_join_all(clients.iter_mut().map(publish_burst));
            let transfer = operator.call_ok("STREAM.LEADER.STEPDOWN.s", &Value::Null);
            // Skip bursts with a missing response: publishes that follow one with an unknown outcome may be refused.
            for responses in try_join(bursts, transfer).await?.0.into_iter().flatten() {
                let seqs: Option<Vec<u64>> = responses
                    .iter()
                    .map(|response| response["seq"].as_u64())
                    .collect();
                let is_stored = seqs.is_some_and(|seqs| seqs[0] > 0 && seqs.is_sorted());
                ensure!(is_stored, "{}", Value::from(responses));
                complete_bursts += 1;
            }
        }
        ensure!(
            complete_bursts > LEADER_TRANSFERS,
            "{complete_bursts} bursts were answered"
        );
        Ok(())
    })
    .await
}

/// Pipelines enough publishes to fill many log entries. Returns `None` if a response is missing, as when the old leader reports
/// the outcome too late.
async fn publish_burst(client: &mut Api) -> Result<Option<Vec<Value>>> {
    let mut inboxes = Vec::new();
    let mut responses = Vec::new();
    for _ in 0..48 {
        inboxes.push(client.send_request("s.a", &[], &[b'x'; 20_000]).await?);
    }
    for reply in inboxes {
        let Ok(response) = timeout(RESPONSE_TIMEOUT, client.await_response(&reply)).await else {
            return Ok(None);
        };
        responses.push(serde_json::from_slice(&response?.payload)?);
    }
    Ok(Some(responses))
}

#[tokio::test]
async fn in_flight_api_changes_complete_during_a_leadership_transfer() -> Result<()> {
    Cluster::run(3, async |cluster| {
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
        let mut clients = connect_to_each_node(cluster).await?;
        let mut operator = Api::open(cluster.node(0)).await?;
        for round in 0..LEADER_TRANSFERS {
            let client = &mut clients[round % cluster.len()];
            let is_over = Cell::new(false);
            let changes = async {
                let mut number = round * 1000;
                while !is_over.get() {
                    number += 1;
                    apply_api_change(client, round / cluster.len(), number).await?;
                }
                Ok(())
            };
            let transfer = async {
                let done = operator.call_ok("STREAM.LEADER.STEPDOWN.s", &Value::Null).await;
                is_over.set(true);
                done
            };
            try_join(changes, transfer).await?;
        }
        Ok(())
    })
    .await
}

/// Makes one of three kinds of API change, and checks that it takes effect exactly once.
async fn apply_api_change(client: &mut Api, kind: usize, number: usize) -> Result<()> {
    match kind % 3 {
        0 => {
            let config = json!({"name": "s", "subjects": ["s.>"], "num_replicas": 3, "max_msgs": number});
            let info = client.call_ok("STREAM.UPDATE.s", &config).await?;
            ensure!(info["config"]["max_msgs"] == number, "{info}");
        }
        1 => {
            let unnamed = json!({"stream_name": "s", "config": {"inactive_threshold": 600 * SECOND_NS}});
            let created = client.call_ok("CONSUMER.CREATE.s", &unnamed).await?;
            let names = client.call_ok("CONSUMER.NAMES.s", &Value::Null).await?;
            ensure!(
                names["consumers"] == json!([created["name"]]),
                "{names} after {created}"
            );
            let name = created["name"].as_str().context("no name")?;
            client
                .call_ok(&format!("CONSUMER.DELETE.s.{name}"), &Value::Null)
                .await?;
        }
        _ => {
            client
                .consumer("s", "c", json!({"ack_policy": "explicit"}))
                .await?;
            client.call_ok("STREAM.PURGE.s", &Value::Null).await?;
            client.call_ok("CONSUMER.DELETE.s.c", &Value::Null).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn waiting_pulls_survive_a_stream_move() -> Result<()> {
    Cluster::run(3, async |cluster| {
        cluster.create_stream(0, "s", json!({"num_replicas": 1})).await?;
        let mut clients = connect_to_each_node(cluster).await?;
        clients[0]
            .consumer("s", "c", json!({"ack_policy": "explicit"}))
            .await?;
        let mut waiting = Vec::new();
        for client in &mut clients {
            let request = json!({"expires": 30 * SECOND_NS});
            waiting.push(client.pull("s", "c", request).await?);
            client.round_trip().await?;
        }
        let config = json!({"name": "s", "subjects": ["s.>"], "num_replicas": 3});
        clients[0].call_ok("STREAM.UPDATE.s", &config).await?;
        let deadline = Deadline::start();
        while follower_count(&mut clients[0]).await? != 2 {
            deadline.check()?;
            let request = json!({"no_wait": true});
            let (_, status) = clients[1].fetch("s", "c", request).await?;
            ensure!([404, 408].contains(&status), "{status}");
        }
        // The order in which the pulls are served is unknown, so publish for all of them before reading any.
        for client in &mut clients {
            client.publish_stored("s.a", "x").await?;
        }
        for (client, sid) in clients.iter_mut().zip(&waiting) {
            let message = client.next(sid).await?;
            ensure!(message.status().is_none(), "{message:?}");
        }
        Ok(())
    })
    .await
}

/// Returns the number of followers of the stream.
async fn follower_count(api: &mut Api) -> Result<usize> {
    let info = api.call_ok("STREAM.INFO.s", &Value::Null).await?;
    Ok(info["cluster"]["replicas"].as_array().map_or(0, Vec::len))
}

#[tokio::test]
async fn pulls_and_acks_during_an_election_wait_for_the_new_leader() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut clients = create_stream_and_consumer(cluster, 2 * SECOND_NS).await?;
        clients[0].publish_stored("s.a", "a").await?;
        clients[0].publish_stored("s.a", "b").await?;
        let dead = leader_index(&mut clients[0]).await?;
        let other = (dead + 1) % cluster.len();
        let request = json!({"expires": 20 * SECOND_NS});
        let (first, _) = clients[other].fetch("s", "c", request).await?;
        let has_links = |count: u64| move |routez: &Value| routez["num_routes"] == count;
        watch::until(cluster.node(other), "/routez", has_links(2)).await?;
        cluster.kill(dead)?;
        // Wait until the node notices the failure. Requests forwarded earlier are lost with the leader, like the pulls waiting
        // there.
        watch::until(cluster.node(other), "/routez", has_links(1)).await?;
        let client = &mut clients[other];
        let confirmed = client.send_request(&first[0].reply, &[], b"+ACK").await?;
        // The new leader knows only the delivery state that the old one replicated, so `a` may be redelivered.
        let mut got = client.consume("s", "c", 1).await?;
        let deadline = Deadline::start();
        while !got.contains(&"b".to_owned()) {
            deadline.check()?;
            got.extend(client.consume("s", "c", 1).await?);
        }
        if !got.contains(&"a".to_owned()) {
            let confirmed = client.await_response(&confirmed).await?;
            ensure!(confirmed.status().is_none(), "{confirmed:?}");
        }
        Ok(())
    })
    .await
}
