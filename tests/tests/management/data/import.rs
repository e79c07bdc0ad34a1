//! Importing exported messages through the admin API.

use anyhow::Result;
use mainstem_tests::http::{Client, Response};
use mainstem_tests::kafka;
use serde_json::{Value, json};

use super::{USERS, User};

impl User {
    /// Returns the exported messages without `time` and `position`, which an import reassigns.
    fn export_messages(&self, query: &str) -> Result<Vec<Value>> {
        let lines = self.fetch(&format!("messages/export?{query}"))?.text();
        let parse = |line| {
            let mut message: Value = serde_json::from_str(line)?;
            message["time"].take();
            message["position"].take();
            Ok(message)
        };
        lines.lines().map(parse).collect()
    }

    fn import(&self, query: &str, message: &Value) -> Result<Response> {
        self.post(&format!("messages/import?{query}"), message.clone())
    }

    /// Imports `messages` into `target`, and checks that exporting it returns the same messages.
    fn check_round_trip(&self, target: &str, messages: &[Value]) -> Result<()> {
        assert!(!messages.is_empty());
        for message in messages {
            assert_eq!(
                self.import(target, message)?.ok()?,
                json!({"duplicate": false, "omitted": []})
            );
        }
        assert_eq!(self.export_messages(target)?, messages);
        Ok(())
    }
}

