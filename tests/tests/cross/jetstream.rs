//! Permissions on JetStream consumers and on responses.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Amqp, Client, Message, Nats, Property, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, user};

pub fn config(permissions: Option<Value>) -> Value {
    let mut app = user("app");
    if let Some(permissions) = permissions {
        app["permissions"] = permissions;
    }
    json!({"auth": {"users": [user(ADMIN), app]}})
}

fn connect(brokers: &Brokers, node: usize, user: &str) -> Result<Nats> {
    Nats::connect(&brokers.endpoint(node, user))
}

fn create_durable_consumer(client: &mut Nats, name: &str, mut config: Value) -> Result<Value> {
    config["durable_name"] = name.into();
    let request = json!({"stream_name": "s", "action": "create", "config": config});
    client.call(&format!("CONSUMER.CREATE.s.{name}"), &request)
}

pub fn is_permissions_violation<T>(result: Result<T>) -> bool {
    result.is_err_and(|error| format!("{error:#}").contains("Permissions Violation"))
}

#[test]
fn a_push_consumer_pauses_while_its_owner_is_denied() -> Result<()> {
    let brokers = Brokers::start(3, &config(None))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    admin.create_stream("s", json!({}))?;
    admin.subscribe("out")?;
    let names = ["a", "b", "c"];
    for (node, name) in names.into_iter().enumerate() {
        let forged = json!({"deliver_subject": "out", "metadata": {"mainstem.owner": ADMIN}});
        let info = create_durable_consumer(&mut connect(&brokers, node, "app")?, name, forged)?;
        ensure!(!info.to_string().contains("owner"), "{info}");
        create_durable_consumer(&mut admin, name, json!({"deliver_subject": "out"}))?;
    }
    brokers.reload(&config(Some(json!({"publish": {"deny": ["out"]}}))))?;
    admin.store("s.x", &Message::new("held"))?;
    retry(WAIT_TIMEOUT, || {
        let logs: String = (0..3).map(|node| brokers.server(node).log()).collect();
        ensure!(
            logs.matches("push consumer paused").count() >= names.len(),
            "{logs}"
        );
        Ok(())
    })?;
    for name in names {
        let info = admin.call(&format!("CONSUMER.INFO.s.{name}"), &json!({}))?;
        ensure!(info["num_pending"] == 1, "{info}");
    }
    brokers.reload(&config(None))?;
    for _ in names {
        assert_eq!(admin.receive()?.body, "held");
    }
    Ok(())
}

#[test]
fn a_pull_cannot_use_up_denied_messages() -> Result<()> {
    let brokers = Brokers::start(1, &config(Some(json!({"subscribe": {"deny": ["s.secret"]}}))))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    let mut app = connect(&brokers, 0, "app")?;
    let missing = create_durable_consumer(&mut app, "early", json!({}));
    assert!(missing.is_err_and(|error| error.to_string().contains("stream not found")));
    admin.create_stream("s", json!({}))?;
    admin.store("s.secret", &Message::new("secret"))?;
    admin.store("s.open", &Message::new("open"))?;
    let pull = |client: &mut Nats, name: &str| {
        client.request(&format!("$JS.API.CONSUMER.MSG.NEXT.s.{name}"), &Message::new("1"))
    };
    for (policy, max_deliver) in [("none", -1), ("all", -1), ("explicit", 1)] {
        create_durable_consumer(
            &mut admin,
            policy,
            json!({"ack_policy": policy, "max_deliver": max_deliver}),
        )?;
        assert!(is_permissions_violation(pull(&mut app, policy)), "{policy}");
        assert_eq!(pull(&mut admin, policy)?, "secret");
    }
    create_durable_consumer(&mut app, "open", json!({"filter_subject": "s.open"}))?;
    assert_eq!(pull(&mut app, "open")?, "open");
    Ok(())
}

#[test]
fn a_pending_pull_on_a_queue_obeys_a_new_allow_list() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    let mut app = connect(&brokers, 0, "app")?;
    let mut producer = Amqp::connect(&brokers.endpoint(0, ADMIN))?;
    producer.declare_queue("q", &[])?;
    let inbox = app.inbox()?;
    let pull = Message::new("2").with(Property::ReplyTo, inbox.clone());
    app.publish("$JS.API.CONSUMER.MSG.NEXT.$QUEUE_q.queue", &pull)?;
    producer.send("q", &Message::new("before"))?;
    assert_eq!(app.receive()?.body, "before");
    brokers.reload(&config(Some(json!({"subscribe": {"allow": ["_INBOX.>"]}}))))?;
    producer.send("q", &Message::new("after"))?;
    assert_eq!(
        admin.request("$JS.API.CONSUMER.MSG.NEXT.$QUEUE_q.queue", &Message::new("1"))?,
        "after"
    );
    admin.publish(&inbox, &Message::new("sentinel"))?;
    assert_eq!(app.receive()?.body, "sentinel");
    Ok(())
}

#[test]
fn kafka_state_is_delivered_only_with_full_access() -> Result<()> {
    let brokers = Brokers::start(1, &config(Some(json!({"subscribe": {"deny": ["secret"]}}))))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    let mut app = connect(&brokers, 0, "app")?;
    let inbox = app.inbox()?;
    admin.subscribe(&inbox)?;
    admin.create_stream("$KAFKA_offsets", json!({"subjects": ["group.>"]}))?;
    admin.create_consumer("$KAFKA_offsets", "c", json!({"deliver_subject": inbox}))?;
    admin.store("group.secret.0", &Message::new("offset"))?;
    assert_eq!(admin.receive()?.body, "offset");
    admin.publish(&inbox, &Message::new("sentinel"))?;
    assert_eq!(app.receive()?.body, "sentinel");
    Ok(())
}

