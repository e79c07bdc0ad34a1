//! Tests the admin API's message search, and its warnings about unknown query parameters.

use anyhow::{Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::{binaries, clients, kafka};
use serde_json::{Value, json};

use super::{USERS, User, join_field, start, text};

/// Follows a search's cursors to the end. Returns the values that it found, oldest first.
fn find(user: &User, query: &str, is_backward: bool) -> Result<String> {
    let mut cursor = if is_backward { "" } else { "position=0" }.to_owned();
    let mut pages = Vec::new();
    loop {
        let page = user.get(&format!("messages?{query}&{cursor}"))?;
        pages.insert(
            if is_backward { 0 } else { pages.len() },
            join_field(&page, "/value/text"),
        );
        if page["scan"]["remaining"] == "0" {
            pages.retain(|values| !values.is_empty());
            return Ok(pages.join(" "));
        }
        cursor = if is_backward {
            format!("before={}", text(&page["previous"]))
        } else {
            format!("after={}", text(&page["next"]))
        };
    }
}

fn export(user: &User, query: &str) -> Result<String> {
    let lines = user.fetch(&format!("messages/export?{query}"))?.text();
    ensure!(lines.is_empty() || lines.ends_with('\n'), "{lines}");
    let items: Result<Vec<Value>, _> = lines.lines().map(serde_json::from_str).collect();
    Ok(join_field(&json!({"items": items?}), "/value/text"))
}

/// Checks that a forward search, a backward search and an export all find `expected`. Searches use one match per page.
fn assert_finds(user: &User, query: &str, expected: &str) -> Result<()> {
    let paged = format!("{query}&limit=1");
    let found = [
        find(user, &paged, true)?,
        find(user, &paged, false)?,
        export(user, query)?,
    ];
    assert_eq!(found, [expected; 3], "{query}");
    Ok(())
}

#[test]
fn every_source_is_searched_by_text_key_header_field_and_time() -> Result<()> {
    let (_server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    admin.create_stream("KV_b", json!({"subjects": ["$KV.b.>"]}))?;
    admin.create_topic("t", 1, json!({}))?;
    admin.post("queues", json!({"name": "q"}))?.ok()?;
    let binding = json!({"source": "amq.topic", "destination": "q", "routing_key": "q.*"});
    admin.post("bindings", binding)?.ok()?;
    let values = [
        r#"{"id":9007199254740992,"to":"Zo\u00eb"}"#,
        r#"{"id":9007199254740993,"items":[{"sku":"A-1"}]}"#,
        "ZOË (plain)",
    ];
    for (source, kind, name, key) in [
        ("stream&name=a", "subject", "a.kN", "a.k1"),
        ("bucket&name=b", "subject", "$KV.b.kN", "k1"),
        ("retained", "mqtt", "r/kN", "r/k1"),
        ("topic&name=t", "topic", "t", "q.k1"),
        ("queue&name=q", "exchange", "amq.topic", "q.k1"),
    ] {
        for (number, value) in values.iter().enumerate() {
            let mut fields = json!({"headers": [{"name": "Trace", "value": format!("h {number}")}]});
            match kind {
                "mqtt" => fields["retain"] = true.into(),
                "topic" | "exchange" => fields["key"] = format!("q.k{number}").into(),
                _ => {}
            }
            let name = name.replace('N', &number.to_string());
            admin.publish(kind, &name, value, fields)?.ok()?;
        }
        for (conditions, expected) in [
            ("search=zo%C3%AB", &[0, 2][..]),
            ("search=(PLAIN", &[2]),
            ("search=K1", &[1]),
            ("search=h+0", &[0]),
            (&format!("key={key}"), &[1]),
            ("key=k", &[]),
            ("header=trace", &[0, 1, 2]),
            ("header=trace=h+2", &[2]),
            ("field=id=9007199254740993", &[1]),
            ("field=to=Zo%C3%AB", &[0]),
            ("field=items.sku=A-1", &[1]),
            ("field=id&search=zo", &[0]),
            ("until=2001-01-01T00:00:00Z", &[]),
            (
                "since=2001-01-01T00:00:00Z&until=2201-01-01T00:00:00Z",
                &[0, 1, 2],
            ),
        ] {
            let expected = Vec::from_iter(expected.iter().map(|index: &usize| values[*index]));
            assert_finds(
                &admin,
                &format!("kind={source}&{conditions}"),
                &expected.join(" "),
            )?;
        }
    }
    let all = admin.get("messages?kind=stream&name=a")?;
    let [since, until] = [1, 2].map(|index| text(&all["items"][index]["time"]));
    assert_finds(
        &admin,
        &format!("kind=stream&name=a&since={since}&until={until}"),
        values[1],
    )?;
    assert!(all.get("scan").is_none());
    for bad in [
        "header==x",
        "until=today",
        &format!("since={until}&until={since}"),
        &format!("search={}", "x".repeat(1025)),
    ] {
        let response = admin.fetch(&format!("messages?kind=stream&name=a&{bad}"))?;
        assert_eq!(response.status, 400, "{bad}");
    }
    Ok(())
}

#[test]
fn values_are_searched_as_their_schemas_show_them() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_topic("t", 1, json!({}))?;
    let registry = Client::for_api(&server, "registry")?.login("admin", "admin");
    let avro = json!({"type": "record", "name": "R", "fields": [
        {"name": "n", "type": ["null", "long"]},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
    ]});
    let in_avro = r#"{"n":{"long":9007199254740993},"day":"2026-01-31"}"#;
    let in_protobuf = r#"{"n":"18446744073709551615"}"#;
    let protobuf = "syntax = \"proto3\"; message M { uint64 n = 1; }";
    for (format, subject, schema, payload) in [
        ("AVRO", "t-value", &*avro.to_string(), in_avro),
        ("PROTOBUF", "secret-value", protobuf, in_protobuf),
    ] {
        let body = json!({"schemaType": format, "schema": schema});
        let registered = registry.json("POST", &format!("/subjects/{subject}/versions"), &body)?;
        let fields = json!({"schema_id": registered.ok()?["id"]});
        admin.publish("topic", "t", payload, fields)?.ok()?;
    }
    for (conditions, expected) in [
        ("field=n=9007199254740993", in_avro),
        ("field=day=2026-01-31", in_avro),
        ("search=2026-01", in_avro),
        ("field=n=18446744073709551615", in_protobuf),
        ("field=n&decode=false", ""),
    ] {
        assert_finds(
            &admin,
            &format!("kind=topic&name=t&readable=true&{conditions}"),
            expected,
        )?;
    }
    let page = User::new(&server, "limited")?.get("messages?kind=topic&name=t&field=n")?;
    assert_eq!(join_field(&page, "/value/text"), in_avro);
    assert_eq!(page["scan"]["undecoded"], 1);
    Ok(())
}

/// Each searched resource has one replica, so two of the three nodes must forward the search to another node.
#[test]
fn any_node_searches_and_reveals_nothing_about_denied_messages() -> Result<()> {
    let nodes = kafka::start_cluster_with(&binaries::broker()?, USERS)?;
    let admin = User::new(&nodes[0], "admin")?;
    for (list, body) in [
        (
            "streams",
            json!({"name": "a", "subjects": ["a.>"], "replicas": 1}),
        ),
        ("topics", json!({"name": "t", "partitions": 3, "replicas": 1})),
    ] {
        retry(WAIT_TIMEOUT, || admin.post(list, body.clone())?.ok())?;
    }
    for (subject, value) in [
        ("a.open", "x1"),
        ("a.secret", "x2"),
        ("a.secret", "y3"),
        ("a.open", "x4"),
    ] {
        retry(WAIT_TIMEOUT, || admin.send("subject", subject, value))?;
    }
    // Produce several compressed batches per partition, and more data than one log read returns.
    let lines = String::from_iter((0..3000).map(|number| format!("k{number}:n{number:0>600}.\n")));
    let broker = kafka::address(&nodes[0])?.to_string();
    let mut kcat = clients::installed_command("kcat")?;
    kcat.args(["-b", &broker, "-P", "-t", "t", "-K:", "-z", "lz4"]);
    for setting in [
        "security.protocol=sasl_plaintext",
        "sasl.mechanism=PLAIN",
        "sasl.username=admin",
        "sasl.password=admin",
        "batch.num.messages=100",
    ] {
        kcat.args(["-X", setting]);
    }
    kafka::run(&mut kcat, &lines)?;
    let expected = Vec::from_iter((77..3000).step_by(100).map(|number| format!("n{number:0>600}.")));

    for node in &nodes {
        let admin = User::new(node, "admin")?;
        assert_finds(&admin, "kind=stream&name=a&search=x", "x1 x2 x4")?;
        for is_backward in [false, true] {
            let found = find(&admin, "kind=topic&name=t&search=77.&limit=16", is_backward)?;
            let mut found = Vec::from_iter(found.split(' '));
            found.sort_unstable();
            assert_eq!(found, expected);
        }
        for name in ["limited", "viewer"] {
            let user = User::new(node, name)?;
            assert_finds(&user, "kind=stream&name=a&search=x", "x1 x4")?;
            let [hidden, absent] = ["y3", "z9"]
                .map(|text| user.get(&format!("messages?kind=stream&name=a&limit=1&search={text}")));
            let absent = absent?;
            assert_eq!(hidden?, absent);
            assert_eq!(absent["scan"]["messages"], 2);
            assert_eq!(absent["restricted"], true);
        }
        let refused = User::new(node, "viewer")?.fetch("messages?kind=topic&name=t&search=n")?;
        assert_eq!(refused.status, 403);
    }
    Ok(())
}

#[test]
fn unknown_query_parameters_get_a_warning() -> Result<()> {
    let (_server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    for path in [
        "streams?serach=a",
        "retained?search=a",
        "users/admin?search=a",
        "flow?kind=subject&name=a.b&search=a",
    ] {
        let response = admin.fetch(path)?;
        let warning = response.header("mainstem-warning").unwrap_or_default();
        assert!(
            warning.starts_with("ignored the unknown query parameter \"se"),
            "{path}"
        );
        assert_eq!(response.ok()?["warnings"], json!([warning]), "{path}");
    }
    for (path, status) in [
        ("messages/export?kind=stream&name=a&%0A%C3%AB=1", 200),
        ("stream?nmae=a", 400),
    ] {
        let response = admin.fetch(path)?;
        assert_eq!(response.status, status, "{path}");
        assert!(response.header("mainstem-warning").is_some(), "{path}");
    }
    let response = admin.fetch("streams?search=a&internal=false&account=")?;
    assert_eq!(response.header("mainstem-warning"), None);
    assert!(response.ok()?.get("warnings").is_none());
    Ok(())
}