#[test]
fn a_queue_import_restores_properties_header_types_and_routes() -> Result<()> {
    let server = kafka::start(USERS)?;
    let admin = User::new(&server, "admin")?;
    let rabbit = Client::for_api(&server, "management")?.login("admin", "admin");
    for name in ["saved", "restored", "copied", "older"] {
        admin
            .post(
                "queues",
                json!({"name": name, "arguments": {"x-max-priority": 9}}),
            )?
            .ok()?;
    }
    rabbit
        .json(
            "POST",
            "/api/bindings/%2F/e/amq.direct/q/saved",
            &json!({"routing_key": "k"}),
        )?
        .ok()?;
    let mut properties = json!({
        "content_type": "a/b", "content_encoding": "gzip", "delivery_mode": 1, "priority": 7, "correlation_id": "c", "reply_to": "r",
        "expiration": "600000", "message_id": "m", "timestamp": 12, "type": "t", "user_id": "admin", "app_id": "a", "cluster_id": "c",
        "headers": {"n": 2, "urgent": false, "nested": {"list": [1.5, null]}, "CC": ["copied"]},
    });
    let message = json!({"routing_key": "k", "payload": "/wA=", "payload_encoding": "base64", "properties": properties});
    rabbit
        .json("POST", "/api/exchanges/%2F/amq.direct/publish", &message)?
        .ok()?;
    let mut saved = admin.export_messages("kind=queue&name=saved")?;
    admin.check_round_trip("kind=queue&name=restored", &saved)?;
    assert!(admin.export_messages("kind=queue&name=copied")?.is_empty());

    let take = |queue: &str| {
        let request = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        anyhow::Ok(
            rabbit
                .json("POST", &format!("/api/queues/%2F/{queue}/get"), &request)?
                .ok()?[0]
                .take(),
        )
    };
    assert_eq!(take("restored")?, take("saved")?);

    // Simulate an export without `amqp_properties`, as older releases wrote: its headers have only text values.
    saved[0]["amqp_properties"].take();
    admin.import("kind=queue&name=older", &saved[0])?.ok()?;
    properties["headers"] =
        json!({"n": "2", "urgent": "false", "nested": r#"{"list":[1.5,null]}"#, "CC": r#"["copied"]"#});
    properties
        .as_object_mut()
        .and_then(|all| all.remove("cluster_id"));
    assert_eq!(take("older")?["properties"], properties);
    Ok(())
}

#[test]
fn a_topic_import_restores_partitions_binary_keys_and_null_values() -> Result<()> {
    let server = kafka::start(USERS)?;
    let admin = User::new(&server, "admin")?;
    for (name, partitions) in [("saved", 8), ("restored", 8), ("small", 1)] {
        admin.create_topic(name, partitions, json!({}))?;
    }
    let headers = json!([{"name": "h", "value": {"base64": "/wA="}}, {"name": "h", "value": null}]);
    for partition in [3, 7] {
        let record =
            json!({"partition": partition, "key": {"base64": "AAE="}, "value": null, "headers": headers});
        admin.import("kind=topic&name=saved", &record)?.ok()?;
    }
    let mut saved = admin.export_messages("kind=topic&name=saved")?;
    let expected = json!({"partition": 7, "key": {"base64": "AAE="}, "value": null, "headers": headers});
    assert!(
        crate::management::support::json_contains(&saved[1], &expected),
        "{saved:?}"
    );
    saved
        .iter_mut()
        .for_each(|record| record["address"] = json!("restored"));
    admin.check_round_trip("kind=topic&name=restored", &saved)?;
    admin.import("kind=topic&name=small", &saved[1])?.ok()?;
    assert_eq!(admin.export_messages("kind=topic&name=small")?[0]["partition"], 0);
    Ok(())
}

#[test]
fn streams_buckets_and_retained_values_import_into_another_broker() -> Result<()> {
    let servers = [kafka::start(USERS)?, kafka::start(USERS)?];
    let old = User::new(&servers[0], "admin")?;
    let new = User::new(&servers[1], "admin")?;
    for admin in [&old, &new] {
        admin.create_stream("S", json!({"subjects": ["a.>"]}))?;
        admin.post("buckets", json!({"name": "B"}))?.ok()?;
    }
    let header = |name, value| json!({"headers": [{"name": name, "value": value}]});
    old.publish("subject", "a.1", "one", header("Nats-Msg-Id", "1"))?
        .ok()?;
    old.publish("subject", "a.2", "two", header("tab", "a\tb%20"))?
        .ok()?;
    let record = json!({"address": "a.3", "key": {"base64": "/g=="}, "value": {"base64": "/w=="}, "headers": [{"name": "h", "value": {"base64": "DQoA"}}]});
    old.import("kind=stream&name=S", &record)?.ok()?;
    old.send("subject", "$KV.B.user.1", "ann")?;
    old.publish("subject", "$KV.B.user.2", "", header("KV-Operation", "DEL"))?
        .ok()?;
    let retained = json!({
        "retain": true, "qos": 2, "content_type": "a/b", "correlation_id": "c 1", "reply_to": "r/1", "expiry_ms": 600_000,
        "headers": [{"name": "a b", "value": "é\n"}],
    });
    old.publish("mqtt", "house/door", "open", retained)?.ok()?;
    for source in ["kind=stream&name=S", "kind=bucket&name=B"] {
        new.check_round_trip(source, &old.export_messages(source)?)?;
    }
    new.import("kind=retained", &old.export_messages("kind=retained")?[0])?
        .ok()?;
    // MQTT property order is not significant, so sort before comparing.
    let value = |user: &User| {
        let mut message = user.export_messages("kind=retained")?.remove(0);
        message["header_block"].take();
        if let Some(headers) = message["headers"].as_array_mut() {
            headers.sort_by_key(Value::to_string);
        }
        anyhow::Ok(message)
    };
    assert_eq!(value(&new)?, value(&old)?);
    let first = &old.export_messages("kind=stream&name=S")?[0];
    assert_eq!(new.import("kind=stream&name=S", first)?.ok()?["duplicate"], true);
    Ok(())
}

#[test]
fn an_import_cannot_exceed_the_users_permissions() -> Result<()> {
    let server = kafka::start(USERS)?;
    let admin = User::new(&server, "admin")?;
    let limited = User::new(&server, "limited")?;
    admin.create_stream("S", json!({"subjects": ["a.>"]}))?;
    admin.create_stream("OTHER", json!({"subjects": ["b.>"]}))?;
    admin.create_topic("secret", 1, json!({}))?;
    for name in ["open", "secret"] {
        admin.post("queues", json!({"name": name}))?.ok()?;
    }
    let to = |address| json!({"address": address, "value": {"text": "x"}});
    for (target, message, status) in [
        ("kind=queue&name=secret", to(""), 403),
        ("kind=topic&name=secret", to(""), 403),
        ("kind=stream&name=S", to("a.secret"), 403),
        ("kind=retained", to("a/secret"), 403),
        ("kind=stream&name=S", to("$JS.API.STREAM.DELETE.S"), 403),
        ("kind=stream&name=S", to("b.1"), 400),
        ("kind=stream&name=S", to("a.*"), 400),
        ("kind=retained", to("b/#"), 400),
        ("kind=queue&name=missing", to(""), 404),
        (
            "kind=queue&name=open",
            json!({"value": {"text": "x", "truncated": true}}),
            400,
        ),
        (
            "kind=queue&name=open",
            json!({"value": null, "amqp_properties": "/w=="}),
            400,
        ),
    ] {
        let response = limited.import(target, &message)?;
        assert_eq!(response.status, status, "{target} {message}: {}", response.text());
    }
    let viewer = User::new(&server, "viewer")?;
    assert_eq!(viewer.import("kind=queue&name=open", &to(""))?.status, 403);

    let mut foreign = to("a.secret");
    foreign["properties"] = json!({"exchange": "amq.topic", "user_id": "admin"});
    let imported = limited.import("kind=queue&name=open", &foreign)?.ok()?;
    assert_eq!(imported["omitted"], json!(["user_id", "route"]));
    assert_eq!(
        admin.export_messages("kind=queue&name=open")?[0]["properties"],
        json!({"exchange": ""})
    );
    Ok(())
}