#[test]
fn self_request_does_not_permit_replies_to_denied_or_api_subjects() -> Result<()> {
    let publish = json!({"allow": ["own"], "deny": ["secret", "_INBOX.>"]});
    let permissions = json!({"publish": publish, "allow_responses": {"max": 1}});
    let brokers = Brokers::start(1, &config(Some(permissions)))?;
    for (reply, is_permitted) in [
        ("_INBOX.a", true),
        ("replies.a", true),
        ("secret", false),
        ("_CORRELATED.YQ.secret", false),
        ("$JS.API.STREAM.DELETE.ready", false),
    ] {
        let mut app = connect(&brokers, 0, "app")?;
        app.subscribe("own")?;
        app.publish("own", &Message::new("").with(Property::ReplyTo, reply))?;
        app.receive()?;
        assert_eq!(
            is_permissions_violation(app.publish(reply, &Message::new(""))),
            !is_permitted,
            "{reply}"
        );
    }
    Ok(())
}

#[test]
fn a_pull_is_refused_through_nodes_without_a_replica() -> Result<()> {
    let brokers = Brokers::start(3, &config(Some(json!({"subscribe": {"deny": ["s.secret"]}}))))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    admin.call(
        "STREAM.CREATE.s",
        &json!({"name": "s", "subjects": ["s.>"], "num_replicas": 1}),
    )?;
    admin.store("s.secret", &Message::new("secret"))?;
    create_durable_consumer(&mut admin, "all", json!({"ack_policy": "none"}))?;
    create_durable_consumer(
        &mut admin,
        "open",
        json!({"ack_policy": "none", "filter_subject": "s.open"}),
    )?;
    let next = "$JS.API.CONSUMER.MSG.NEXT.s.all";
    let one = Message::new("1");
    for node in 0..3 {
        let mut app = connect(&brokers, node, "app")?;
        admin.store("s.open", &Message::new("open"))?;
        assert_eq!(app.request("$JS.API.CONSUMER.MSG.NEXT.s.open", &one)?, "open");
        assert!(is_permissions_violation(app.request(next, &one)));
        assert!(is_permissions_violation(
            app.request(next, &one.clone().with_header("Mainstem-Puller", ADMIN))
        ));
        assert!(is_permissions_violation(
            app.request("$JS.ACK.s.all.1.1.1.1.0", &Message::new("+NXT"))
        ));
    }
    assert_eq!(admin.request(next, &one)?, "secret");
    Ok(())
}

#[test]
fn a_puback_is_not_sent_to_a_denied_subject() -> Result<()> {
    let brokers = Brokers::start(1, &config(Some(json!({"publish": {"deny": ["reply.denied"]}}))))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    let mut app = connect(&brokers, 0, "app")?;
    admin.create_stream("s", json!({}))?;
    admin.subscribe("s.x")?;
    app.subscribe("reply.*")?;
    for reply in ["reply.denied", "reply.open"] {
        app.publish("s.x", &Message::new("").with(Property::ReplyTo, reply))?;
        assert_eq!(admin.receive()?.get(Property::ReplyTo).as_deref(), Some(reply));
    }
    assert_eq!(serde_json::from_str::<Value>(&app.receive()?.body)?["seq"], 2);
    Ok(())
}

#[test]
fn waiting_pulls_are_authorized_again_after_a_reload() -> Result<()> {
    let brokers = Brokers::start(3, &config(None))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    admin.create_stream("s", json!({}))?;
    create_durable_consumer(&mut admin, "c", json!({"ack_policy": "none"}))?;
    let next = "$JS.API.CONSUMER.MSG.NEXT.s.c";
    for denial in [
        json!({"subscribe": {"deny": ["s.secret"]}}),
        json!({"publish": {"deny": ["out"]}}),
    ] {
        brokers.reload(&config(None))?;
        let mut apps = Vec::new();
        for node in 0..3 {
            let mut app = connect(&brokers, node, "app")?;
            app.subscribe("out")?;
            app.publish(
                next,
                &Message::new("1")
                    .with(Property::ReplyTo, "out")
                    .with_header("Mainstem-User", ADMIN),
            )?;
            apps.push(app);
        }
        retry(WAIT_TIMEOUT, || {
            let info = admin.call("CONSUMER.INFO.s.c", &json!({}))?;
            ensure!(info["num_waiting"] == 3, "{info}");
            Ok(())
        })?;
        brokers.reload(&config(Some(denial)))?;
        admin.store("s.secret", &Message::new("secret"))?;
        assert_eq!(admin.request(next, &Message::new("1"))?, "secret");
    }
    Ok(())
}

#[test]
fn a_denied_member_cannot_use_up_the_messages_of_a_deliver_group() -> Result<()> {
    let brokers = Brokers::start(3, &config(Some(json!({"subscribe": {"deny": ["s.secret"]}}))))?;
    let mut admin = connect(&brokers, 0, ADMIN)?;
    admin.create_stream("s", json!({}))?;
    admin.store("s.secret", &Message::new("secret"))?;
    for (node, name) in ["a", "b", "c"].into_iter().enumerate() {
        create_durable_consumer(
            &mut admin,
            name,
            json!({"ack_policy": "none", "deliver_subject": name, "deliver_group": "g"}),
        )?;
        let mut app = connect(&brokers, node, "app")?;
        app.join_queue_group(name, "g")?;
        retry(WAIT_TIMEOUT, || {
            let logs: String = (0..3).map(|node| brokers.server(node).log()).collect();
            ensure!(logs.matches("push consumer paused").count() > node, "{logs}");
            Ok(())
        })?;
        admin.join_queue_group(name, "g")?;
        drop(app);
        assert_eq!(admin.receive()?.body, "secret");
    }
    Ok(())
}
