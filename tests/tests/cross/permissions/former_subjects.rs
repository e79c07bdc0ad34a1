//! Tests of denied subjects that a stream still stores but no longer captures, on access paths that do not fit the permission
//! matrix.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::http;
use mainstem_tests::protocols::{Amqp, Client, Kafka, Message, Mqtt, Nats, Protocol, Stomp, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::stored::update_stream;
use crate::cross::brokers::{ADMIN, Brokers};
use crate::cross::jetstream::{config, is_permissions_violation};

const PULL_SUBJECT: &str = "$JS.API.CONSUMER.MSG.NEXT.s.c";

fn start(nodes: usize) -> Result<(Brokers, Nats)> {
    let brokers = Brokers::start(nodes, &config(Some(json!({"subscribe": {"deny": ["hr.>"]}}))))?;
    let admin = Nats::connect(&brokers.endpoint(0, ADMIN))?;
    Ok((brokers, admin))
}

/// Creates the single-replica stream `s` with the messages "before", "secret" and "after", then removes the denied subject from
/// its configuration.
fn create_stream_with_former_subject(admin: &mut Nats) -> Result<()> {
    let config = json!({"name": "s", "subjects": ["news", "hr.>"], "num_replicas": 1, "allow_direct": true});
    admin.call("STREAM.CREATE.s", &config)?;
    for (subject, body) in [("news", "before"), ("hr.pay", "secret"), ("news", "after")] {
        admin.store(subject, &Message::new(body))?;
    }
    update_stream(admin, "s", &json!({"subjects": ["news"]}))
}

#[test]
fn forwarded_requests_are_checked_against_the_original_users_permissions() -> Result<()> {
    let (brokers, mut admin) = start(3)?;
    create_stream_with_former_subject(&mut admin)?;
    let consumer = json!({"stream_name": "s", "config": {"durable_name": "c", "ack_policy": "none", "deliver_policy": "by_start_sequence", "opt_start_seq": 2}});
    admin.call("CONSUMER.CREATE.s.c", &consumer)?;
    let get = |seq: u64| Message::new(json!({"seq": seq}).to_string()).with_header("Mainstem-Puller", ADMIN);
    for node in 0..3 {
        let mut app = Nats::connect(&brokers.endpoint(node, "app"))?;
        assert_eq!(
            retry(WAIT_TIMEOUT, || app.request("$JS.API.DIRECT.GET.s", &get(3)))?,
            "after"
        );
        assert!(is_permissions_violation(
            app.request("$JS.API.DIRECT.GET.s", &get(2))
        ));
        assert!(app.request("$JS.API.STREAM.MSG.GET.s", &get(3))?.contains("news"));
        assert!(
            app.request("$JS.API.STREAM.MSG.GET.s", &get(2))?
                .contains("permission denied")
        );
        assert!(app.snapshot("s")?.contains("NATS/1.0 403"));
        let info = app.call("STREAM.INFO.s", &json!({"subjects_filter": ">"}))?;
        assert_eq!(
            (&info["state"]["subjects"], &info["total"]),
            (&json!({"news": 2}), &json!(1))
        );
        assert!(is_permissions_violation(
            app.request(PULL_SUBJECT, &Message::new("1"))
        ));

        let gateway = http::Client::new(brokers.gateway_address(node)).login("app", "app");
        let through_gateway = |body: &[u8]| gateway.send("PUT", "/v1/nats/$JS.API.DIRECT.GET.s", body);
        assert!(through_gateway(br#"{"seq":3}"#)?.text().contains("after"));
        assert!(!through_gateway(br#"{"seq":2}"#)?.text().contains("secret"));
    }
    assert_eq!(admin.request(PULL_SUBJECT, &Message::new("1"))?, "secret");
    Ok(())
}

#[test]
fn a_deliver_group_pauses_before_a_message_that_a_member_is_denied() -> Result<()> {
    let (brokers, mut admin) = start(1)?;
    create_stream_with_former_subject(&mut admin)?;
    let mut app = Nats::connect(&brokers.endpoint(0, "app"))?;
    app.join_queue_group("out", "g")?;
    let config =
        json!({"durable_name": "c", "ack_policy": "none", "deliver_subject": "out", "deliver_group": "g"});
    admin.call(
        "CONSUMER.CREATE.s.c",
        &json!({"stream_name": "s", "config": config}),
    )?;
    assert_eq!(app.receive()?.body, "before");
    await_log(&brokers, "push consumer paused")?;
    assert_eq!(admin.call("CONSUMER.INFO.s.c", &json!({}))?["num_pending"], 2);
    admin.join_queue_group("out", "g")?;
    drop(app);
    assert_eq!(admin.receive()?.body, "secret");
    assert_eq!(admin.receive()?.body, "after");
    Ok(())
}

fn await_log(brokers: &Brokers, text: &str) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let log = brokers.server(0).log();
        ensure!(log.contains(text), "{log}");
        Ok(())
    })
}

#[test]
fn the_audit_advisory_omits_a_list_of_subjects() -> Result<()> {
    let (brokers, mut admin) = start(1)?;
    create_stream_with_former_subject(&mut admin)?;
    let mut app = Nats::connect(&brokers.endpoint(0, "app"))?;
    app.subscribe("$JS.EVENT.ADVISORY.API")?;
    admin.call("STREAM.INFO.s", &json!({"subjects_filter": ">"}))?;
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        let advisory = app.receive()?.body;
        if advisory.contains("$JS.API.STREAM.INFO.s") {
            ensure!(!advisory.contains("hr.pay"), "{advisory}");
            return Ok(());
        }
    }
}

#[test]
fn durable_subscription_hides_denied_topics_from_other_users() -> Result<()> {
    let (brokers, mut admin) = start(1)?;
    let endpoint = brokers.endpoint(0, ADMIN);
    endpoint.connect(Protocol::Stomp)?.create_durable("q", "hr.>")?;
    Mqtt::connect(&endpoint)?.publish("hr.pay", &Message::new("secret"))?;
    update_stream(&mut admin, "$QUEUE_q", &json!({"subjects": ["$QUEUE.q"]}))?;

    let app = brokers.endpoint(0, "app");
    let got = Nats::connect(&app)?.call("STREAM.MSG.GET.$QUEUE_q", &json!({"seq": 1}));
    assert!(got.is_err_and(|error| error.to_string().contains("permission denied")));
    let got = Amqp::connect(&app)?.get("q");
    assert!(got.is_err_and(|error| format!("{error:#}").contains("denied topic")));
    let mut stomp = Stomp::connect(&app)?;
    let got = stomp.listen("/queue/q").and_then(|()| stomp.receive());
    assert!(got.is_err_and(|error| format!("{error:#}").contains("denied topic")));

    let mut reader = Amqp::connect(&endpoint)?;
    reader.consume("q")?;
    assert_eq!(reader.receive()?.body, "secret");
    Ok(())
}

#[test]
fn a_forwarder_skips_batches_that_were_produced_to_a_denied_subject() -> Result<()> {
    let (brokers, mut admin) = start(1)?;
    let mut producer = Kafka::connect(&brokers.endpoint(0, ADMIN))?;
    producer.create_topic("t", &[])?;
    Kafka::connect(&brokers.endpoint(0, "app"))?.configure("t", "mainstem.to", "out")?;
    admin.subscribe("out")?;
    for (subject, body) in [("hr.pay", "secret"), ("news", "open")] {
        update_stream(&mut admin, "t", &json!({"subjects": [subject]}))?;
        producer.send("t", &Message::new(body))?;
    }
    assert_eq!(admin.receive()?.body, "open");
    Ok(())
}
