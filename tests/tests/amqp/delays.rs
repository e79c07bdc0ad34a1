//! Delayed exchanges that a message reaches indirectly. A negated `x-delay` shows that the message has waited.

use anyhow::Result;
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Amqp, Client, Message, Nats, Property, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};

use crate::management::support::endpoint;

/// Declares the delayed exchanges `later` and `also`, and the plain `events`, each with a queue of its name.
fn declare(server: &Server) -> Result<Amqp> {
    let mut amqp = Amqp::connect(&endpoint(server, "guest")?)?;
    amqp.declare_exchange("events", "fanout", &[])?;
    for name in ["later", "also"] {
        amqp.declare_exchange(name, "x-delayed-message", &[("x-delayed-type", "fanout")])?;
        amqp.bind_exchange(name, "events", "")?;
    }
    for name in ["events", "later", "also"] {
        amqp.declare_queue(name, &[])?;
        amqp.bind_queue(name, name, "")?;
    }
    Ok(amqp)
}

fn delayed(delay: &str) -> Message {
    Message::new("body").with_header("x-delay", delay)
}

/// Checks the `x-delay` headers of all the messages that a queue gets.
fn expect_delays(server: &Server, queue: &str, delays: &[&str]) -> Result<()> {
    let mut amqp = Amqp::connect(&endpoint(server, "guest")?)?;
    amqp.consume(queue)?;
    for delay in delays {
        let mut headers = amqp.receive()?.headers;
        headers.retain(|(name, _)| name == "x-delay" || name.starts_with("AMQP-"));
        // The header is an integer unless it is still the publisher's own text.
        let integer = delay.parse::<i64>().unwrap_or_default().to_be_bytes();
        let is_expected =
            matches!(&headers[..], [(_, value)] if value == delay.as_bytes() || *value == integer);
        assert!(is_expected, "{queue}: {headers:?} instead of {delay}");
    }
    amqp.publish_to("", queue, &Message::new("end"))?;
    assert_eq!(amqp.receive()?.body, "end", "{queue}");
    Ok(())
}

#[test]
fn only_the_copies_behind_a_delayed_exchange_wait_also_across_a_kill() -> Result<()> {
    let mut server = kafka::start("")?;
    let mut amqp = declare(&server)?;
    let delays = ["3600000", "soon", "4294967296", "700"];
    for delay in delays {
        amqp.publish_to("events", "key", &delayed(delay))?;
    }
    server.restart(Signal::KILL)?;
    for queue in ["later", "also"] {
        expect_delays(&server, queue, &["soon", "4294967296", "-700"])?;
    }
    expect_delays(&server, "events", &delays)
}

#[test]
fn alternate_and_dead_letter_exchanges_delay() -> Result<()> {
    kafka::on_standalone_and_cluster(|nodes| {
        let mut amqp = retry(WAIT_TIMEOUT, || declare(&nodes[0]))?;
        amqp.declare_exchange("unbound", "direct", &[("alternate-exchange", "later")])?;
        amqp.publish_to("unbound", "key", &delayed("64"))?;
        for exchange in ["later", "events"] {
            let queue = format!("to-{exchange}");
            amqp.declare_queue(&queue, &[("x-dead-letter-exchange", exchange)])?;
            amqp.publish_to("", &queue, &delayed("64").with(Property::Expiry, "1"))?;
        }
        let last = &nodes[nodes.len() - 1];
        expect_delays(last, "later", &["-64"; 3])?;
        expect_delays(last, "also", &["-64"])?;
        expect_delays(last, "events", &["64"])
    })
}

#[test]
fn a_publisher_cannot_choose_where_its_message_continues() -> Result<()> {
    let server = kafka::start("")?;
    let mut amqp = declare(&server)?;
    amqp.publish_to(
        "later",
        "key",
        &delayed("1").with_header("AMQP-Delayed-By", "events"),
    )?;
    amqp.consume("later")?;
    amqp.receive()?;
    expect_delays(&server, "events", &[])
}

#[test]
fn the_ignored_delay_of_another_protocol_is_logged() -> Result<()> {
    let server = kafka::start("")?;
    declare(&server)?.bind_exchange("later", "amq.topic", "key")?;
    Nats::connect(&endpoint(&server, "guest")?)?.publish("key", &delayed("3600000"))?;
    server.await_log("ignores a message's x-delay")?;
    expect_delays(&server, "later", &["3600000"])
}
