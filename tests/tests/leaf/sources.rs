//! Tests stream mirrors and sources across a leaf link.

use anyhow::Result;
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::jetstream::{Api, numbered_payloads};
use mainstem_tests::kafka::{self, kcat};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use serde_json::{Value, json};

use super::domains::{EDGE, HUB};
use super::support::{Hub, Proxy, await_linked, client, listener, reload, remote, start_leaf};
use crate::management::support::cli;

/// Starts a hub, and a leaf that connects to it through a proxy. `config` is added to the hub's configuration.
pub(super) async fn start(config: &str) -> Result<(Hub, Server, Proxy)> {
    let hub = Hub::start("no_advertise: true", &format!("{HUB}{config}"))?;
    let proxy = Proxy::start(hub.port).await?;
    let login = if config.is_empty() { "" } else { "root:pw" };
    let leaf = start_leaf(proxy.port, login, "", EDGE)?;
    Ok((hub, leaf, proxy))
}

/// Builds a mirror or source configuration from `fields`, for the origin stream `name` in a JetStream `domain`.
pub(super) fn origin(domain: &str, name: &str, mut fields: Value) -> Value {
    fields["name"] = name.into();
    fields["external"] = json!({"api": format!("$JS.{domain}.API")});
    fields
}

pub(super) fn copy_config(mut config: Value) -> Value {
    config["subjects"] = json!([]);
    config["allow_direct"] = true.into();
    config
}

pub(super) async fn publish(
    api: &mut Api,
    subject: &str,
    numbers: impl IntoIterator<Item = u64>,
) -> Result<()> {
    for ack in api.request_all(subject, numbered_payloads(numbers)).await? {
        assert!(ack.json()?["error"].is_null(), "{ack:?}");
    }
    Ok(())
}

/// Waits until a stream has as many messages as `expected`, and compares them.
pub(super) async fn expect(
    api: &mut Api,
    stream: &str,
    expected: impl IntoIterator<Item = u64>,
) -> Result<()> {
    let expected = numbered_payloads(expected);
    let state = api.until_state(stream, |state| {
        state["messages"].as_u64() >= Some(expected.len() as u64)
    });
    let last = state.await?["last_seq"].as_u64().unwrap_or(0);
    let requests = (1..=last).map(|seq| json!({"seq": seq}).to_string());
    let found = api
        .request_all(&format!("$JS.API.DIRECT.GET.{stream}"), requests)
        .await?;
    let found = found.iter().filter(|message| message.status().is_none());
    assert_eq!(
        found.map(|message| message.text()).collect::<Vec<_>>(),
        expected,
        "{stream}"
    );
    Ok(())
}

/// Waits until the status of a stream's mirror or first source contains `error`, and returns it.
pub(super) async fn await_error(api: &mut Api, stream: &str, error: &str) -> Result<Value> {
    until(error, async || {
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        let status = info.get("mirror").unwrap_or(&info["sources"][0]);
        Ok(status["error"]
            .to_string()
            .contains(error)
            .then(|| status.clone()))
    })
    .await
}

