//! Behaviour of RabbitMQ's STOMP plugin that applications rely on.

use anyhow::{Result, ensure};
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{Client, address, start, start_cluster};

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

#[test]
fn nack_and_prefetch_work_on_queues_and_topics() -> Result<()> {
    let server = start("")?;
    for (source, target) in [
        ("/queue/q", "/queue/q"),
        ("/topic/a.>", "/topic/a.b"),
        ("/topic/b.#.c", "/topic/b.c"),
    ] {
        let mut client = connect(&server)?;
        client.subscribe("0", source, "client-individual", &[("prefetch-count", "1")])?;
        client.put(target, "1")?;
        client.put(target, "2")?;
        for (body, redelivered, requeue) in [
            ("1", "false", "True"),
            ("1", "true", "False"),
            ("2", "false", "false"),
        ] {
            let message = client.message()?;
            assert_eq!(
                [
                    &*message.body,
                    message.header("redelivered"),
                    message.header("destination")
                ],
                [body, redelivered, target]
            );
            client.send_with_receipt("NACK", &[("id", message.header("ack")), ("requeue", requeue)], "")?;
        }
    }
    Ok(())
}

#[test]
fn the_first_of_repeated_headers_counts() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    for target in ["/queue/q", "/topic/t"] {
        client.subscribe(target, target, "auto", &[])?;
        client.send_with_receipt(
            "SEND",
            &[
                ("destination", target),
                ("own", "first"),
                ("own", "second"),
                ("amqp-message-id", "m"),
            ],
            "",
        )?;
        let message = client.message()?;
        assert_eq!(
            ["own", "amqp-message-id", "redelivered"].map(|name| message.header(name)),
            ["first", "m", "false"]
        );
        ensure!(!format!("{message:?}").contains("second"), "{message:?}");
    }
    Ok(())
}

#[test]
fn long_headers_are_stored() -> Result<()> {
    let server = start("")?;
    let value = "x".repeat(15_000);
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/q", "auto", &[])?;
    let long = ["a", "b", "c", "d", "e"].map(|name| (name, &*value));
    client.send_with_receipt("SEND", &[&long[..], &[("destination", "/queue/q")]].concat(), "")?;
    assert_eq!(client.message()?.header("e"), value);
    Ok(())
}

#[test]
fn a_shared_queue_is_deleted_with_its_last_subscriber() -> Result<()> {
    let server = start("")?;
    for (target, header) in [
        ("/topic/t", ("x-queue-name", "q")),
        ("/queue/q", ("auto-delete", "True")),
    ] {
        let mut clients = [connect(&server)?, connect(&server)?];
        let mut other = connect(&server)?;
        let mut bodies = Vec::new();
        for client in &mut clients {
            client.subscribe("0", target, "client", &[header, ("prefetch-count", "1")])?;
        }
        other.put(target, "1")?;
        other.put(target, "2")?;
        for client in &mut clients {
            bodies.push(client.message()?.body);
        }
        for client in &mut clients {
            client.send_with_receipt("DISCONNECT", &[], "")?;
        }
        bodies.sort();
        assert_eq!(bodies, ["1", "2"]);
        other.send("SUBSCRIBE", &[("id", "0"), ("destination", "/amq/queue/q")], "")?;
        ensure!(other.expect_error()?.header("message").contains("not found"));
    }
    Ok(())
}

#[test]
fn temporary_queues_follow_their_client_to_another_node() -> Result<()> {
    let nodes = start_cluster()?;
    let mut first = connect(&nodes[0])?;
    let mut second = connect(&nodes[1])?;
    let auto_delete = ("auto-delete", "true");
    // Several queues, so that different nodes lead them.
    for queue in ["/queue/a", "/queue/b", "/queue/c"] {
        first.subscribe(queue, queue, "auto", &[auto_delete])?;
        first.send_with_receipt("UNSUBSCRIBE", &[("id", queue)], "")?;
        second.send_with_receipt("SEND", &[("destination", queue), auto_delete], "kept")?;
        // On this node, the SUBSCRIBE waits until the pending auto-delete is decided.
        first.subscribe(queue, queue, "auto", &[auto_delete])?;
        assert_eq!(first.message()?.body, "kept");
    }

    let exclusive = [("exclusive", "true")];
    first.subscribe("1", "/queue/own", "auto", &exclusive)?;
    ensure!(
        connect(&nodes[2])?
            .subscribe("1", "/queue/own", "auto", &exclusive)
            .is_err()
    );
    nodes[0].signal(Signal::KILL)?;
    second.subscribe("1", "/queue/own", "auto", &exclusive)
}

#[test]
fn invalid_frames_get_an_error_and_no_receipt() -> Result<()> {
    let server = start("")?;
    for frame in [
        "SEND\ndestination:/queue/q\nmessage-id:1",
        "SEND\ndestination:/queue/amq.own",
        "SEND\ndestination:/topic/t\nexpiration:soon",
        "SUBSCRIBE\ndestination:/queue/q\nid:/temp-queue/a",
        "ACK\nid:test",
        "ACK\nid:1.7",
        "ACK\nid:9.9\ntransaction:t",
        "BEGIN\ntransaction:t",
    ] {
        let mut client = connect(&server)?;
        client.subscribe("0", "/queue/q", "auto", &[])?;
        client.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
        client.send_raw(format!("{frame}\nreceipt:r\n\n\0").as_bytes())?;
        assert_eq!(client.frame()?.command, "ERROR", "{frame}");
    }
    Ok(())
}
