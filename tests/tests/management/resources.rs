//! Admin API operations on streams, buckets, topics, queues, exchanges and bindings.

use std::collections::HashSet;

use anyhow::{Context, Result};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Amqp, Client, Kafka, Message, Nats};
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint, first_item_field, percent_encode};

#[test]
fn queues_of_any_name_are_paged_sorted_purged_and_deleted() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let mut amqp = Amqp::connect(&endpoint(&server, "app")?)?;
    let names = ["..", "<b>&name=x", "a b/%2F+", "grüße"];
    for (name, messages) in names.into_iter().zip([1, 3, 0, 2]) {
        api.create(
            "queues",
            &json!({"name": name, "arguments": {"x-queue-type": "quorum"}}),
        )?;
        (0..messages).try_for_each(|_| amqp.send(name, &Message::new("job")))?;
    }
    api.await_names("queues", &names)?;
    assert_eq!(
        api.await_names("queues?offset=1&limit=2", &names[1..3])?["total"],
        4
    );
    api.await_names("queues?sort=-name&limit=1", &["grüße"])?;
    api.await_names("queues?sort=-messages&limit=3", &[names[1], names[3], names[0]])?;
    api.await_names(&format!("queues?offset={}", u64::MAX), &[])?;
    assert_eq!(
        api.await_names(&format!("queues?search={}", percent_encode("GRÜ")), &["grüße"])?["total"],
        1
    );
    api.await_matching(
        "overview",
        &json!({"totals": {"queues": 4, "streams": 0, "queue_messages": 6}}),
    )?;

    amqp.resume("..", "")?;
    api.await_matching("queue?name=..", &json!({"type": "quorum", "counts": {"ready": 0, "unacknowledged": 1, "consumers": 1, "published": 1, "delivered": 1}}))?;
    api.await_matching("connections?queue=..", &json!({"total": 1}))?;
    api.await_matching("connections?queue=other", &json!({"total": 0}))?;
    assert_eq!(
        api.refusal_status("DELETE", "queue?name=..&if_unused=true", &Value::Null)?,
        409
    );
    assert_eq!(
        api.call("POST", &format!("queue/purge?name={}", percent_encode(names[1])))?["messages"],
        3
    );
    for name in names {
        let path = format!("queue?name={}", percent_encode(name));
        assert_eq!(api.get(&path)?["name"], name);
        api.call("DELETE", &path)?;
        assert_eq!(api.refusal_status("DELETE", &path, &Value::Null)?, 404);
    }
    Ok(())
}

#[test]
fn streams_buckets_and_topics_are_created_purged_and_deleted() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let endpoint = endpoint(&server, "app")?;
    api.create(
        "streams",
        &json!({"name": "orders", "subjects": ["orders.>"], "max_age_seconds": 3600}),
    )?;
    api.create("buckets", &json!({"name": "settings", "history": 5}))?;
    api.create("topics", &json!({"name": "web.clicks", "partitions": 2, "settings": {"retention.ms": "-1", "max.message.bytes": "5000"}}))?;
    let mut nats = Nats::connect(&endpoint)?;
    nats.store("orders.1", &Message::new("a"))?;
    nats.store("$KV.settings.color", &Message::new("b"))?;
    Kafka::connect(&endpoint)?.send("web.clicks", &Message::new("c"))?;

    let expected = [
        (
            "stream",
            "orders",
            json!({"max_age_seconds": 3600.0, "stats": {"messages": 1, "last_sequence": "1"}}),
        ),
        (
            "bucket",
            "settings",
            json!({"kind": "kv", "history": 5, "stats": {"subjects": 1}}),
        ),
        (
            "topic",
            "web.clicks",
            json!({"messages": 1, "settings": {"max.message.bytes": "5000"}, "partition_list": [{"end_offset": "1"}, {"end_offset": "0"}]}),
        ),
    ];
    assert_eq!(
        api.refusal_status("DELETE", "stream?name=web%3Dclicks", &Value::Null)?,
        409
    );
    for (kind, name, shown) in expected {
        api.await_names(&format!("{kind}s?sort=bytes"), &[name])?;
        api.await_matching(&format!("{kind}?name={name}"), &shown)?;
        assert_eq!(
            api.call("POST", &format!("{kind}/purge?name={name}"))?["messages"],
            1
        );
        api.call("DELETE", &format!("{kind}?name={name}"))?;
        api.await_names(&format!("{kind}s"), &[])?;
    }
    api.create("buckets", &json!({"name": "files", "kind": "object"}))?;
    api.await_matching("bucket?name=files&kind=object", &json!({"stream": "OBJ_files"}))
        .map(drop)
}

