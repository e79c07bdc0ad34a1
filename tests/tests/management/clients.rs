//! Admin API: traffic counters, MQTT sessions, consumer lag and account isolation.

use anyhow::{Result, ensure};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Client, Kafka, Message, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint, first_item_field};

#[test]
fn per_protocol_message_counts_survive_a_disconnect() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let endpoint = endpoint(&server, "app")?;
    api.create("topics", &json!({"name": "kafka-out"}))?;
    let mut expected = json!({});
    for protocol in Protocol::ALL {
        let name = protocol.name();
        let mut client = endpoint.connect(protocol)?;
        match protocol {
            Protocol::Kafka => client.resume("kafka-out", "")?,
            _ => client.subscribe(&format!("{name}.>"))?,
        }
        for _ in 0..3 {
            client.publish(&format!("{name}.a"), &Message::new("hello"))?;
            client.receive()?;
        }
        let page = api.await_matching(
            &format!("connections?protocol={name}"),
            &json!({"items": [{"messages_in": 3, "messages_out": 3}]}),
        )?;
        assert!(
            ["bytes_in", "bytes_out"]
                .iter()
                .all(|field| page["items"][0][field].as_u64() >= Some(15)),
            "{page}"
        );
        expected[name] = json!({"connections": 0, "messages_in": 3, "messages_out": 3});
    }
    api.await_matching(
        "overview",
        &json!({"nodes": [{"stats": {"protocols": expected}}], "replication": {"unavailable": 0}}),
    )
    .map(drop)
}

#[test]
fn mqtt_sessions_are_listed_with_their_backlog_and_deleted() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let endpoint = endpoint(&server, "app")?;
    for name in ["a.b/c *", &"long".repeat(100)] {
        endpoint.connect(Protocol::Mqtt)?.create_durable(name, "news.>")?;
    }
    let _long = Mqtt::session(&endpoint, &"wide".repeat(100))?;
    let mut online = Mqtt::session(&endpoint, "online")?;
    api.await_matching("mqtt/sessions?connected=false", &json!({"total": 2}))?;
    online.publish("news.today", &Message::new("a"))?;
    api.await_names("mqtt/sessions?connected=true&search=LINE", &["online"])?;
    let page = api.await_names("mqtt/sessions?sort=-name&offset=1&limit=1", &["a.b/c *"])?;
    let shown =
        json!({"connected": false, "backlog": 1, "subscription_list": [{"filter": "news/#", "qos": 1}]});
    api.await_matching(
        &format!("mqtt/session?name={}", first_item_field(&page, "name")?),
        &shown,
    )?;
    for total in (1..=4).rev() {
        let page = api.await_matching("mqtt/sessions", &json!({"total": total}))?;
        api.call(
            "DELETE",
            &format!("mqtt/session?name={}", first_item_field(&page, "name")?),
        )?;
    }
    api.await_matching("mqtt/sessions", &json!({"total": 0}))?;
    assert!(online.publish("news.today", &Message::new("b")).is_err());
    Ok(())
}

