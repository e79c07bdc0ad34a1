//! RabbitMQ's management API, with the requests that tools make. `make differential PROTOCOL=management` compares it with RabbitMQ.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::{amqp, kafka};
use serde_json::{Value, json};

use crate::management::access::USERS;

const PUBLISH_PATH: &str = "/api/exchanges/%2F/amq.default/publish";

fn publish_request(key: &str) -> Value {
    let properties =
        json!({"delivery_mode": 2, "timestamp": 1234, "headers": {"n": 9_007_199_254_740_993_u64}});
    json!({"routing_key": key, "payload": "/wA=", "payload_encoding": "base64", "properties": properties})
}

fn get_messages_request(mode: &str) -> Value {
    json!({"count": "5", "ackmode": mode, "encoding": "auto"})
}

/// Polls `path` until the response matches `fields`, a map from JSON pointer to expected value.
fn await_fields(api: &Client, path: &str, fields: &Value) -> Result<Value> {
    retry(WAIT_TIMEOUT, || {
        let found = api.get(&format!("/api/{path}"))?.ok()?;
        for (pointer, value) in fields.as_object().into_iter().flatten() {
            ensure!(
                found.pointer(pointer) == Some(value),
                "{path}: {pointer} is not {value} in {found}"
            );
        }
        Ok(found)
    })
}

#[test]
fn responses_have_the_fields_that_nservicebus_keda_and_flower_need() -> Result<()> {
    kafka::on_standalone_and_cluster(|nodes| {
        let first = Client::for_api(&nodes[0], "management")?;
        let api = Client::for_api(&nodes[nodes.len() - 1], "management")?.login("guest", "guest");
        let put = |path: &str, body: Value| retry(WAIT_TIMEOUT, || first.json("PUT", path, &body)?.ok());
        put(
            "/api/queues/%2F/Sales.In",
            json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}),
        )?;
        put("/api/queues/%2F/celery", json!({"durable": true}))?;

        await_fields(
            &api,
            "overview",
            &json!({"/rabbitmq_version": "4.2.5", "/disable_stats": false, "/object_totals/queues": 2}),
        )?;
        await_fields(
            &api,
            "feature-flags",
            &json!({"/1/name": "stream_queue", "/1/state": "enabled"}),
        )?;
        await_fields(
            &api,
            "queues/%2F/Sales.In",
            &json!({"/type": "quorum", "/delivery_limit": 20, "/effective_policy_definition": {}}),
        )?;
        let name = "nsb.Sales.In.delivery-limit";
        let limit = json!({"delivery-limit": 100_000});
        put(
            &format!("/api/policies/%2F/{name}"),
            json!({"pattern": r"^Sales\.In$", "apply-to": "quorum_queues", "definition": limit, "priority": 0}),
        )?;
        await_fields(
            &api,
            "queues/%2F/Sales.In",
            &json!({"/policy": name, "/delivery_limit": 100_000, "/effective_policy_definition": limit}),
        )?;
        await_fields(
            &api,
            "queues/%2F/?page=2&page_size=1",
            &json!({"/page_count": 2, "/item_count": 1}),
        )?;

        let by_pattern = "queues/%2F?page=1&use_regex=true&pagination=false&name=%5Ecel.%2A&page_size=100";
        retry(WAIT_TIMEOUT, || {
            first
                .json("POST", PUBLISH_PATH, &publish_request("celery"))?
                .ok()?;
            let page = await_fields(
                &api,
                by_pattern,
                &json!({"/page_count": 1, "/filtered_count": 1, "/total_count": 2}),
            )?;
            let queue = &page["items"][0];
            ensure!(
                queue["message_stats"]["publish_details"]["rate"].as_f64() > Some(0.0),
                "{queue}"
            );
            ensure!(
                queue["messages_ready"].as_u64() > Some(0) && queue["messages"] == queue["messages_ready"],
                "{queue}"
            );
            Ok(())
        })?;

        await_fields(
            &api,
            "queues/%2F?sort=messages&sort_reverse=true",
            &json!({"/0/name": "celery", "/0/head_message_timestamp": 1234, "/0/consumers": 0, "/1/messages": 0}),
        )?;
        await_fields(
            &api,
            "nodes?sort=",
            &json!({"/0/running": true, "/0/disk_free_alarm": false}),
        )?;
        await_fields(&api, "health/checks/alarms", &json!({"/status": "ok"})).map(drop)
    })
}

