//! Reading stored messages.

use anyhow::Result;
use mainstem_tests::http::Client;
use mainstem_tests::protocols::{Amqp, Client as _, Nats};
use serde_json::{Value, json};

use super::{User, join_field, start, text};

#[test]
fn streams_page_both_ways_and_seek() -> Result<()> {
    let (_server, admin) = start()?;
    let first = (1_u64 << 53) + 1;
    admin.create_stream("a", json!({"first_seq": first}))?;
    assert_eq!(admin.browse("kind=stream&name=a")?, "");
    for number in 0..7 {
        let stored = admin.send("subject", &format!("a.{}", number % 3), &number.to_string())?;
        assert_eq!(stored["position"], (first + number).to_string());
    }
    Nats::connect(&admin.endpoint)?.call("STREAM.MSG.DELETE.a", &json!({"seq": first + 5}))?;
    let page = |query: &str| admin.get(&format!("messages?kind=stream&name=a&limit=3&{query}"));
    let newest = page("")?;
    let oldest = page(&format!("before={}", text(&newest["previous"])))?;
    assert_eq!(
        [&oldest, &newest].map(|page| join_field(page, "/value/text")),
        ["0 1 2", "3 4 6"]
    );
    assert_eq!(
        json!([oldest["previous"], oldest["more"], newest["more"]]),
        json!([null, true, false])
    );
    assert_eq!(page(&format!("after={}", text(&oldest["next"])))?, newest);
    assert_eq!(page(&format!("position={}", first + 3))?, newest);
    assert_eq!(
        page(&format!("time={}", text(&newest["items"][0]["time"])))?,
        newest
    );
    assert_eq!(join_field(&page("filter=a.1")?, "/value/text"), "1 4");
    for bad in [
        "limit=0",
        "time=today",
        "after=x",
        "filter=a..b",
        "partition=0",
        "position=1&after=c",
    ] {
        assert_eq!(
            admin.fetch(&format!("messages?kind=stream&name=a&{bad}"))?.status,
            400,
            "{bad}"
        );
    }
    admin.create_stream("b", json!({}))?;
    assert_eq!(
        admin
            .fetch(&format!(
                "messages?kind=stream&name=b&after={}",
                text(&newest["next"])
            ))?
            .status,
        409
    );
    assert_eq!(admin.fetch("messages?kind=stream&name=c")?.status, 404);
    Ok(())
}

#[test]
fn topics_merge_partitions_and_export() -> Result<()> {
    let (_server, admin) = start()?;
    admin.create_topic("t", 3, json!({}))?;
    for number in 0..6 {
        admin
            .publish(
                "topic",
                "t",
                &number.to_string(),
                json!({"partition": number / 2, "key": "k"}),
            )?
            .ok()?;
    }
    let newest = admin.get("messages?kind=topic&name=t&limit=3")?;
    assert_eq!(
        [
            join_field(&newest, "/partition"),
            join_field(&newest, "/position")
        ],
        ["1 2 2", "1 0 1"]
    );
    assert_eq!(
        admin.browse(&format!("kind=topic&name=t&before={}", text(&newest["previous"])))?,
        "0 1 2"
    );
    assert_eq!(
        admin.browse("kind=topic&name=t&partition=1&time=2001-01-01T00:00:00Z")?,
        "2 3"
    );
    assert_eq!(admin.browse("kind=topic&name=t&time=2201-01-01T00:00:00Z")?, "");

    let tail = format!(
        "/api/v1/messages?kind=topic&name=t&wait_ms=5000&after={}",
        text(&newest["next"])
    );
    let mut waiting = admin.http.open("GET", &tail, b"")?;
    admin
        .post(
            "messages",
            json!({"kind": "topic", "name": "t", "partition": 0, "key": "gone", "payload": null}),
        )?
        .ok()?;
    let mut page = waiting.read_response()?.ok()?;
    // On a slow machine the long poll can time out before the publish, so repeat it.
    if page["items"] == json!([]) {
        page = admin.http.get(&tail)?.ok()?;
    }
    assert_eq!(
        [join_field(&page, "/key/text"), join_field(&page, "/value")],
        ["gone", "null"]
    );

    let export = admin
        .fetch("messages/export?kind=topic&name=t&max_bytes=0")?
        .text();
    let lines: Vec<Value> = export
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    assert_eq!(
        join_field(&json!({"items": lines}), "/value/text"),
        "0 1 null 2 3 4 5"
    );
    Ok(())
}