#[tokio::test]
async fn copies_survive_outages_and_crashes() -> Result<()> {
    let (mut hub, mut leaf, proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    let renamed = json!({"subject_transforms": [{"src": "log.a", "dest": "renamed"}], "opt_start_seq": 3});
    for (name, config) in [
        ("sourced", json!({"sources": [origin("edge", "log", renamed)]})),
        ("taken", json!({"sources": [origin("edge", "jobs", json!({}))]})),
        (
            "mirror",
            json!({"mirror": origin("edge", "log", json!({"filter_subject": "log.a"}))}),
        ),
    ] {
        up.stream(name, copy_config(config)).await?;
    }
    assert_eq!(await_error(&mut up, "sourced", "10059").await?["active"], -1);
    down.stream("log", json!({})).await?;
    down.stream("jobs", json!({"retention": "workqueue"})).await?;
    for round in 0..4 {
        if round == 1 {
            proxy.freeze();
        }
        for subject in ["log.a", "log.b", "jobs.a"] {
            publish(&mut down, subject, 10 * round + 1..=10 * round + 10).await?;
        }
        match round {
            1 => {
                proxy.cut();
                await_error(&mut up, "sourced", "leaf link").await?;
                proxy.restore();
            }
            2 => leaf.restart(Signal::KILL)?,
            3 => hub.server.restart(Signal::KILL)?,
            _ => {}
        }
        up = Api::open(&hub.server).await?;
        down = Api::open(&leaf).await?;
        let last = 10 * round + 10;
        expect(&mut up, "sourced", 3..=last).await?;
        expect(&mut up, "taken", 1..=last).await?;
        expect(&mut up, "mirror", 1..=last).await?;
    }
    assert_eq!(up.state("mirror").await?["last_seq"], 70);
    let copy = up
        .request("$JS.API.DIRECT.GET.sourced", &[], br#"{"seq":1}"#)
        .await?;
    assert_eq!(copy.header("Nats-Subject"), Some("renamed"));
    down.until_state("jobs", |state| state["messages"] == 0).await?;
    up.call_ok("STREAM.DELETE.taken", &Value::Null).await?;
    down.until_state("jobs", |state| state["consumer_count"] == 0)
        .await
        .map(drop)
}

#[tokio::test]
async fn a_recreated_origin_and_a_full_copy_lose_nothing() -> Result<()> {
    let (hub, leaf, proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    up.stream("log", json!({})).await?;
    let log = origin("hub", "log", json!({}));
    let mut small = copy_config(json!({"name": "small", "sources": [log], "max_msgs": 3, "discard": "new"}));
    down.stream("small", small.clone()).await?;
    down.stream("mirror", copy_config(json!({"mirror": log}))).await?;
    publish(&mut up, "log.a", 1..=10).await?;
    await_error(&mut down, "small", "maximum messages").await?;
    small["max_msgs"] = (-1).into();
    down.call_ok("STREAM.UPDATE.small", &small).await?;
    expect(&mut down, "small", 1..=10).await?;
    expect(&mut down, "mirror", 1..=10).await?;
    // Recreate the origin stream twice while the link is down: first ending below the last copied sequence, then above it.
    for numbers in [11..=14, 15..=40] {
        proxy.cut();
        await_error(&mut down, "small", "leaf link").await?;
        up.call_ok("STREAM.DELETE.log", &Value::Null).await?;
        up.stream("log", json!({})).await?;
        publish(&mut up, "log.a", numbers.clone()).await?;
        proxy.restore();
        expect(&mut down, "small", 1..=*numbers.end()).await?;
        if *numbers.end() == 14 {
            await_error(&mut down, "mirror", "recreated").await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_backlog_fits_a_small_link_buffer() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let leaf = start_leaf(hub.port, "", "", &format!("{EDGE}max_pending: 24MB"))?;
    let mut down = Api::open(&leaf).await?;
    down.stream("log", json!({"storage": "memory"})).await?;
    down.request_all("log.a", vec![vec![b'x'; 100_000]; 400]).await?;
    let mut up = Api::open(&hub.server).await?;
    let config = json!({"mirror": origin("edge", "log", json!({})), "storage": "memory"});
    let deleted = down.subscribe("$JS.EVENT.ADVISORY.CONSUMER.DELETED.>").await?;
    up.stream("mirror", copy_config(config)).await?;
    up.until_state("mirror", |state| state["messages"] == 400).await?;
    // Check that no delivery was dropped: a sequence gap would have made the mirror delete and recreate its consumer.
    down.round_trip().await?;
    assert!(
        down.next_within(&deleted, std::time::Duration::ZERO)
            .await?
            .is_none()
    );
    Ok(())
}

#[tokio::test]
async fn a_source_copies_only_what_its_owner_may_read() -> Result<()> {
    let users = |denied: &str| {
        let owner =
            format!("{{user: owner, password: pw, permissions: {{subscribe: {{deny: [{denied}]}}}}}}");
        format!("authorization {{ users: [{{user: root, password: pw}}, {owner}] }}")
    };
    let (hub, leaf, _proxy) = start(&users("other")).await?;
    let change = |denied| {
        let listener = listener(hub.port, "no_advertise: true");
        reload(&hub.server, &format!("{listener}{HUB}{}", users(denied)))
    };
    let mut down = Api::open(&leaf).await?;
    down.stream("log", json!({})).await?;
    let mut up = Api::login(&hub.server, r#""user":"owner","pass":"pw""#).await?;
    let log = origin("edge", "log", json!({"filter_subject": "log.*"}));
    up.stream("copy", copy_config(json!({"sources": [log]}))).await?;
    change("log.secret")?;
    publish(&mut down, "log.a", [1]).await?;
    publish(&mut down, "log.secret", [2]).await?;
    let mut root = Api::login(&hub.server, r#""user":"root","pass":"pw""#).await?;
    await_error(&mut root, "copy", "may not read").await?;
    expect(&mut root, "copy", [1]).await?;
    change("other")?;
    expect(&mut root, "copy", [1, 2]).await
}

#[tokio::test]
async fn fixtures_feed_a_topic_from_a_leaf_stream() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let fixture = directory.path().join("readings.yaml");
    std::fs::write(
        &fixture,
        "streams: [{name: READINGS, sources: [{name: sensors, domain: edge}], republish: {src: sensors.>, dest: readings.>}}]\n\
         topics: [{name: readings, partitions: 1, config: {mainstem.from: readings.>}}]\n",
    )?;
    let port = free_ports(1)?[0];
    let yaml = format!("streams: {{domain: hub}}\nleafnodes: {{host: 127.0.0.1, port: {port}}}\n");
    let mut hub = kafka::launch(&yaml)?.arg("--fixtures").arg(&fixture).start()?;
    let leaf = start_leaf(port, "", "", EDGE)?;
    let mut down = Api::open(&leaf).await?;
    down.stream("sensors", json!({})).await?;
    let read = |hub: &Server| kcat(hub, &["-C", "-t", "readings", "-e", "-q"], "");
    for last in [20, 40] {
        publish(&mut down, "sensors.a", last - 19..=last).await?;
        hub.restart(Signal::KILL)?;
        let is_complete = |text: &String| text.lines().count() as u64 >= last;
        let text = until("the records", async || Ok(Some(read(&hub)?).filter(is_complete))).await?;
        assert_eq!(text.lines().collect::<Vec<_>>(), numbered_payloads(1..=last));
    }
    Ok(())
}

#[tokio::test]
async fn a_cluster_copies_and_is_copied_across_failovers() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let mut edge = Cluster::start_with(3, &format!("{EDGE}{}", remote(hub.port, "", ""))).await?;
    let mut up = Api::open(&hub.server).await?;
    up.stream("orders", json!({})).await?;
    let jobs = origin("edge", "jobs", json!({}));
    up.stream("taken", copy_config(json!({"sources": [jobs]})))
        .await?;
    edge.create_stream(0, "jobs", json!({"num_replicas": 3, "retention": "workqueue"}))
        .await?;
    let orders = json!({"sources": [origin("hub", "orders", json!({}))], "num_replicas": 3});
    edge.create_stream(0, "copy", copy_config(orders)).await?;
    for (round, stream) in (0..).zip(["copy", "jobs"]) {
        let mut down = Api::open(edge.node(0)).await?;
        let info = down
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        let leader = (0..3)
            .find(|node| info["cluster"]["leader"] == format!("n{node}"))
            .unwrap_or(0);
        publish(&mut down, "jobs.a", 20 * round + 1..=20 * round + 20).await?;
        publish(&mut up, "orders.a", 20 * round + 1..=20 * round + 20).await?;
        edge.restart(leader).await?;
        expect(&mut up, "taken", 1..=20 * round + 20).await?;
        until("the copy", async || {
            let mut down = Api::open(edge.node(0)).await?;
            expect(&mut down, "copy", 1..=20 * round + 20).await?;
            down.until_state("jobs", |state| state["messages"] == 0)
                .await
                .map(Some)
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_outage_shows_in_the_status_and_on_the_command_line() -> Result<()> {
    let (hub, leaf, proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    down.stream("log", json!({})).await?;
    publish(&mut down, "log.a", 1..=1).await?;
    let config = json!({"sources": [origin("edge", "log", json!({}))]});
    up.stream("copy", copy_config(config)).await?;
    expect(&mut up, "copy", 1..=1).await?;

    proxy.freeze();
    until("the silence shows before any error", async || {
        let info = up.call_ok("STREAM.INFO.copy", &Value::Null).await?;
        let status = &info["sources"][0];
        Ok((status["error"].is_null() && status["active"].as_i64() > Some(1_500_000_000)).then_some(()))
    })
    .await?;
    proxy.cut();
    await_error(&mut up, "copy", "leaf link is down").await?;
    for (command, expected) in [
        ("stream info copy", "log at $JS.edge.API, lag 0, active "),
        ("stream info copy", "error: the leaf link is down"),
        (
            "stream info log --domain edge",
            "\nno responders in domain \"edge\"",
        ),
        ("kv get b k --domain edge", "\nno responders in domain \"edge\""),
        ("leaf ls", "\n/leafz on a node's monitoring port"),
    ] {
        let output = cli(&hub.server, &command.split(' ').collect::<Vec<_>>())?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(text.contains(expected), "{command}: {text}");
    }
    for log in [hub.server.log(), leaf.log()] {
        assert!(log.matches("is now in use").count() <= 1, "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn a_leaf_mirrors_a_stream_that_its_account_imports_at_the_hub() -> Result<()> {
    let accounts = r#"accounts {
        catalog {
            jetstream: enabled
            users: [{user: catalog, password: pw}]
            exports: [{service: "$JS.API.CONSUMER.>", response_type: stream}, {service: "$JS.FC.>"}, {stream: "copy.>"}]
        }
        shop {
            users: [{user: root, password: pw}]
            imports: [
                {service: {account: catalog, subject: "$JS.API.CONSUMER.>"}, to: "catalog.API.CONSUMER.>"}
                {service: {account: catalog, subject: "$JS.FC.>"}}
                {stream: {account: catalog, subject: "copy.>"}}
            ]
        }
    }"#;
    let (hub, leaf, _proxy) = start(accounts).await?;
    await_linked(
        &mut client(&hub.server, "root").await?,
        &mut client(&leaf, "").await?,
    )
    .await?;
    let mut catalog = Api::login(&hub.server, r#""user":"catalog","pass":"pw""#).await?;
    catalog.stream("prices", json!({})).await?;
    publish(&mut catalog, "prices.tea", 1..=5).await?;
    let mut down = Api::open(&leaf).await?;
    let mirror = json!({"name": "prices", "external": {"api": "catalog.API", "deliver": "copy.shop"}});
    down.stream("prices", copy_config(json!({"mirror": mirror})))
        .await?;
    expect(&mut down, "prices", 1..=5).await?;

    // These messages exceed the initial flow control window, so flow control replies must pass through an import too.
    for _ in 0..60 {
        catalog.publish_stored("prices.tea", "x".repeat(50_000)).await?;
    }
    down.until_state("prices", |state| state["messages"] == 65)
        .await
        .map(drop)
}

#[tokio::test]
async fn a_restricted_link_feeds_a_source_or_shows_why_not() -> Result<()> {
    let users = r#"authorization { users: [{user: app, password: pw}, {user: root, password: pw, permissions: {
        publish: {allow: ["$JSC.R.>", "$JS.hub.API.CONSUMER.>", "plant.S.>", "log.open"], deny: "log.secret"}
        subscribe: {allow: ["$JS.edge.API.CONSUMER.>", "$JS.FC.>", "$JSC.R.>", "$JS.S.>"], deny: "orders.secret"}
    }}] }"#;
    let (hub, leaf, _proxy) = start(users).await?;
    let mut up = Api::login(&hub.server, r#""user":"app","pass":"pw""#).await?;
    let mut down = Api::open(&leaf).await?;
    let seen = up.subscribe("plant.>").await?;
    down.stream("log", json!({})).await?;
    for (number, subject) in (1..).zip(["log.a", "log.open", "log.a", "log.secret", "log.a"]) {
        publish(&mut down, subject, [number]).await?;
    }
    for name in ["plant", "unlisted"] {
        let mut log = origin("edge", "log", json!({}));
        log["external"]["deliver"] = name.into();
        up.stream(name, copy_config(json!({"sources": [log]}))).await?;
    }
    up.stream("orders", json!({})).await?;
    publish(&mut up, "orders.secret", [1]).await?;
    let orders = origin("hub", "orders", json!({}));
    down.stream("copy", copy_config(json!({"sources": [orders]})))
        .await?;

    await_error(&mut up, "plant", "log.secret").await?;
    expect(&mut up, "plant", 1..=3).await?;
    let mut first = up.next(&seen).await?;
    while first.status().is_some() {
        first = up.next(&seen).await?;
    }
    assert_eq!(first.subject, "log.open");
    // The status stays the same while the source retries, which it does several times before the other one gives up.
    until("the other source's error", async || {
        let plant = up.call_ok("STREAM.INFO.plant", &Value::Null).await?;
        let status = &plant["sources"][0];
        assert!(status["error"].is_object(), "{status}");
        let other = up.call_ok("STREAM.INFO.unlisted", &Value::Null).await?;
        Ok(other["sources"][0]["error"]
            .to_string()
            .contains("unlisted.S.")
            .then_some(()))
    })
    .await?;
    await_error(&mut down, "copy", "permissions deny").await?;
    down.call_ok("STREAM.MSG.DELETE.log", &json!({"seq": 4, "no_erase": true}))
        .await?;
    expect(&mut up, "plant", [1, 2, 3, 5]).await
}

#[tokio::test]
async fn another_leaf_copies_what_its_subscribers_may_not_get() -> Result<()> {
    let users = r#"authorization { users: [{user: app, password: pw},
        {user: root, password: pw, permissions: {publish: ["$JSC.R.>", "plant.S.>", "log.open"]}}] }"#;
    let (hub, leaf, _proxy) = start(users).await?;
    let other = start_leaf(hub.port, "app:pw", "", &EDGE.replace("edge", "office"))?;
    let mut down = Api::open(&leaf).await?;
    let mut office = Api::open(&other).await?;
    let seen = office.subscribe("plant.>").await?;
    down.stream("log", json!({})).await?;
    publish(&mut down, "log.a", [1]).await?;
    publish(&mut down, "log.open", [2]).await?;
    let mut log = origin("edge", "log", json!({}));
    log["external"]["deliver"] = "plant".into();
    office
        .stream("copy", copy_config(json!({"sources": [log]})))
        .await?;
    expect(&mut office, "copy", 1..=2).await?;
    loop {
        let delivery = office.next(&seen).await?;
        if delivery.status().is_none() {
            assert_eq!(delivery.subject, "log.open");
            return Ok(());
        }
    }
}

#[tokio::test]
async fn a_source_whose_inbox_is_denied_shows_its_lag() -> Result<()> {
    let users = r#"authorization { users: [{user: app, password: pw},
        {user: root, password: pw, permissions: {publish: ["$JSC.R.>", "$JS.S.>"]}}] }"#;
    let (hub, leaf, _proxy) = start(users).await?;
    let mut up = Api::login(&hub.server, r#""user":"app","pass":"pw""#).await?;
    let mut down = Api::open(&leaf).await?;
    // A source resumes in another way after a batch, whose messages have the same timestamp.
    let streams = [("single", 1), ("batch", 50)];
    for (name, count) in streams {
        down.stream(name, json!({})).await?;
        let mut publisher = client(&leaf, "").await?;
        publisher
            .send(format!("PUB {name}.a 0\r\n\r\n").repeat(count))
            .await?;
        let sources = json!({"sources": [origin("edge", name, json!({}))]});
        up.stream(name, copy_config(sources)).await?;
        up.until_state(name, |state| state["messages"] == count).await?;
    }
    let config = std::fs::read_to_string(hub.server.dir().join("server.conf"))?;
    reload(&hub.server, &config.replace("$JS.S.>", "other"))?;
    for (name, _) in streams {
        await_error(&mut up, name, "nothing arrives").await?;
        publish(&mut down, &format!("{name}.a"), 1..=30).await?;
        until("the exact lag", async || {
            let status = await_error(&mut up, name, "nothing arrives").await?;
            Ok((status["lag"] == 30).then_some(()))
        })
        .await?;
    }
    Ok(())
}