#[test]
fn definitions_bindings_and_messages_round_trip() -> Result<()> {
    let server = kafka::start("")?;
    let api = Client::for_api(&server, "management")?;
    for (path, body, status) in [
        ("queues/%2F/a%2Fb", json!({"durable": true}), 201),
        (
            "queues/%2F/a%2Fb",
            json!({"durable": "true", "arguments": []}),
            204,
        ),
        (
            "queues/%2F/a%2Fb",
            json!({"durable": true, "arguments": {"x-max-length": 1}}),
            400,
        ),
        ("queues/%2F/bad", json!({"durable": 3}), 400),
        ("queues/missing/q", json!({}), 404),
        ("exchanges/%2F/x", json!({"type": "topic"}), 201),
        ("vhosts/copy", json!({}), 201),
    ] {
        assert_eq!(
            api.json("PUT", &format!("/api/{path}"), &body)?.status,
            status,
            "{path} {body}"
        );
    }
    let bound = api.json(
        "POST",
        "/api/bindings/%2F/e/x/q/a%2Fb",
        &json!({"routing_key": "k.#", "arguments": {"n": 1}}),
    )?;
    let definitions = api.get("/api/definitions/%2F")?.ok()?;
    api.json("POST", "/api/definitions/copy", &definitions)?.ok()?;
    assert_eq!(api.get("/api/definitions/copy")?.ok()?, definitions);
    api.json("POST", "/api/definitions", &api.get("/api/definitions")?.ok()?)?
        .ok()?;
    await_fields(
        &api,
        "queues?page=2&page_size=1&columns=vhost",
        &json!({"/items": [{"vhost": "copy"}]}),
    )?;

    let sent = publish_request("k.1");
    for (is_routed, status) in [(true, 204), (false, 404)] {
        assert_eq!(
            api.json("POST", "/api/exchanges/copy/x/publish", &sent)?.ok()?["routed"],
            is_routed
        );
        let binding = format!(
            "/api/bindings/copy/e/x/q/{}",
            bound.header("location").context("no Location")?
        );
        assert_eq!(api.send("DELETE", &binding, b"")?.status, status);
    }
    let get = |mode| {
        api.json("POST", "/api/queues/copy/a%2Fb/get", &get_messages_request(mode))?
            .ok()
    };
    for mode in ["ack_requeue_true", "ack_requeue_false"] {
        let got = get(mode)?;
        for field in ["routing_key", "payload", "payload_encoding", "properties"] {
            assert_eq!(got[0][field], sent[field], "{mode}");
        }
    }
    assert_eq!(get("ack_requeue_true")?, json!([]));
    await_fields(
        &api,
        "queues/copy/a%2Fb",
        &json!({"/message_stats/redeliver": 1, "/head_message_timestamp": null}),
    )
    .map(drop)
}