#[test]
fn consumers_and_groups_are_sorted_by_lag_on_every_node() -> Result<()> {
    kafka::on_standalone_and_cluster(|nodes| {
        let api = Api::new(&nodes[0])?;
        let endpoint = endpoint(&nodes[0], "app")?;
        retry(WAIT_TIMEOUT, || {
            api.create(
                "streams",
                &json!({"name": "orders", "subjects": ["orders.>"], "replicas": nodes.len()}),
            )
        })?;
        let mut nats = Nats::connect(&endpoint)?;
        let mut producer = Kafka::connect(&endpoint)?;
        producer.create_topic("clicks", &[])?;
        for (id, subject) in [("1", "orders.a"), ("2", "orders.b"), ("3", "orders.b")] {
            let order = Message::new("order").with_header("Nats-Msg-Id", id);
            retry(WAIT_TIMEOUT, || nats.store(subject, &order))?;
            producer.send("clicks", &Message::new("click"))?;
        }
        for (name, position) in [("a", 2), ("b", 1)] {
            retry(WAIT_TIMEOUT, || {
                nats.create_consumer(
                    "orders",
                    name,
                    json!({"filter_subject": format!("orders.{name}")}),
                )
            })?;
            retry(WAIT_TIMEOUT, || {
                api.create(
                    "offsets/reset",
                    &json!({"group": name, "topic": "clicks", "to": "position", "position": position}),
                )
            })?;
        }
        for node in nodes {
            let api = Api::new(node)?;
            for list in ["consumers", "groups"] {
                api.await_matching(
                    &format!("{list}?sort=-lag"),
                    &json!({"items": [{"name": "b", "lag": 2}, {"name": "a", "lag": 1}]}),
                )?;
                api.await_matching(
                    &format!("{list}?offset=1"),
                    &json!({"total": 2, "items": [{"name": "b", "lag": 2}]}),
                )?;
            }
            api.await_matching(
                "group?name=a",
                &json!({"partitions": [{"topic": "clicks", "offset": "2", "end_offset": "3"}]}),
            )?;
            api.await_matching("consumer?stream=orders&name=a", &json!({"filters": ["orders.a"]}))?;
        }
        for (path, list) in [
            ("consumer?stream=orders&name=a", "consumers"),
            ("group?name=a", "groups"),
        ] {
            retry(WAIT_TIMEOUT, || {
                let response = api.0.send("DELETE", &format!("/api/v1/{path}"), b"")?;
                ensure!(matches!(response.status, 204 | 404), "{}", response.text());
                Ok(())
            })?;
            api.await_names(list, &["b"])?;
        }
        Ok(())
    })
}

#[test]
fn accounts_and_permissions_restrict_an_administrator() -> Result<()> {
    let user = |name, account| json!({"name": name, "password": name, "account": account, "admin_role": "administrator"});
    let mut limited = user("limited", "A");
    limited["permissions"] = json!({"publish": {"allow": ["own.>"]}, "subscribe": {"allow": ["own.>"]}});
    let users = [user("ann", "A"), user("bob", "B"), user("sys", "$SYS"), limited];
    let server = kafka::start(
        &json!({"auth": {"accounts": [{"name": "A"}, {"name": "B"}], "users": users}}).to_string(),
    )?;
    let api = Api::new(&server)?;
    let [ann, bob, sys, limited] = ["ann", "bob", "sys", "limited"].map(|user| api.login(user));
    let _client = Mqtt::session(&endpoint(&server, "ann")?, "device")?;
    let page = sys.await_matching(
        "connections",
        &json!({"items": [{"account": "A", "user": "ann", "name": "device"}]}),
    )?;
    let mut paths = vec![
        format!("connection?id={}", first_item_field(&page, "id")?),
        "mqtt/session?name=device".to_owned(),
    ];
    for kind in ["stream", "bucket", "topic", "queue"] {
        ann.create(&format!("{kind}s"), &json!({"name": kind}))?;
        bob.await_names(&format!("{kind}s"), &[])?;
        sys.await_names(&format!("{kind}s?account=A"), &[kind])?;
        assert_eq!(
            limited.refusal_status("POST", &format!("{kind}s"), &json!({"name": "new"}))?,
            403,
            "{kind}"
        );
        assert_eq!(
            limited.refusal_status("POST", &format!("{kind}/purge?name={kind}"), &Value::Null)?,
            403,
            "{kind}"
        );
        paths.push(format!("{kind}?name={kind}"));
    }
    for path in paths {
        assert_eq!(bob.refusal_status("DELETE", &path, &Value::Null)?, 404, "{path}");
        assert_eq!(
            limited.refusal_status("DELETE", &path, &Value::Null)?,
            403,
            "{path}"
        );
        ann.get(&path)?;
    }
    limited.await_names("topics", &[])?;
    bob.await_matching("overview", &json!({"totals": {"connections": 0, "queues": 0}}))
        .map(drop)
}
