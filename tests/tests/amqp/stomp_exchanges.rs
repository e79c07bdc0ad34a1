//! STOMP clients sending to and subscribing to AMQP exchanges.

use mainstem_tests::operator::until;

use super::operate::{run_json, run_ok};
use super::*;

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

fn queue_count(server: &Server) -> Result<usize> {
    let queues = run_json(server, "queue ls")?;
    Ok(queues.as_array().context("no list")?.len())
}

#[tokio::test]
async fn an_exchange_routes_to_its_queues_and_subscribers() -> Result<()> {
    for nodes in [vec![start("")?], start_cluster()?] {
        let first = &nodes[0];
        let last = &nodes[nodes.len() - 1];
        run_ok(first, "exchange declare shop --type topic", &[])?;
        run_ok(first, "queue declare all", &[])?;
        run_ok(first, "exchange bind shop all --key #", &[])?;
        let mut reader = connect(first)?;
        let mut sender = connect(last)?;
        reader.subscribe("0", "/exchange/shop/#.new", "auto", &[])?;

        sender.put("/exchange/shop/orders.old", "1")?;
        sender.put("/exchange/amq.direct/nobody", "for nobody")?;
        sender.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
        let tx_headers = [("destination", "/exchange/shop/orders.new"), ("transaction", "t")];
        sender.send("SEND", &tx_headers, "2")?;
        sender.send_with_receipt("COMMIT", &[("transaction", "t")], "")?;
        let mut other = amqp::Client::connect(amqp::address(last)?).await?;
        other.publish_to_exchange("shop", "books.new", "3").await?;

        for (key, body) in [("orders.new", "2"), ("books.new", "3")] {
            let message = reader.message()?;
            assert_eq!(message.body, body);
            assert_eq!(message.header("destination"), format!("/exchange/shop/{key}"));
        }
        other.consume("all", 10).await?;
        for body in ["1", "2", "3"] {
            assert_eq!(other.next_delivery().await?.body, body);
        }

        assert_eq!(queue_count(first)?, 2);
        reader.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
        assert_eq!(queue_count(first)?, 1);
    }
    Ok(())
}

#[test]
fn a_headers_exchange_routes_by_stomp_headers() -> Result<()> {
    let server = start("")?;
    run_ok(&server, "queue declare books", &[])?;
    run_ok(&server, "exchange bind amq.headers books --arg kind=book", &[])?;
    let mut client = connect(&server)?;
    for kind in ["pen", "book"] {
        client.send_with_receipt(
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
    let to = "/exchange/amq.fanout";
    let durable = [("durable", "true")];
    let mut client = connect(&server)?;
    client.subscribe("stays", to, "auto", &durable)?;
    client.subscribe("goes", to, "auto", &[])?;
    client.send_with_receipt("DISCONNECT", &[], "")?;
    let is_one = async || Ok((queue_count(&server)? == 1).then_some(()));
    until("the temporary queue is gone", is_one).await?;

    let mut client = connect(&server)?;
    client.put(to, "meanwhile")?;
    client.subscribe("stays", to, "auto", &durable)?;
    assert_eq!(client.message()?.body, "meanwhile");
    client.send_with_receipt("UNSUBSCRIBE", &[("id", "stays"), durable[0]], "")?;
    assert_eq!(queue_count(&server)?, 0);
    Ok(())
}

#[test]
fn missing_or_forbidden_exchanges_are_refused() -> Result<()> {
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
        let mut client = connect(&server)?;
        let to = format!("/exchange/{exchange}");
        client.send(
            command,
            &[("destination", &to), ("id", "0"), ("durable", durable)],
            "",
        )?;
        let error = client.expect_error()?;
        assert!(error.header("message").contains(why), "{command} {to}: {error:?}");
    }
    Ok(())
}

#[test]
fn a_message_for_many_queues_is_written_once() -> Result<()> {
    let mut server = start("")?;
    let to = "/exchange/amq.fanout";
    let body = "x".repeat(3 << 20);
    for number in 0..22 {
        run_ok(&server, &format!("queue declare q{number}"), &[])?;
        run_ok(&server, &format!("exchange bind amq.fanout q{number}"), &[])?;
    }
    let mut client = connect(&server)?;
    client.put(to, &body)?;
    client.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
    client.send("SEND", &[("destination", to), ("transaction", "t")], &body)?;
    client.send_with_receipt("COMMIT", &[("transaction", "t")], "")?;
    let written = raft_log_bytes_written(&server)?;
    assert!(written < 3.0 * body.len() as f64, "{written} bytes");
    server.restart(Signal::KILL)?;
    for queue in ["/amq/queue/q0", "/amq/queue/q21"] {
        let mut client = connect(&server)?;
        client.subscribe("0", queue, "auto", &[])?;
        assert!(client.next_bodies(2)? == [&*body; 2], "{queue}");
    }
    Ok(())
}

#[tokio::test]
async fn per_queue_copies_of_a_message_are_limited() -> Result<()> {
    let server = start("")?;
    let to = "/exchange/amq.fanout";
    let body = "x".repeat(3 << 20);
    let queue_args =
        "-a x-max-length=9 -a x-overflow=reject-publish-dlx -a x-dead-letter-exchange=amq.direct";
    for number in 0..22 {
        run_ok(&server, &format!("queue declare q{number} {queue_args}"), &[])?;
        run_ok(&server, &format!("exchange bind amq.fanout q{number}"), &[])?;
    }
    for extra_header in [("receipt", "r"), ("transaction", "t")] {
        let mut client = connect(&server)?;
        client.put(to, "a small one")?;
        client.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
        client.send("SEND", &[("destination", to), extra_header], &body)?;
        let error = client.expect_error()?;
        assert!(error.header("message").contains("exceed the"), "{error:?}");
    }
    for (is_transaction, second) in [(false, body.repeat(2)), (true, body.clone())] {
        let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
        if is_transaction {
            client.begin().await?;
        }
        client.publish_to_exchange("amq.fanout", "", &body).await?;
        client.declare("after-the-first").await?;
        client.publish_to_exchange("amq.fanout", "", &second).await?;
        let error = client.declare("after-the-second").await.unwrap_err().to_string();
        assert!(
            error.starts_with("PRECONDITION_FAILED - per-queue message copies"),
            "{error}"
        );
    }
    Ok(())
}
