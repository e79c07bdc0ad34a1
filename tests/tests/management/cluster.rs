//! Any node serves the admin API for the whole cluster, even while other nodes are down.

use std::sync::OnceLock;
use std::thread;

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Mqtt, Nats, Protocol, is_timeout, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::{cluster, http, kafka};
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint, first_item_field, json_contains};

#[test]
fn clients_of_every_protocol_are_disconnected_through_another_node() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    let endpoint = endpoint(&nodes[1], "app")?;
    let disconnect = |protocol: &str| {
        let list = format!("connections?protocol={protocol}");
        let page = api.await_matching(&list, &json!({"items": [{"node": "n1"}]}))?;
        retry(WAIT_TIMEOUT, || {
            api.call(
                "DELETE",
                &format!("connection?id={}", first_item_field(&page, "id")?),
            )
        })?;
        api.await_matching(&list, &json!({"total": 0, "missing": []}))
    };
    for protocol in Protocol::ALL {
        let mut client = retry(WAIT_TIMEOUT, || endpoint.connect(protocol))?;
        disconnect(protocol.name())?;
        assert!(
            client.subscribe("a.>").is_err_and(|error| !is_timeout(&error)),
            "{protocol}"
        );
    }
    let mut events = http::Client::for_api(&nodes[1], "http")?
        .with_header("accept", "text/event-stream")
        .open("GET", "/v1/nats/news", b"")?;
    assert_eq!(events.read_head()?.status, 200);
    disconnect("http")?;
    let error = std::iter::repeat_with(|| events.read_chunk())
        .find_map(Result::err)
        .context("no end")?;
    assert!(!is_timeout(&error));
    for reason in [
        "disconnected: Kicked",
        "disconnected: Administrative action",
        "connection error: CONNECTION_FORCED",
        "connection error: disconnected by an operator",
        "kafka: disconnected by an operator",
        "http - disconnected: closed by an operator",
    ] {
        nodes[1].await_log(reason).context(reason)?;
    }
    Ok(())
}

/// A partition loses its leader during a read. After the restart, that node may lead it before its metadata has the topic.
#[test]
fn pages_of_a_topic_are_served_while_a_leader_restarts() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    for round in 0..5 {
        let name = format!("topic-{round}");
        let topic = json!({"name": name, "partitions": 3, "replicas": 1});
        retry(WAIT_TIMEOUT, || api.create("topics", &topic))?;
        for partition in 0..3 {
            let record = json!({"kind": "topic", "name": name, "partition": partition, "payload": "record"});
            api.create("messages", &record)?;
        }
        let page = format!("messages?kind=topic&name={name}&position=0");
        let paths = [&page, &page, &page, &format!("{page}&search=record")];
        let restart = OnceLock::new();
        let read_until_restarted = |path: &str| loop {
            let is_restarted = restart.get().is_some();
            let page = api.get(path)?;
            let count = |field| page[field].as_array().map_or(0, Vec::len);
            ensure!(count("items") + count("unavailable_partitions") == 3, "{page}");
            if is_restarted {
                return Ok(());
            }
        };
        thread::scope(|scope| {
            let readers = paths.map(|path| scope.spawn(|| read_until_restarted(path)));
            restart.get_or_init(|| {
                // These reads give the readers time to start.
                for _ in 0..5 {
                    api.get(&page)?;
                }
                nodes[2].restart(Signal::KILL)?;
                api.await_matching(&page, &json!({"items": [{}, {}, {}]}))
            });
            readers.into_iter().try_for_each(|reader| reader.join().unwrap())
        })?;
        restart.into_inner().context("no restart")??;
    }
    Ok(())
}

