//! STOMP clients sending to and subscribing to AMQP exchanges.

use mainstem_tests::operator::until;

use super::operate::{listed, printed};
use super::*;

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

fn queue_count(server: &Server) -> Result<usize> {
    let queues = listed(server, "queue ls")?;
    Ok(queues.as_array().context("no list")?.len())
}

#[tokio::test]
async fn what_is_sent_to_an_exchange_goes_to_its_queues_and_subscribers() -> Result<()> {
    for nodes in [vec![start("")?], start_cluster()?] {
        let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
        printed(first, "exchange declare shop --type topic", &[])?;
        printed(first, "queue declare all", &[])?;
        printed(first, "exchange bind shop all --key #", &[])?;
        let (mut reader, mut sender) = (connect(first)?, connect(last)?);
        reader.subscribe("0", "/exchange/shop/#.new", "auto", &[])?;

        sender.put("/exchange/shop/orders.old", "1")?;
        sender.put("/exchange/amq.direct/nobody", "for nobody")?;
        sender.ask("BEGIN", &[("transaction", "t")], "")?;
        let within = [("destination", "/exchange/shop/orders.new"), ("transaction", "t")];
        sender.send("SEND", &within, "2")?;
        sender.ask("COMMIT", &[("transaction", "t")], "")?;
        let mut other = amqp::Client::connect(amqp::address(last)?).await?;
        other.publish_by("shop", "books.new", "3").await?;

        for (key, body) in [("orders.new", "2"), ("books.new", "3")] {
            let message = reader.message()?;
            assert_eq!(message.body, body);
            assert_eq!(message.header("destination"), format!("/exchange/shop/{key}"));
        }
        other.consume("all", 10).await?;
        for body in ["1", "2", "3"] {
            assert_eq!(other.delivery().await?.body, body);
        }

        assert_eq!(queue_count(first)?, 2);
        reader.ask("UNSUBSCRIBE", &[("id", "0")], "")?;
        assert_eq!(queue_count(first)?, 1);
    }
    Ok(())
}

#[test]
fn headers_are_routed_by() -> Result<()> {
    let server = start("")?;
    printed(&server, "queue declare books", &[])?;
    printed(&server, "exchange bind amq.headers books --arg kind=book", &[])?;
    let mut client = connect(&server)?;
    for kind in ["pen", "book"] {
        client.ask(
            "SEND",
            &[("destination", "/exchange/amq.headers"), ("kind", kind)],
            kind,
        )?;
    }
    client.subscribe("0", "/amq/queue/books", "auto", &[])?;
    assert_eq!(client.message()?.body, "book");
    Ok(())
}

#[tokio::test]
async fn only_the_queue_of_a_durable_subscription_outlives_its_client() -> Result<()> {
    let server = start("")?;
    let (to, durable) = ("/exchange/amq.fanout", [("durable", "true")]);
    let mut client = connect(&server)?;
    client.subscribe("stays", to, "auto", &durable)?;
    client.subscribe("goes", to, "auto", &[])?;
    client.ask("DISCONNECT", &[], "")?;
    let is_one = async || Ok((queue_count(&server)? == 1).then_some(()));
    until("the temporary queue is gone", is_one).await?;

    let mut client = connect(&server)?;
    client.put(to, "meanwhile")?;
    client.subscribe("stays", to, "auto", &durable)?;
    assert_eq!(client.message()?.body, "meanwhile");
    client.ask("UNSUBSCRIBE", &[("id", "stays"), durable[0]], "")?;
    assert_eq!(queue_count(&server)?, 0);
    Ok(())
}

#[test]
fn what_is_not_there_or_not_allowed_is_refused() -> Result<()> {
    let rights = "{ allow: [$EXCHANGE.amq%2Efanout, $EXCHANGE.none] }";
    let user =
        format!("{{ name: a, password: p, permissions: {{ publish: {rights}, subscribe: {rights} }} }}");
    let server = start(&format!("auth: {{ no_auth_user: a, users: [{user}] }}"))?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/exchange/amq.fanout", "auto", &[])?;
    client.put("/exchange/amq.fanout", "allowed")?;
    assert_eq!(client.message()?.body, "allowed");
    for (command, exchange, durable, why) in [
        ("SEND", "none", "false", "exchange \"none\" not found"),
        ("SUBSCRIBE", "none", "false", "exchange \"none\" not found"),
        ("SEND", "amq.direct", "false", "permission denied"),
        ("SUBSCRIBE", "amq.direct", "false", "permission denied"),
        // The user may read this exchange, but has no permission for the durable subscription's queue.
        ("SUBSCRIBE", "amq.fanout", "true", "permission denied"),
    ] {
        let (mut client, to) = (connect(&server)?, format!("/exchange/{exchange}"));
        client.send(
            command,
            &[("destination", &to), ("id", "0"), ("durable", durable)],
            "",
        )?;
        let error = client.error()?;
        assert!(error.header("message").contains(why), "{command} {to}: {error:?}");
    }
    Ok(())
}

#[test]
fn a_message_for_many_queues_is_written_once() -> Result<()> {
    let mut server = start("")?;
    let (to, body) = ("/exchange/amq.fanout", "x".repeat(3 << 20));
    for number in 0..22 {
        printed(&server, &format!("queue declare q{number}"), &[])?;
        printed(&server, &format!("exchange bind amq.fanout q{number}"), &[])?;
    }
    let mut client = connect(&server)?;
    client.put(to, &body)?;
    client.ask("BEGIN", &[("transaction", "t")], "")?;
    client.send("SEND", &[("destination", to), ("transaction", "t")], &body)?;
    client.ask("COMMIT", &[("transaction", "t")], "")?;
    let written = written_bytes(&server)?;
    assert!(written < 3.0 * body.len() as f64, "{written} bytes");
    server.restart(Signal::KILL)?;
    for queue in ["/amq/queue/q0", "/amq/queue/q21"] {
        let mut client = connect(&server)?;
        client.subscribe("0", queue, "auto", &[])?;
        assert!(client.bodies(2)? == [&*body; 2], "{queue}");
    }
    Ok(())
}

#[tokio::test]
async fn copies_of_one_message_have_a_bound() -> Result<()> {
    let server = start("")?;
    let (to, body) = ("/exchange/amq.fanout", "x".repeat(3 << 20));
    let told = "-a x-max-length=9 -a x-overflow=reject-publish-dlx -a x-dead-letter-exchange=amq.direct";
    for number in 0..22 {
        printed(&server, &format!("queue declare q{number} {told}"), &[])?;
        printed(&server, &format!("exchange bind amq.fanout q{number}"), &[])?;
    }
    for more in [("receipt", "r"), ("transaction", "t")] {
        let mut client = connect(&server)?;
        client.put(to, "a small one")?;
        client.ask("BEGIN", &[("transaction", "t")], "")?;
        client.send("SEND", &[("destination", to), more], &body)?;
        let error = client.error()?;
        assert!(error.header("message").contains("exceed the"), "{error:?}");
    }
    for (is_transaction, second) in [(false, body.repeat(2)), (true, body.clone())] {
        let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
        if is_transaction {
            client.begin().await?;
        }
        client.publish_by("amq.fanout", "", &body).await?;
        client.declare("after-the-first").await?;
        client.publish_by("amq.fanout", "", &second).await?;
        let error = client.declare("after-the-second").await.unwrap_err().to_string();
        assert!(
            error.starts_with("PRECONDITION_FAILED - per-queue message copies"),
            "{error}"
        );
    }
    Ok(())
}