#[test]
fn queues_and_buckets_show_metadata_and_are_not_consumed() -> Result<()> {
    let (_server, admin) = start()?;
    let mut amqp = Amqp::connect(&admin.endpoint)?;
    amqp.declare_queue("<b>/..", &[])?;
    amqp.bind_queue("<b>/..", "amq.direct", "k")?;
    let fields = json!({"key": "k", "content_type": "text/plain", "reply_to": "r", "priority": 3, "headers": [{"name": "h", "value": "v"}]});
    admin.publish("exchange", "amq.direct", "aéb", fields)?.ok()?;
    admin
        .publish("queue", "<b>/..", "/wA=", json!({"encoding": "base64"}))?
        .ok()?;
    let page = admin.get("messages?kind=queue&name=%3Cb%3E%2F..&max_bytes=2")?;
    let fields = [
        "/address",
        "/headers/0/value/text",
        "/value/text",
        "/value/base64",
        "/value/size",
        "/value/truncated",
    ];
    assert_eq!(
        fields.map(|field| join_field(&page, field)),
        ["k <b>/..", "v null", "a null", "null /wA=", "4 2", "true false"]
    );
    let properties = json!({"exchange": "amq.direct", "content_type": "text/plain", "reply_to": "r", "priority": "3", "persistent": "true"});
    assert_eq!(page["items"][0]["properties"], properties);
    amqp.resume("<b>/..", "")?;
    let delivery = amqp.receive()?;
    assert_eq!((&*delivery.body, delivery.redelivered), ("aéb", false));

    admin.create_stream("KV_b", json!({"subjects": ["$KV.b.>"]}))?;
    admin.send("subject", "$KV.b.x.y", "1")?;
    admin.send("subject", "$KV.b.z", "2")?;
    admin
        .publish(
            "subject",
            "$KV.b.x.y",
            "",
            json!({"headers": [{"name": "KV-Operation", "value": "DEL"}]}),
        )?
        .ok()?;
    let page = admin.get("messages?kind=bucket&name=b&filter=x.*")?;
    assert_eq!(
        [
            join_field(&page, "/address"),
            join_field(&page, "/properties/operation")
        ],
        ["x.y x.y", "PUT DEL"]
    );
    Ok(())
}

#[test]
fn schemas_decode_without_rounding() -> Result<()> {
    let (server, admin) = start()?;
    assert_eq!(admin.get("schemas")?["total"], 0);
    admin.create_topic("t", 1, json!({}))?;
    let registry = Client::for_api(&server, "registry")?.login("admin", "admin");
    let cases = [
        (
            "AVRO",
            "t-value",
            r#"{"type":"record","name":"R","fields":[{"name":"n","type":"long"}]}"#,
            r#"{"n":9007199254740993}"#,
        ),
        (
            "PROTOBUF",
            "secret-value",
            "syntax = \"proto3\"; message M { uint64 n = 1; }",
            r#"{"n":"18446744073709551615"}"#,
        ),
        (
            "JSON",
            "j",
            r#"{"type":"object"}"#,
            r#"{"n":0.12345678901234567890123}"#,
        ),
    ];
    for (format, subject, schema, payload) in cases {
        let registered = registry
            .json(
                "POST",
                &format!("/subjects/{subject}/versions"),
                &json!({"schemaType": format, "schema": schema}),
            )?
            .ok()?;
        assert_eq!(
            admin
                .publish("topic", "t", "[]", json!({"schema_id": registered["id"]}))?
                .status,
            400
        );
        admin
            .publish("topic", "t", payload, json!({"schema_id": registered["id"]}))?
            .ok()?;
        assert_eq!(admin.browse("kind=topic&name=t&limit=1")?, payload);
    }
    // An unknown schema, and data that does not fit schema 1.
    for payload in ["AAAAAGMB", "AAAAAAH/"] {
        admin
            .publish("topic", "t", payload, json!({"encoding": "base64"}))?
            .ok()?;
    }
    admin.send("topic", "t", "[1]")?;
    let page = admin.get("messages?kind=topic&name=t")?;
    assert_eq!(
        join_field(&page, "/value/format"),
        "avro protobuf json binary binary json"
    );
    assert!(page["items"][3]["value"]["error"].is_string() && page["items"][4]["value"]["error"].is_string());

    assert_eq!(
        join_field(&admin.get("schemas?search=value&offset=1")?, "/subject"),
        "t-value"
    );
    assert_eq!(
        admin.get("schemas/version?subject=j&version=1")?["schema"],
        cases[2].2
    );
    let limited = User::new(&server, "limited")?;
    assert_eq!(join_field(&limited.get("schemas")?, "/subject"), "j t-value");
    assert_eq!(limited.fetch("schemas/version?subject=secret-value")?.status, 403);
    Ok(())
}