#[test]
fn unreachable_nodes_are_reported_with_partial_results() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        api.create("streams", &json!({"name": "orders", "replicas": 3}))
    })?;
    retry(WAIT_TIMEOUT, || api.create("queues", &json!({"name": "jobs"})))?;
    let _device = retry(WAIT_TIMEOUT, || {
        Mqtt::session(&endpoint(&nodes[1], "app")?, "device")
    })?;
    api.await_matching("exchanges", &json!({"total": 5}))?;
    api.await_matching(
        "overview",
        &json!({"missing": [], "replication": {"degraded": 0, "unavailable": 0, "under_replicated": 0}}),
    )?;
    let await_alarm = |alarm: Value| {
        retry(WAIT_TIMEOUT, || {
            let overview = api.get("overview")?;
            ensure!(
                overview["alarms"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .any(|found| json_contains(found, &alarm)),
                "{overview}"
            );
            Ok(())
        })
    };

    nodes[2].pause()?;
    api.await_matching(
        "overview",
        &json!({"missing": ["n2"], "nodes": [{"stats": {}}, {"stats": {}}, {"stats": null}]}),
    )?;
    nodes[2].signal(Signal::KILL)?;
    await_alarm(json!({"kind": "node_down", "node": "n2"}))?;
    api.await_matching(
        "overview",
        &json!({"replication": {"healthy": 0, "unavailable": 0}}),
    )?;
    api.await_matching(
        "queues",
        &json!({"missing": ["n2"], "items": [{"counts": {"ready": 0}}]}),
    )?;
    api.await_matching(
        "mqtt/sessions",
        &json!({"missing": ["n2"], "items": [{"name": "device", "node": "n1"}]}),
    )?;

    nodes[1].signal(Signal::KILL)?;
    await_alarm(json!({"kind": "no_quorum"}))?;
    api.await_names("streams", &["orders"])?;
    api.await_matching("exchanges", &json!({"total": 5}))?;
    assert_eq!(api.refusal_status("GET", "connection?id=1-1", &Value::Null)?, 503);
    Ok(())
}

#[test]
fn statistics_are_complete_during_a_leadership_transfer() -> Result<()> {
    const STEP_DOWNS: usize = 20;
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    api.await_matching(
        "overview",
        &json!({"missing": [], "nodes": [{}, {}, {}], "replication": {"degraded": 0, "unavailable": 0}}),
    )?;
    retry(WAIT_TIMEOUT, || api.create("queues", &json!({"name": "jobs"})))?;
    let management = http::Client::for_api(&nodes[0], "management")?;
    let mut nats = Nats::connect(&endpoint(&nodes[0], "app")?)?;
    let mut step_down = || nats.call("STREAM.LEADER.STEPDOWN.$QUEUE_jobs", &json!({}));
    std::thread::scope(|scope| {
        let step_downs =
            scope.spawn(|| (0..STEP_DOWNS).try_for_each(|_| retry(WAIT_TIMEOUT, &mut step_down).map(drop)));
        while !step_downs.is_finished() {
            assert_eq!(management.get("/api/queues/%2F/jobs")?.ok()?["messages"], 0);
            assert_eq!(api.get("queues")?["items"][0]["counts"]["ready"], 0);
        }
        step_downs.join().ok().context("the step-downs panicked")?
    })
}

#[test]
fn a_node_without_streams_reports_its_clients() -> Result<()> {
    let base = cluster::free_base(&[0, 1])?;
    let [host, client_only] = [base, base + 1].map(|port| format!("127.0.0.1:{port}"));
    let start = |yaml, name, listen: &str| {
        kafka::launch(yaml)?
            .args([
                "--server-name",
                name,
                "--cluster-listen",
                listen,
                "--cluster-peers",
                &host,
            ])
            .start()
    };
    let host = start("", "host", &host)?;
    let client_only = start("streams: {enabled: false}", "guest", &client_only)?;
    let api = Api::new(&host)?;
    let mut endpoint = endpoint(&host, "app")?;
    endpoint.addresses[Protocol::Nats as usize] = client_only.nats_address()?;
    let mut client = Nats::connect(&endpoint)?;
    // Enough subscriptions that the reply of the node without streams spans three chunks.
    let subjects = Vec::from_iter((100..300).map(|number| number.to_string().repeat(1_000)));
    subjects
        .iter()
        .try_for_each(|subject| client.subscribe(subject))?;
    let listed = Value::from_iter(subjects.iter().map(|subject| json!({"target": subject})));
    api.await_matching(
        "overview",
        &json!({"nodes": [{"name": "guest", "state": "no-streams"}, {"name": "host"}]}),
    )?;
    api.await_matching(
        "connections?subscriptions=true",
        &json!({"items": [{"node": "guest", "subscription_list": listed}]}),
    )?;
    api.await_matching("queues", &json!({"missing": []})).map(drop)
}
