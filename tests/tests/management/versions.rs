//! A concurrent edit is detected, and not overwritten.

use std::sync::Barrier;

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Message, Nats, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka};
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint, json_contains};

const CONFIG: &str = "auth:
  users:
    - {name: root, password: root, account: $SYS, admin_role: administrator}
    - {name: app, password: app, admin_role: administrator}
";
const ROUNDS: usize = 3;

fn send_if(api: &Api, version: &str, method: &str, path: &str, body: &Value) -> Result<u16> {
    let client = api.0.with_header("if-match", &format!("\"{version}\""));
    Ok(client.json(method, &format!("/api/v1/{path}"), body)?.status)
}

fn version(api: &Api, path: &str) -> Result<String> {
    let found = api.get(path)?;
    let version = found.get("compatibility_version").unwrap_or(&found["version"]);
    Ok(version
        .as_str()
        .with_context(|| format!("no version in {found}"))?
        .to_owned())
}

/// Calls `write` with the index of each node, at the same time.
fn race<T: Send>(write: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let start = Barrier::new(3);
    let run = &|node| {
        start.wait();
        write(node)
    };
    std::thread::scope(|scope| {
        let writers = [0, 1, 2].map(|node| scope.spawn(move || run(node)));
        writers
            .into_iter()
            .map(|writer| writer.join().expect("a writer panicked"))
            .collect()
    })
}

/// Races conditional writes, whose body `settings` builds from a number. `path` describes the resource.
fn exactly_one_wins(
    apis: &[Api],
    method: &str,
    target: &str,
    path: &str,
    settings: fn(usize) -> Value,
) -> Result<()> {
    for round in 1..=ROUNDS {
        let before = version(&apis[0], path)?;
        let body = |node| settings(round * 3 + node);
        let statuses = race(|node| send_if(&apis[node], &before, method, target, &body(node)))?;
        let losers = statuses.iter().filter(|status| **status == 412).count();
        ensure!(losers == 2, "{path}: {statuses:?}");
        let winner = statuses
            .iter()
            .position(|status| *status < 300)
            .with_context(|| format!("{path}: {statuses:?}"))?;
        for api in apis {
            let found = api.get(path)?;
            let parts = [&found, &found["quota"], &found["access"][0]];
            ensure!(
                parts.iter().any(|part| json_contains(part, &body(winner))),
                "{path}: node {winner} won, but {found}"
            );
            assert_eq!(version(api, path)?, version(&apis[0], path)?);
        }
    }
    Ok(())
}

fn deletion_needs_the_version(api: &Api, path: &str) -> Result<()> {
    let current = version(api, path)?;
    let delete = |version| send_if(api, version, "DELETE", path, &Value::Null);
    assert_eq!([delete("0")?, delete("1")?], [412; 2], "{path}");
    assert_eq!(delete(&current)? / 100, 2, "{path}");
    assert_eq!(delete(&current)?, 412, "{path}");
    Ok(())
}

fn replaced_resources(apis: &[Api], path: &str, settings: fn(usize) -> Value) -> Result<()> {
    let mut statuses = race(|node| send_if(&apis[node], "0", "PUT", path, &settings(node)))?;
    statuses.sort_unstable();
    ensure!(
        matches!(statuses[..], [200..300, 412, 412]),
        "{path}: {statuses:?}"
    );
    exactly_one_wins(apis, "PUT", path, path, settings)?;
    deletion_needs_the_version(&apis[1], path)
}

fn streams(apis: &[Api], nats: &mut Nats) -> Result<()> {
    let path = "stream?name=S";
    exactly_one_wins(
        apis,
        "PATCH",
        path,
        path,
        |n| json!({"description": n.to_string()}),
    )?;
    // Unconditional changes of different fields all take effect.
    let fields = ["max_messages", "max_bytes", "max_consumers"];
    for limit in 1000..1010 {
        let limit = limit.to_string();
        race(|node| {
            apis[node]
                .0
                .json("PATCH", &format!("/api/v1/{path}"), &json!({fields[node]: limit}))?
                .ok()
        })?;
        let found = apis[0].get(path)?;
        ensure!(fields.iter().all(|field| found[field] == limit), "{found}");
    }
    let before = version(&apis[0], path)?;
    nats.request("S", &Message::new("traffic"))?;
    assert_eq!(version(&apis[1], path)?, before);
    Ok(())
}