#[test]
fn avro_values_are_readable_and_can_be_published_again() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_topic("t", 1, json!({}))?;
    let schema = json!({"type": "record", "name": "R", "fields": [
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}},
        {"name": "due", "type": {"type": "int", "logicalType": "date"}},
    ]});
    let registry = Client::for_api(&server, "registry")?.login("admin", "admin");
    let registered = registry
        .json(
            "POST",
            "/subjects/t-value/versions",
            &json!({"schema": schema.to_string()}),
        )?
        .ok()?;
    let publish = |payload| admin.publish("topic", "t", payload, json!({"schema_id": registered["id"]}));
    let standard = r#"{"due":1,"total":"09"}"#;
    let readable = r#"{"total":123.45,"due":"1970-01-02"}"#;
    publish(standard)?.ok()?;
    publish(readable)?.ok()?;
    assert_eq!(publish(r#"{"total":123.456,"due":1}"#)?.status, 400);

    assert_eq!(admin.browse("kind=topic&name=t")?, [readable; 2].join(" "));
    assert_eq!(
        admin.browse("kind=topic&name=t&readable=false")?,
        [standard; 2].join(" ")
    );
    let exported = admin.get("messages/export?kind=topic&name=t&limit=1")?;
    assert_eq!(exported["value"]["text"], standard);
    Ok(())
}

#[test]
fn retained_values_form_a_tree() -> Result<()> {
    let (_server, admin) = start()?;
    assert_eq!(admin.get("retained")?["items"], json!([]));
    let empty = admin.get("messages?kind=retained")?;
    for (topic, payload) in [
        ("a/1.5 V", "1"),
        ("a/b/c", "2"),
        ("a", "3"),
        ("/x", "4"),
        ("z", "5"),
        ("z", ""),
    ] {
        admin
            .publish(
                "mqtt",
                topic,
                payload,
                json!({"retain": true, "content_type": "text/plain"}),
            )?
            .ok()?;
    }
    let levels = |query: &str| {
        let page = admin.get(&format!("retained?{query}"))?;
        anyhow::Ok([
            join_field(&page, "/topic"),
            join_field(&page, "/descendants"),
            join_field(&page, "/message/value/text"),
            text(&page["next"]),
        ])
    };
    assert_eq!(levels("")?, [" a", "1 2", "null 3", "null"]);
    assert_eq!(levels("parent=")?, ["/x", "0", "4", "null"]);
    assert_eq!(levels("parent=a&limit=1")?, ["a/1.5 V", "0", "1", "1.5 V"]);
    assert_eq!(levels("parent=a&after=1.5%20V")?, ["a/b", "1", "null", "null"]);
    assert_eq!(
        admin.browse(&format!(
            "kind=retained&filter=a/%23&after={}",
            text(&empty["next"])
        ))?,
        "1 2 3"
    );
    Ok(())
}

#[test]
fn no_role_reads_a_denied_subject() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    admin.create_topic("secret", 1, json!({}))?;
    admin.create_topic("copy", 1, json!({"mainstem.from": "a.>"}))?;
    admin.send("topic", "secret", "x")?;
    admin
        .declare_dead_lettering_queue("secret")?
        .bind_queue("dead", "amq.topic", "a.>")?;
    for name in ["open", "secret"] {
        admin
            .publish("mqtt", &format!("a/{name}"), name, json!({"retain": true}))?
            .ok()?;
    }
    for name in ["limited", "viewer"] {
        let user = User::new(&server, name)?;
        for source in ["kind=stream&name=a", "kind=stream&name=copy", "kind=retained"] {
            assert_eq!(
                [admin.browse(source)?, user.browse(source)?],
                ["open secret", "open"]
            );
            assert_eq!(user.get(&format!("messages?{source}"))?["restricted"], true);
            assert_eq!(
                user.fetch(&format!("messages/export?{source}"))?
                    .text()
                    .lines()
                    .count(),
                1
            );
        }
        assert_eq!(user.browse("kind=stream&name=secret")?, "");
        assert_eq!(join_field(&user.get("retained")?, "/descendants"), "1");
        for source in [
            "topic&name=secret",
            "topic&name=copy",
            "topic&name=a",
            "queue&name=secret",
            "stream&name=$QUEUE_secret",
            "stream&name=$MQTT_rmsgs",
        ] {
            assert_eq!(
                user.fetch(&format!("messages?kind={source}"))?.status,
                403,
                "{name}: {source}"
            );
        }
    }
    admin.create_stream("mirror", json!({"subjects": [], "mirror": {"name": "a"}}))?;
    admin.await_messages("kind=topic&name=mirror", "open secret")?;
    let limited = User::new(&server, "limited")?;
    for source in ["kind=queue&name=dead", "kind=topic&name=mirror"] {
        assert_eq!(limited.browse(source)?, "open");
        assert_eq!(
            limited
                .fetch(&format!("messages/export?{source}"))?
                .text()
                .lines()
                .count(),
            1
        );
    }
    Ok(())
}