#[test]
fn large_numbers_are_strings_and_bindings_are_deleted_by_id() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let large = (1_u64 << 53) + 1;
    let mut nats = Nats::connect(&endpoint(&server, "app")?)?;
    nats.create_stream("late", json!({"first_seq": large}))?;
    nats.store("late.1", &Message::new("a"))?;
    api.await_matching(
        "stream?name=late",
        &json!({"stats": {"last_sequence": large.to_string()}}),
    )?;

    api.create("exchanges", &json!({"name": "in/out", "type": "headers"}))?;
    api.create("queues", &json!({"name": "jobs"}))?;
    api.create(
        "bindings",
        &json!({"source": "in/out", "destination": "jobs", "arguments": {"id": large, "small": 7}}),
    )?;
    api.create("bindings", &json!({"source": "amq.topic", "destination": "in/out", "destination_type": "exchange", "routing_key": "a.#"}))?;
    api.await_names("exchanges?search=/OUT", &["in/out"])?;
    let page = api.await_matching(
        "bindings?destination=jobs",
        &json!({"items": [{"arguments": {"id": large.to_string(), "small": 7}}]}),
    )?;
    api.call(
        "DELETE",
        &format!("binding?id={}", first_item_field(&page, "id")?),
    )?;
    api.await_matching("bindings", &json!({"items": [{"routing_key": "a.#"}]}))?;
    api.call("DELETE", "exchange?name=in/out")?;
    api.await_matching("bindings", &json!({"total": 0})).map(drop)
}

#[test]
fn bad_requests_get_a_status_and_a_message() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    api.create("queues", &json!({"name": "jobs"}))?;
    for (path, status) in [
        ("queues?sort=color", 400),
        ("queues?limit=1001", 400),
        ("queues?offset=-1", 400),
        ("queue", 400),
        ("connections?protocol=ftp", 400),
        ("topic?name=no", 404),
        ("connection?id=x", 404),
        ("mqtt/session?name=no", 404),
        ("group?name=no", 404),
    ] {
        assert_eq!(api.refusal_status("GET", path, &Value::Null)?, status, "{path}");
    }
    for (path, body, status) in [
        ("queues", json!({"name": ""}), 400),
        ("queues", json!({"name": "q", "durabel": false}), 422),
        ("queues", json!({"name": "jobs", "durable": false}), 409),
        ("streams", json!({"name": "a.b"}), 400),
        ("streams", json!({"name": "$QUEUE_q"}), 400),
        ("streams", json!({"name": "s", "storage": "tape"}), 400),
        ("buckets", json!({"name": "b", "history": 65}), 400),
        ("topics", json!({"name": "t", "partitions": 0}), 400),
        ("exchanges", json!({"name": "x", "type": "odd"}), 400),
        (
            "exchanges",
            json!({"name": "x", "type": "direct", "arguments": {"k".repeat(256): 1}}),
            400,
        ),
        (
            "bindings",
            json!({"source": "amq.topic", "destination": "no"}),
            404,
        ),
    ] {
        assert_eq!(api.refusal_status("POST", path, &body)?, status, "{path} {body}");
    }
    Ok(())
}

#[test]
fn the_openapi_document_is_consistent() -> Result<()> {
    let server = kafka::start("")?;
    let document = Api::new(&server)?.get("openapi.json")?;
    let text = document.to_string();
    let values = |field: &'static str| {
        text.split(field)
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
    };
    for reference in values("\"$ref\":\"#") {
        document.pointer(reference).context(reference.to_owned())?;
    }
    let mut operations = HashSet::new();
    for id in values("\"operationId\":\"") {
        assert!(operations.insert(id), "{id} is used twice");
    }
    assert!(operations.contains("purge_queue"));
    let parameters = document["paths"]["/api/v1/connections"]["get"]["parameters"]
        .as_array()
        .context("no parameters")?;
    assert!(
        parameters.iter().all(|parameter| parameter["required"] != true),
        "{parameters:?}"
    );
    Ok(())
}
