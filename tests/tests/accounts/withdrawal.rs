//! An account that loses its streams reads no stored messages until it has them again.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Message, Mqtt, Nats, Protocol, is_timeout, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, user};

fn config(has_streams: bool) -> Value {
    let tenant = json!({"name": "shop", "password": "shop", "account": "shop"});
    json!({
        "auth": {"accounts": [{"name": "shop"}], "users": [user(ADMIN), tenant]},
        "streams": {"accounts": [{"name": "shop", "enabled": has_streams}]},
    })
}

#[test]
fn reads_are_refused_until_streams_are_enabled_again() -> Result<()> {
    let brokers = Brokers::start(1, &config(true))?;
    let shop = brokers.endpoint(0, "shop");
    let stored = Message::new("stored");
    let mut nats = Nats::connect(&shop)?;
    nats.prepare("s")?;
    nats.store("s.x", &stored)?;
    nats.create_consumer("s", "pull", json!({}))?;
    nats.create_consumer("s", "next", json!({}))?;
    nats.create_consumer("s", "push", json!({"deliver_subject": "pushed"}))?;
    Mqtt::connect(&shop)?.retaining().publish("state.x", &stored)?;
    let mut reads = || {
        [
            ("$JS.API.STREAM.MSG.GET.s", r#"{"seq": 1}"#, "s.x"),
            ("$JS.API.DIRECT.GET.s", r#"{"seq": 1}"#, "stored"),
            ("$JS.API.CONSUMER.MSG.NEXT.s.pull", "1", "stored"),
            ("$JS.ACK.s.next.1.0.0.0.0", "+NXT", "stored"),
            ("$JS.API.MQTT.RETAINED.LIST", "{}", "state/x"),
        ]
        .map(|(subject, body, expected)| {
            let response = nats.request(subject, &Message::new(body));
            response.is_ok_and(|text| text.contains(expected))
        })
    };

    brokers.reload(&config(false))?;
    assert_eq!(reads(), [false; 5]);
    let mut subscriber = Nats::connect(&shop)?;
    subscriber.subscribe("pushed")?;
    brokers
        .server(0)
        .await_log("push consumer paused: streams are disabled")?;

    brokers.reload(&config(true))?;
    assert_eq!(reads(), [true; 5]);
    assert_eq!(subscriber.receive()?.body, "stored");
    Ok(())
}

#[test]
fn open_readers_end_and_keep_their_destinations() -> Result<()> {
    let brokers = Brokers::start(1, &config(true))?;
    let shop = brokers.endpoint(0, "shop");
    let protocols = [Protocol::Mqtt, Protocol::Stomp, Protocol::Kafka];
    let mut readers = Vec::new();
    for protocol in protocols {
        shop.connect(protocol)?.create_durable(protocol.name(), "s.>")?;
        readers.push(shop.resume(protocol, protocol.name(), "s.>")?);
    }
    brokers.reload(&config(false))?;
    for (protocol, mut reader) in protocols.into_iter().zip(readers) {
        let outcome = reader.receive();
        ensure!(
            outcome.as_ref().is_err_and(|error| !is_timeout(error)),
            "{protocol}: {outcome:?}"
        );
    }
    let mut without_session = Mqtt::connect(&shop)?;
    brokers.reload(&config(true))?;
    ensure!(without_session.receive().is_err_and(|error| !is_timeout(&error)));
    shop.connect(Protocol::Mqtt)?
        .store("s.x", &Message::new("stored"))?;
    for protocol in protocols {
        let mut reader = retry(WAIT_TIMEOUT, || shop.resume(protocol, protocol.name(), "s.>"))?;
        assert_eq!(reader.receive()?.body, "stored", "{protocol}");
    }
    Ok(())
}