fn consumers(nodes: &[Server], api: &Api, nats: &mut Nats) -> Result<()> {
    let path = "consumer?stream=S&name=c";
    nats.create_consumer("S", "c", json!({}))?;
    for round in 0..ROUNDS {
        let before = version(api, path)?;
        let mut codes = race(|node| {
            let config = json!({"durable_name": "c", "ack_policy": "explicit", "description": format!("{round} {node}")});
            let mut request = Message::new(json!({"stream_name": "S", "config": config}).to_string());
            request
                .headers
                .push(("Mainstem-Expected-Version".into(), before.as_str().into()));
            let response = Nats::connect(&endpoint(&nodes[node], "app")?)?
                .request("$JS.API.CONSUMER.CREATE.S.c", &request)?;
            Ok(serde_json::from_str::<Value>(&response)?["error"]["code"].as_u64())
        })?;
        codes.sort_unstable();
        assert_eq!(codes, [None, Some(412), Some(412)]);
    }
    let before = version(api, path)?;
    api.call("POST", "consumer/pause?stream=S&name=c")?;
    assert_eq!(version(api, path)?, before);
    deletion_needs_the_version(api, path)
}

fn topics(apis: &[Api], nats: &mut Nats) -> Result<()> {
    let path = "topic?name=t";
    apis[0].create("topics", &json!({"name": "t", "partitions": 3}))?;
    exactly_one_wins(
        apis,
        "PATCH",
        path,
        path,
        |n| json!({"settings": {"retention.ms": format!("{n}000000")}}),
    )?;
    let first = nats.call("STREAM.INFO.t", &json!({}))?["config"].take();
    assert_eq!(first["metadata"]["mainstem.propagating"], Value::Null);
    for partition in ["STREAM.INFO.t:1", "STREAM.INFO.t:2"] {
        assert_eq!(
            nats.call(partition, &json!({}))?["config"]["max_age"],
            first["max_age"]
        );
    }
    exactly_one_wins(apis, "PATCH", path, path, |n| json!({"partitions": n + 1}))?;
    deletion_needs_the_version(&apis[2], path)
}

#[test]
fn one_of_the_writers_on_different_nodes_wins() -> Result<()> {
    let nodes = kafka::start_cluster_with(&binaries::broker()?, CONFIG)?;
    let login = |user| Result::<Vec<_>>::from_iter(nodes.iter().map(|node| Ok(Api::new(node)?.login(user))));
    let apis = login("app")?;
    let api = &apis[0];
    retry(WAIT_TIMEOUT, || {
        api.create("streams", &json!({"name": "S", "replicas": 3}))
    })?;
    let mut nats = Nats::connect(&endpoint(&nodes[0], "app")?)?;
    streams(&apis, &mut nats)?;
    consumers(&nodes, api, &mut nats)?;
    topics(&apis, &mut nats)?;
    replaced_resources(
        &apis,
        "policy?name=p",
        |n| json!({"pattern": "^a b", "definition": {"max-length": n}}),
    )?;
    for path in ["users/ann", "roles/r"] {
        replaced_resources(
            &apis,
            path,
            |n| json!({"quota": {"messages_per_second": 1000 + n}}),
        )?;
    }
    replaced_resources(
        &apis,
        "quotas/default_user",
        |n| json!({"messages_per_second": 1000 + n}),
    )?;
    replaced_resources(
        &login("root")?,
        "accounts/a",
        |n| json!({"description": n.to_string()}),
    )?;
    api.create("schemas", &json!({"subject": "s", "schema": "\"string\""}))?;
    exactly_one_wins(
        &apis,
        "PUT",
        "schemas/compatibility",
        "schemas/version?subject=s",
        |n| {
            let levels = [
                "NONE",
                "FULL",
                "FORWARD",
                "BACKWARD",
                "FULL_TRANSITIVE",
                "FORWARD_TRANSITIVE",
            ];
            json!({"subject": "s", "compatibility": levels[n % 6]})
        },
    )?;
    deletion_needs_the_version(api, "stream?name=S")
}

#[test]
fn a_recreated_resource_has_another_version_and_if_match_is_never_ignored() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    for noun in ["stream", "bucket", "topic", "queue"] {
        let path = format!("{noun}?name={noun}");
        let create = || api.create(&format!("{noun}s"), &json!({"name": noun}));
        create()?;
        let first = version(&api, &path)?;
        deletion_needs_the_version(&api, &path)?;
        create()?;
        assert_eq!(send_if(&api, &first, "DELETE", &path, &Value::Null)?, 412);
    }
    api.create("exchanges", &json!({"name": "e", "type": "direct"}))?;
    deletion_needs_the_version(&api, "exchange?name=e")?;
    Nats::connect(&endpoint(&server, "app")?)?.create_consumer("stream", "c", json!({}))?;
    deletion_needs_the_version(&api, "consumer?stream=stream&name=c")?;
    for invalid in ["", "*", "-1", "1\", \"2"] {
        assert_eq!(
            send_if(&api, invalid, "DELETE", "stream?name=stream", &Value::Null)?,
            400
        );
    }
    assert_eq!(
        send_if(&api, "1", "POST", "stream/purge?name=stream", &Value::Null)?,
        400
    );
    Ok(())
}
