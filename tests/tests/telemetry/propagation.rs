//! Tests that a trace context survives when the broker republishes a message. `cross::matrix` covers the pairs of protocols.

use anyhow::Result;
use mainstem_tests::mqtt::{self, Broker, Login, Publish, id};
use mainstem_tests::otlp::traceparent;
use mainstem_tests::protocols::{Amqp, Client, Kafka, Message, Mqtt, Nats, Property, Protocol, block_on};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::live::{PARENT, sampled, trace_id};
use super::sampling::values;
use crate::bridges::peer::{bridge_yaml, start_connected, subscriber};
use crate::cross::brokers::{ADMIN, Brokers, user};

const STATE: &str = "congo=t61r%20cWkgMz, rojo@x=00f";

fn with_context(publish: Publish) -> Publish {
    let parent = traceparent(&trace_id(0), PARENT);
    publish
        .with(id::USER_PROPERTY, ("traceparent", &*parent))
        .with(id::USER_PROPERTY, ("tracestate", STATE))
}

#[test]
fn a_context_survives_retention_wills_dead_letters_topics_republishing_and_sources() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"auth": {"users": [user(ADMIN)]}}))?;
    let node = brokers.endpoint(0, ADMIN);
    let message = sampled(&trace_id(0)).with_header("tracestate", STATE);
    let check = |received: Message, path: &str| {
        for name in ["traceparent", "tracestate"] {
            assert_eq!(values(&received, name), values(&message, name), "{path}");
        }
    };
    let mut live = Nats::connect(&node)?;
    live.subscribe("out.>")?;

    Mqtt::connect(&node)?.retaining().publish("kept.x", &message)?;
    let mut late = Mqtt::connect(&node)?;
    late.subscribe("kept.x")?;
    check(late.receive()?, "retained");

    let login = Login::v5("leaving")
        .user(ADMIN, ADMIN)
        .will(with_context(Publish::new("out/will", "gone").qos(1)));
    drop(block_on(
        WAIT_TIMEOUT,
        login.connect(node.address(Protocol::Mqtt)),
    )?);
    check(live.receive()?, "will");

    let mut amqp = Amqp::connect(&node)?;
    let arguments = [
        ("x-dead-letter-exchange", "amq.topic"),
        ("x-dead-letter-routing-key", "out.dead"),
    ];
    amqp.declare_queue("q", &arguments)?;
    amqp.send("q", &message.clone().with(Property::Expiry, "0"))?;
    check(live.receive()?, "dead letter");

    let settings = [("mainstem.from", "in.topic"), ("mainstem.to", "out.topic")];
    Kafka::connect(&node)?.create_topic("t", &settings)?;
    amqp.publish("in.topic", &message)?;
    check(live.receive()?, "topic");

    let mut nats = Nats::connect(&node)?;
    nats.create_stream("origin", json!({"subjects": ["in.stream"]}))?;
    let copy =
        json!({"sources": [{"name": "origin"}], "republish": {"src": "in.stream", "dest": "out.copy"}});
    nats.create_stream("copy", copy)?;
    nats.store("in.stream", &message)?;
    check(live.receive()?, "source and republish");
    Ok(())
}

#[tokio::test]
async fn a_context_crosses_a_bridge_in_both_directions() -> Result<()> {
    let other = Broker::start()?;
    let topics = "{filter: \"a\", direction: out}, {filter: \"b\", direction: in}";
    let broker = start_connected(&bridge_yaml(other.address()?, "", topics)).await?;
    for (topic, from, to) in [("a", &broker, &other), ("b", &other, &broker)] {
        let mut reader = subscriber(to.address()?, topic).await?;
        let sent = with_context(Publish::new(topic, "m").qos(1));
        Login::v5("p")
            .connect(from.address()?)
            .await?
            .publish(&sent)
            .await?;
        let received = reader.receive_and_ack().await?;
        let properties: Vec<&mqtt::Value> = received.properties.all(id::USER_PROPERTY);
        assert_eq!(properties[..2], sent.properties.all(id::USER_PROPERTY));
    }
    Ok(())
}
