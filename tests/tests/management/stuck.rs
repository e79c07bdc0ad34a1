//! Tests the views for diagnosing stuck consumers: group members, Kafka subscriptions, MQTT sessions by backlog, and bridges.

use anyhow::{Context, Result, ensure};
use mainstem_tests::process::Process;
use mainstem_tests::protocols::{Client as _, Message, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{clients, kafka};
use serde_json::{Value, json};

use crate::management::commands::{run_notes, run_ok};
use crate::management::support::{Api, cli, endpoint, json_contains};

/// A Python script that runs one Kafka consumer per group protocol, with group and client IDs named after the protocol.
const CONSUMERS: &str = "
import sys
from confluent_kafka import Consumer
consumers = [
    Consumer({'bootstrap.servers': sys.argv[1], 'group.id': name, 'client.id': name + '-7', 'group.protocol': name})
    for name in ('classic', 'consumer')
]
for consumer in consumers:
    consumer.subscribe(['t'])
while True:
    for consumer in consumers:
        consumer.poll(0.1)
";

fn start_consumers(server: &Server) -> Result<Process> {
    let address = kafka::address(server)?.to_string();
    let mut python = clients::python()?;
    Ok(Process::spawn(
        python.args(["-c", CONSUMERS, &address]),
        Signal::KILL,
    )?)
}

#[test]
fn every_node_links_members_with_connections_and_sorts_sessions_by_backlog() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let apis = nodes.iter().map(Api::new).collect::<Result<Vec<_>>>()?;
    retry(WAIT_TIMEOUT, || {
        apis[0]
            .create("topics", &json!({"name": "t", "partitions": 1}))
            .or_else(|_| apis[0].get("topic?name=t").map(drop))
    })?;
    let _consumers = start_consumers(&nodes[0])?;
    for group in ["classic", "consumer"] {
        let member = json!({
            "client_id": format!("{group}-7"),
            "host": "127.0.0.1",
            "assignments": [{"topic": "t", "partitions": [0]}],
        });
        let expected = json!({"protocol": group, "members": 1, "member_list": [member]});
        for api in &apis {
            // A member is linked to its connection only once its request to join has been answered.
            let found = retry(WAIT_TIMEOUT, || {
                let found = api.await_matching(&format!("group?name={group}"), &expected)?;
                found["member_list"][0]["connection"]
                    .as_str()
                    .context("no connection")?;
                Ok(found)
            })?;
            let id = &found["member_list"][0]["id"];
            assert_eq!(found["partitions"][0]["owner"], *id);
            let consumed =
                json!({"subscription_list": [{"target": "t", "partitions": [0], "group": group, "id": id}]});
            let heartbeats = found["member_list"][0]["connection"]
                .as_str()
                .context("no connection")?;
            api.await_matching(&format!("connection?id={heartbeats}"), &consumed)?;
            // The Kafka client uses separate connections for fetches and for group heartbeats.
            retry(WAIT_TIMEOUT, || {
                let page = api.get(&format!("connections?search={group}-7&subscriptions=true"))?;
                let mut all = page["items"].as_array().into_iter().flatten();
                let fetches = all.find(|item| item["id"] != heartbeats && json_contains(item, &consumed));
                fetches.map(drop).with_context(|| page.to_string())
            })?;
        }
        let printed: Value =
            serde_json::from_slice(&cli(&nodes[1], &["kafka", "groups", group, "--json"])?.stdout)?;
        assert!(json_contains(&printed[0], &expected), "{printed}");
    }

    let endpoint = endpoint(&nodes[1], "app")?;
    let mut publisher = Mqtt::session(&endpoint, "online")?;
    for (name, backlog) in [("a", 1), ("m", 3), ("z", 2)] {
        let subject = format!("commands.{name}");
        endpoint.connect(Protocol::Mqtt)?.create_durable(name, &subject)?;
        apis[1].await_matching(&format!("mqtt/session?name={name}"), &json!({"connected": false}))?;
        for _ in 0..backlog {
            publisher.publish(&subject, &Message::new("on"))?;
        }
    }
    for api in &apis {
        api.await_names("mqtt/sessions?sort=-backlog", &["m", "z", "a", "online"])?;
        api.await_names("mqtt/sessions?sort=-backlog&limit=1", &["m"])?;
        api.await_names(
            "mqtt/sessions?sort=backlog&connected=false&offset=1&limit=1",
            &["z"],
        )?;
    }
    Ok(())
}

