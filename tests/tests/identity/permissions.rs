//! Tests the permissions of OIDC token users, in the cases that `cross::permissions` does not cover.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Message, Mqtt, Nats, Protocol};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, ISSUER, administrator, issuer_config, user};

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a configuration in which the only `home` subject that a non-administrator may use is `home.<user name>`.
fn config(issuer: &Issuer) -> Value {
    let rules = json!({"allow": ["home.%u", "shared"]});
    let permissions = json!({"publish": rules, "subscribe": rules});
    let mut ann = user("ann");
    ann["permissions"] = permissions.clone();
    json!({"auth": {
        "users": [administrator(), ann],
        "roles": [{"name": "resident", "permissions": permissions}],
        "issuers": [issuer_config(issuer)],
    }})
}

fn with_token(brokers: &Brokers, issuer: &Issuer, name: &str, lifetime: Duration) -> Endpoint {
    Endpoint {
        password: issuer.token(name, &["resident"], lifetime),
        ..brokers.endpoint(0, name)
    }
}

fn error_of<T>(result: Result<T>) -> String {
    result.err().map(|error| format!("{error:#}")).unwrap_or_default()
}

#[test]
fn a_token_gets_nothing_of_the_configured_user_with_its_name() -> Result<()> {
    let issuer = Issuer::start()?;
    let brokers = Brokers::start(1, &config(&issuer))?;
    let configured = brokers.endpoint(0, "ann");
    let token = with_token(&brokers, &issuer, "ann", HOUR);
    let message = Message::new("x");

    let qualified = format!("home.{ISSUER}:ann");
    for (endpoint, own, other) in [
        (&configured, "home.ann", &*qualified),
        (&token, &qualified, "home.ann"),
    ] {
        let mut nats = Nats::connect(endpoint)?;
        nats.subscribe(own)?;
        Mqtt::connect(endpoint)?.publish(own, &message)?;
        assert_eq!(nats.receive()?.subject, own);
        assert!(error_of(nats.publish(other, &message)).contains("Permissions Violation"));
        assert!(error_of(Mqtt::connect(endpoint)?.subscribe(other)).contains("SUBACK 0x80"));
    }

    for (name, owner, other) in [("first", &configured, &token), ("second", &token, &configured)] {
        let mut session = Mqtt::session(owner, name)?;
        session.subscribe("shared")?;
        assert_ne!(error_of(Mqtt::session(other, name)), "", "took over {name}");
        session.disconnect()?;
        Mqtt::connect(other)?.publish("shared", &message)?;
        assert_ne!(error_of(Mqtt::session(other, name)), "", "resumed {name}");
        assert_eq!(owner.resume(Protocol::Mqtt, name, "")?.receive()?.body, "x");

        let group = format!("/consumers/{name}");
        let subscription = format!("{group}/instances/i/subscription");
        brokers
            .http("rest", owner)?
            .json("POST", &group, &json!({"name": "i"}))?
            .ok()?;
        assert_eq!(brokers.http("rest", owner)?.get(&subscription)?.status, 200);
        assert_eq!(brokers.http("rest", other)?.get(&subscription)?.status / 100, 4);
    }

    let admin = with_token(&brokers, &issuer, ADMIN, HOUR);
    assert_eq!(
        brokers.http("console", &admin)?.get("/api/v1/overview")?.status,
        403
    );
    assert!(error_of(Nats::connect(&admin)?.publish("home.ann", &message)).contains("Permissions Violation"));
    Ok(())
}

#[test]
fn a_will_is_published_when_the_token_expires() -> Result<()> {
    let issuer = Issuer::start()?;
    let brokers = Brokers::start(1, &config(&issuer))?;
    let mut admin = Mqtt::connect(&brokers.endpoint(0, ADMIN))?;
    admin.subscribe("home.>")?;
    let device = with_token(&brokers, &issuer, "device", Duration::from_secs(4));
    let subject = format!("home.{ISSUER}:device");
    let _connection = Mqtt::with_will(&device, &subject, &Message::new("gone"))?;
    let will = admin.receive()?;
    assert_eq!((will.subject, &*will.body), (subject, "gone"));
    Ok(())
}

#[test]
fn a_session_belongs_to_its_user_whatever_its_roles() -> Result<()> {
    let issuer = Issuer::start()?;
    let mut config = config(&issuer);
    config["auth"]["roles"] = json!([config["auth"]["roles"][0], {"name": "owner"}]);
    let brokers = Brokers::start(1, &config)?;
    let resident = with_token(&brokers, &issuer, "device", HOUR);
    let promoted = Endpoint {
        password: issuer.token("device", &["owner"], HOUR),
        ..resident.clone()
    };
    resident
        .connect(Protocol::Mqtt)?
        .create_durable("session", "shared")?;
    Mqtt::connect(&resident)?.publish("shared", &Message::new("kept"))?;
    assert_eq!(
        promoted.resume(Protocol::Mqtt, "session", "")?.receive()?.body,
        "kept"
    );
    Ok(())
}

#[test]
fn settings_without_an_owner_stay_in_force() -> Result<()> {
    let issuer = Issuer::start()?;
    let mut brokers = Brokers::start(1, &json!({}))?;
    let admin = brokers.endpoint(0, ADMIN);
    // Set up two forwarding chains while authentication is off, so that no user is recorded as their owner.
    let republish = json!({"src": "copied.*", "dest": "republished.$1"});
    let source = json!({"name": "origin", "subject_transforms": [{"src": "origin.*", "dest": "copied.$1"}]});
    let mut nats = Nats::connect(&admin)?;
    nats.prepare("origin")?;
    nats.create_stream(
        "copy",
        json!({"subjects": ["copied.*"], "sources": [source], "republish": republish}),
    )?;
    let mut kafka = Kafka::connect(&admin)?;
    kafka.create_topic("captured", &[("mainstem.from", "republished.>")])?;
    kafka.create_topic("forwarded", &[("mainstem.to", "out")])?;
    let mut amqp = Amqp::connect(&admin)?;
    let dead_lettering = [
        ("x-message-ttl", "1"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    amqp.declare_queue("dead", &[])?;
    amqp.declare_queue("bound", &dead_lettering)?;
    amqp.bind_queue("bound", "amq.topic", "out")?;

    brokers.reload(&config(&issuer))?;
    brokers.restart()?;
    Nats::connect(&admin)?.store("origin.x", &Message::new("stream"))?;
    assert_eq!(
        admin.resume(Protocol::Kafka, "captured", "")?.receive()?.body,
        "stream"
    );
    Kafka::connect(&admin)?.send("forwarded", &Message::new("record"))?;
    assert_eq!(
        admin.resume(Protocol::Amqp, "dead", "")?.receive()?.body,
        "record"
    );
    Ok(())
}