#[tokio::test]
async fn connections_are_listed_and_closed() -> Result<()> {
    let server = kafka::start("")?;
    let api = Client::for_api(&server, "management")?;
    let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
    client.declare("q").await?;
    client.enable_confirms().await?;
    client.consume("q", 1).await?;
    api.json("POST", PUBLISH_PATH, &publish_request("q"))?.ok()?;
    await_fields(
        &api,
        "queues/%2F/q",
        &json!({"/messages_unacknowledged": 1, "/consumers": 1, "/message_stats/deliver_get": 1}),
    )?;
    // Statically typed clients fail if these fields are missing or have other types.
    let consumer = json!({
        "/0/queue/name": "q", "/0/active": true, "/0/exclusive": false, "/0/prefetch_count": 1, "/0/arguments": {},
        "/0/consumer_timeout": 1_800_000, "/0/channel_details/peer_host": "127.0.0.1",
    });
    let details = &await_fields(&api, "consumers/%2F", &consumer)?[0]["channel_details"];
    assert!(
        details["user"].is_string() && details["peer_port"].is_u64(),
        "{details}"
    );
    let channel = json!({
        "/0/number": 1, "/0/consumer_count": 1, "/0/confirm": true, "/0/prefetch_count": 1,
        "/0/messages_unacknowledged": 1, "/0/messages_unconfirmed": 0,
    });
    await_fields(&api, "channels", &channel)?;
    await_fields(&api, "nodes", &json!({"/0/os_pid": "0"}))?;
    api.json("POST", PUBLISH_PATH, &publish_request("unroutable"))?
        .ok()?;
    await_fields(
        &api,
        "exchanges/%2F",
        &json!({"/0/message_stats/publish_in": 2, "/0/message_stats/publish_out": 1}),
    )?;
    assert!(api.get("/api/nodes")?.ok()?[0]["mem_limit"].as_u64() > Some(0));
    let all = await_fields(
        &api,
        "connections",
        &json!({"/0/protocol": "AMQP 0-9-1", "/0/vhost": "/"}),
    )?;
    api.send(
        "DELETE",
        &format!("/api/connections/{}", all[0]["name"].as_str().context("no name")?),
        b"",
    )?
    .ok()?;
    await_fields(
        &api,
        "queues/%2F/q",
        &json!({"/messages_ready": 1, "/consumers": 0}),
    )
    .map(drop)
}

#[test]
fn roles_permissions_and_accounts_apply() -> Result<()> {
    let server = kafka::start(USERS)?;
    let api = Client::for_api(&server, "management")?;
    let none = json!({});
    let get = "/api/queues/%2F/q/get";
    let peek = get_messages_request("ack_requeue_true");
    for (user, method, path, body, status) in [
        ("nobody", "GET", "/api/overview", &none, 401),
        ("app", "GET", "/api/overview", &none, 401),
        ("operator", "PUT", "/api/queues/%2F/q", &none, 401),
        ("operator", "POST", "/api/definitions", &none, 401),
        ("admin", "PUT", "/api/queues/%2F/q", &none, 201),
        ("viewer", "POST", PUBLISH_PATH, &publish_request("q"), 401),
        ("sys", "POST", PUBLISH_PATH, &publish_request("q"), 200),
        ("viewer", "POST", get, &peek, 401),
        ("limited", "POST", get, &peek, 401),
        ("operator", "POST", get, &peek, 200),
        (
            "operator",
            "POST",
            "/api/exchanges/%2F/amq.topic/publish",
            &publish_request("$JS.API.STREAM.DELETE.s"),
            401,
        ),
        ("operator", "GET", "/api/users", &none, 401),
        ("operator", "GET", "/api/permissions", &none, 401),
        ("tenant", "GET", "/api/users/admin", &none, 404),
        ("tenant", "GET", "/api/queues/%2F/q", &none, 404),
        ("tenant", "GET", "/api/queues/$G/q", &none, 404),
    ] {
        let response = api.login(user, "tulip").json(method, path, body)?;
        assert_eq!(
            response.status,
            status,
            "{user} {method} {path}: {}",
            response.text()
        );
    }
    await_fields(&api.login("tenant", "tulip"), "queues", &json!({"": []}))?;
    await_fields(
        &api.login("sys", "tulip"),
        "vhosts?columns=name",
        &json!({"": [{"name": "/"}, {"name": "B"}]}),
    )?;
    for (user, path, fields) in [
        (
            "tenant",
            "users",
            json!({"": [{"name": "tenant", "tags": ["administrator"], "password_hash": ""}]}),
        ),
        (
            "admin",
            "permissions/%2F/limited",
            json!({"/write": ".*", "/read": "deny: $QUEUE.q"}),
        ),
        ("viewer", "queues/%2F/q", json!({"/head_message_timestamp": 1234})),
        (
            "limited",
            "queues/%2F/q",
            json!({"/head_message_timestamp": null}),
        ),
    ] {
        await_fields(&api.login(user, "tulip"), path, &fields)?;
    }
    let console = Client::for_api(&server, "console")?.login("admin", "tulip");
    await_fields(
        &console,
        "v1/audit?q=limited",
        &json!({"/items/0/via": "management", "/items/0/outcome": "refused"}),
    )
    .map(drop)
}