#[test]
fn bridges_are_listed_without_credentials_for_system_users_only() -> Result<()> {
    let peer = kafka::start("")?;
    let address = peer.address("mqtt")?.to_string();
    let server = kafka::start(&format!(
        "
auth:
  users:
    - {{name: admin, password: admin, admin_role: administrator}}
    - {{name: sys, password: sys, account: $SYS}}
    - {{name: denied, password: denied, admin_role: viewer, account: $SYS, permissions: {{publish: {{deny: [$SYS.REQ.>]}}}}}}
bridges:
  - {{name: hub, address: '{address}', user: plant, password: s3cret, topics: [{{filter: 'a/#', direction: out}}]}}
"
    ))?;
    let api = Api::new(&server)?;
    let system = api.login("sys");
    let bridge = json!({"name": "hub", "address": address, "state": "connected", "error": null});
    system.await_matching("mqtt/bridges", &json!({"items": [bridge]}))?;
    Mqtt::connect(&endpoint(&server, "admin")?)?.publish("a.b", &Message::new("one"))?;
    let page = system.await_matching("mqtt/bridges", &json!({"items": [{"out": {"messages": 1}}]}))?;
    assert!(
        page["items"][0]["node"].is_string() && !page.to_string().contains("s3cret"),
        "{page}"
    );
    system.await_names("mqtt/bridges?search=other", &[])?;
    for user in ["admin", "denied"] {
        assert_eq!(
            api.login(user)
                .refusal_status("GET", "mqtt/bridges", &Value::Null)?,
            403
        );
    }
    Ok(())
}

#[test]
fn answers_without_a_leader_say_what_they_lack() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        api.await_matching("overview", &json!({"nodes": [{}, {}, {}]}))?;
        api.create("topics", &json!({"name": "t", "partitions": 1, "replicas": 1}))
            .or_else(|_| api.get("topic?name=t").map(drop))?;
        run_ok(&nodes[0], "group reset g --topic t --to earliest -f")
    })?;
    endpoint(&nodes[0], "app")?
        .connect(Protocol::Mqtt)?
        .create_durable("away", "a")?;
    retry(WAIT_TIMEOUT, || {
        for line in ["mqtt clients", "mqtt retained", "kafka groups", "group info g"] {
            let notes = run_notes(&nodes[0], line)?;
            ensure!(notes.is_empty(), "{line}: {notes}");
        }
        Ok(())
    })?;

    // Kill the node that has the topic's only replica. The consumer group remains available.
    let stream: Value = serde_json::from_str(&run_ok(&nodes[0], "stream info t --json")?)?;
    let leader = stream["cluster"]["leader"].as_str().context("no leader")?;
    let mut killed = nodes.remove(leader.trim_start_matches('n').parse()?);
    killed.signal(Signal::KILL)?;
    killed.await_exit()?;
    let notes = run_notes(&nodes[0], "mqtt clients")?;
    assert!(notes.contains("did not answer"), "{notes}");
    let notes = retry(WAIT_TIMEOUT, || run_notes(&nodes[0], "group info g"))?;
    assert!(notes.contains("lag of 1 of 1 partitions are unknown"), "{notes}");
    let group =
        Api::new(&nodes[0])?.await_matching("group?name=g", &json!({"partitions": [{"lag": null}]}))?;
    assert!(group["warnings"][0].is_string(), "{group}");

    // Kill a second node, so that the stream that stores MQTT sessions loses its quorum and its leader.
    nodes[1].signal(Signal::KILL)?;
    nodes[1].await_exit()?;
    retry(WAIT_TIMEOUT, || {
        let notes = run_notes(&nodes[0], "mqtt clients")?;
        ensure!(notes.contains("offline sessions were left out"), "{notes}");
        Ok(())
    })
}

#[test]
fn lists_do_not_look_empty_during_a_leader_change() -> Result<()> {
    const STEP_DOWNS: usize = 8;
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        api.await_matching("overview", &json!({"nodes": [{}, {}, {}]}))?;
        api.create("topics", &json!({"name": "t", "partitions": 1}))
            .or_else(|_| api.get("topic?name=t").map(drop))?;
        run_ok(&nodes[0], "group reset g --topic t --to earliest -f")
    })?;
    let app = endpoint(&nodes[0], "app")?;
    app.connect(Protocol::Mqtt)?.create_durable("away", "a")?;
    for (list, stream) in [("groups", "$KAFKA_offsets"), ("mqtt/sessions", "$MQTT_sess")] {
        api.await_matching(list, &json!({"total": 1}))?;
        let mut nats = Nats::connect(&app)?;
        let subject = format!("STREAM.LEADER.STEPDOWN.{stream}");
        std::thread::scope(|scope| {
            let step_downs = scope.spawn(move || {
                (0..STEP_DOWNS)
                    .try_for_each(|_| retry(WAIT_TIMEOUT, || nats.call(&subject, &json!({}))).map(drop))
            });
            while !step_downs.is_finished() {
                let response = api.0.send("GET", &format!("/api/v1/{list}"), b"")?;
                let page = response.json()?;
                let is_flagged = response.status == 503 || page["missing"][0].is_string();
                ensure!(is_flagged || page["total"] == 1, "{list}: {page}");
            }
            step_downs.join().ok().context("the step-downs panicked")?
        })?;
    }
    Ok(())
}
