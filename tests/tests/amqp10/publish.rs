//! Addresses, outcomes and limits of publishing, and the fidelity of messages.

use anyhow::Result;
use mainstem_tests::amqp10::{Client, text_message};
use mainstem_tests::protocols::{Amqp10, Message, Property};
use mainstem_tests::stomp::{start, start_cluster};
use wire_amqp10::{
    Encoded, Field, Open, Properties, Section, Target, TargetKind, Timestamp, Transfer, Value,
};

use super::{ACCEPTED, assert_contains, assert_fails, connect, send_all, texts};

fn annotated(name: &str, value: Value<'_>, text: &str) -> Vec<u8> {
    let mut encoded = Vec::new();
    Section::MessageAnnotations.write_map(&mut encoded, [(Value::Symbol(name), value)]);
    [encoded, text_message(text)].concat()
}

#[test]
fn the_bare_message_arrives_byte_for_byte() -> Result<()> {
    let nodes = start_cluster()?;
    let (mut publisher, mut consumer) = (connect(&nodes[0])?, connect(&nodes[1])?);
    let sender = publisher.sender(Some("q"))?;
    let receiver = consumer.receiver("/queues/q")?;
    // A symbolic descriptor, and wider encodings than necessary.
    let properties = b"\0\xa3\x14amqp:properties:list\xd0\0\0\0\x0d\0\0\0\x01\x80\0\0\0\0\0\0\0\x07";
    let application_properties = b"\0\x53\x74\xd1\0\0\0\x0f\0\0\0\x02\xb1\0\0\0\x01n\x71\0\0\0\x01";
    let footer = b"\0\x53\x78\xc1\x07\x02\xa3\x03x-h\x41";
    for body in [
        &b"\0\x53\x75\xb0\0\0\0\x02\r\n"[..],
        b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\0",
        b"\0\x53\x76\xc0\x03\x02\x41\x42\0\x53\x76\x45",
        b"\0\x53\x77\xb1\0\0\0\x02hi",
        b"\0\x53\x77\xc1\x03\x02\x41\x40",
        b"\0\x53\x77\x40",
    ] {
        let bare = [properties, &application_properties[..], body, footer].concat();
        let mut encoded = Vec::new();
        Section::DeliveryAnnotations
            .write_map(&mut encoded, [(Value::Symbol("x-one-hop"), Value::Bool(true))]);
        Section::MessageAnnotations.write_map(&mut encoded, [(Value::Symbol("x-opt-kept"), Value::Byte(5))]);
        publisher.publish(sender, &[encoded, bare.clone()].concat())?;

        let delivery = consumer.drain(receiver, 1)?.remove(0);
        consumer.settle(delivery.id, ACCEPTED)?;
        assert!(delivery.encoded.ends_with(&bare), "{delivery:?}");
        assert_eq!(delivery.message()?.annotations.get("x-opt-kept"), Value::Byte(5));
        assert!(!String::from_utf8_lossy(&delivery.encoded).contains("x-one-hop"));
    }
    Ok(())
}

#[test]
fn addresses_of_both_versions_reach_their_queue() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.declare_queue("a%2Fb", &[])?;
    client.bind_queue("a/b", "amq.direct", "k y")?;
    client.bind_queue("a/b", "amq.topic", "t.*")?;
    let addresses = [
        "/queues/a%2Fb",
        "/exchanges/amq.direct/k%20y",
        "a/b",
        "/queue/a%2Fb",
        "/amq/queue/a%2Fb",
        "/exchange/amq.direct/k y",
        "/topic/t.1",
    ];
    let anonymous = client.sender(None)?;
    let receiver = client.receiver("/queues/a%2Fb")?;
    for address in addresses {
        send_all(&mut client, address, &["linked"])?;
        client.publish(anonymous, &Amqp10::encode(address, &Message::new("relayed"))?)?;
        assert_eq!(
            texts(&client.drain(receiver, 3)?)?,
            ["linked", "relayed"],
            "{address}"
        );
    }

    let by_subject = client.sender(Some("/exchange/amq.direct"))?;
    let properties = Properties {
        subject: Some("k y"),
        ..Properties::default()
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    client.publish(by_subject, &[encoded, text_message("subject")].concat())?;
    let keys = Encoded::list([Value::String("k y")]);
    client.publish(by_subject, &annotated("x-cc", keys.value(), "cc"))?;
    assert_eq!(texts(&client.drain(receiver, 3)?)?, ["subject", "cc"]);

    for missing in ["/queues/none", "/amq/queue/none", "/exchanges/none/k"] {
        assert_fails(client.sender(Some(missing)), "detach: amqp:not-found");
        assert_fails(client.receiver(missing), "detach: amqp:not-found");
    }
    assert_fails(client.sender(Some("/unknown/q")), "detach: amqp:invalid-field");
    Ok(())
}

#[test]
fn a_refused_message_has_an_outcome_and_keeps_its_link() -> Result<()> {
    let server = start("auth: {users: [{name: app, password: app}]}")?;
    let mut client = Client::open(server.address("amqp")?)?;
    client.log_in("app", "app")?;
    client.begin(&Open::default())?;
    let full = [
        ("x-max-length", Value::Long(1)),
        ("x-overflow", Value::String("reject-publish")),
    ];
    client.declare_queue("q", &full)?;
    let sender = client.sender(None)?;
    let to = |address| Amqp10::encode(address, &Message::new("m"));
    let forged = Message::new("m").with(Property::UserId, "boss");
    let large = Message::new("m").with_header("h", &"x".repeat(100_000));
    client.publish(sender, &to("/queues/q")?)?;
    for (encoded, expected) in [
        (to("/queues/q")?, "rejected: amqp:resource-limit-exceeded"),
        (to("/queues/none")?, "released"),
        (to("/exchanges/amq.direct/none")?, "released"),
        (to("/exchanges/none/k")?, "rejected: amqp:not-found"),
        (to("/unknown/q")?, "rejected: amqp:invalid-field"),
        (text_message("without an address"), "rejected: amqp:invalid-field"),
        (b"\0\x53\x77\xa1\x09short".to_vec(), "rejected: amqp:decode-error"),
        (Amqp10::encode("/queues/q", &forged)?, "boss"),
        (
            Amqp10::encode("/queues/q", &large)?,
            "rejected: amqp:resource-limit-exceeded",
        ),
    ] {
        assert_fails(client.publish(sender, &encoded), expected);
    }

    // A presettled message has no outcome, so its error ends the link.
    let transfer = Transfer {
        settled: Some(true),
        ..client.next_transfer(sender)
    };
    client.transfer(transfer, &to("/queues/q")?)?;
    assert_contains(
        &client.ending(Some(sender)),
        "detach: amqp:resource-limit-exceeded",
    );
    assert_eq!(client.declare_queue("q", &full)?, 1);
    Ok(())
}

#[test]
fn the_frames_of_links_interleave_and_a_delivery_can_be_aborted() -> Result<()> {
    let server = start("amqp: {max_message: 64KiB}")?;
    let mut client = connect(&server)?;
    let [first, second] = [client.sender(Some("q"))?, client.sender(Some("q"))?];
    let encoded = text_message("in two parts");
    for aborted in [false, true] {
        let begun = Transfer {
            more: true,
            ..client.next_transfer(first)
        };
        let mut frame = Vec::new();
        wire_amqp10::write_frame(&mut frame, wire_amqp10::FrameKind::Amqp, 0, &begun);
        frame[3] += 5;
        client.send_raw(&[&frame, &encoded[..5]].concat())?;
        client.publish(second, &text_message("between"))?;
        let rest = Transfer {
            handle: first,
            aborted,
            ..Transfer::default()
        };
        client.transfer(rest, &encoded[5..])?;
    }
    client.publish(first, &text_message("last"))?;
    let receiver = client.receiver("q")?;
    assert_eq!(
        texts(&client.drain(receiver, 9)?)?,
        ["between", "in two parts", "between", "last"]
    );

    let oversized = text_message(&"x".repeat(70_000));
    assert_fails(
        client.publish(first, &oversized),
        "detach: amqp:link:message-size-exceeded",
    );
    client.publish(second, &text_message("unharmed")).map(drop)
}

#[test]
fn credit_returns_with_outcomes() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let sender = client.sender(Some("q"))?;
    for _ in 0..5 {
        let mut last = 0;
        for _ in 0..1000 {
            let transfer = client.next_transfer(sender);
            last = client.transfer(transfer, &text_message("m"))?;
        }
        client.outcome(sender, last)?;
    }
    assert_eq!(client.declare_queue("q", &[])?, 5000);
    Ok(())
}

#[test]
fn a_delay_is_validated_and_postpones_only_its_message() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let sender = client.sender(Some("q"))?;
    let receiver = client.receiver("q")?;
    let delayed = |delay, text| annotated("x-opt-delivery-delay", delay, text);
    assert_fails(
        client.publish(sender, &delayed(Value::String("soon"), "")),
        "milliseconds",
    );
    assert_fails(
        client.publish(sender, &delayed(Value::Long(i64::MAX), "")),
        "366 days",
    );
    client.publish(sender, &delayed(Value::Long(3_600_000), "in an hour"))?;
    client.publish(sender, &delayed(Value::Long(100), "soon"))?;
    client.grant(receiver, 1)?;
    assert_eq!(client.receive(Some(receiver))?.text()?, "soon");
    assert!(client.drain(receiver, 1)?.is_empty());
    Ok(())
}

#[test]
fn deleting_a_queue_ends_its_links() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let sender = client.sender(Some("q"))?;
    let receiver = client.receiver("q")?;
    client.grant(receiver, 1)?;
    connect(&server)?.manage("DELETE", "/queues/q", Value::Null)?;
    assert_contains(&client.ending(Some(receiver)), "detach: amqp:resource-deleted");
    assert_fails(client.publish(sender, &text_message("m")), "released");
    assert_contains(&client.ending(Some(sender)), "detach: amqp:resource-deleted");
    Ok(())
}

#[test]
fn an_invalid_transfer_ends_its_link() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let changes: [fn(&mut Transfer<'_>); 4] = [
        |transfer| transfer.delivery_tag = None,
        |transfer| transfer.message_format = Some(1),
        |transfer| transfer.rcv_settle_mode = Some(1),
        |transfer| transfer.resume = true,
    ];
    for change in changes {
        let sender = client.sender(Some("q"))?;
        let mut transfer = client.next_transfer(sender);
        change(&mut transfer);
        client.transfer(transfer, &text_message("m"))?;
        assert_contains(&client.ending(Some(sender)), "detach: amqp:");
    }
    let sender = client.sender(Some("q"))?;
    assert_fails(client.publish(sender, b""), "without sections");
    assert_eq!(client.declare_queue("q", &[])?, 0);
    Ok(())
}

#[test]
fn a_queue_that_jms_has_created_can_be_declared_without_its_priorities() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.attach_sender(TargetKind::Node(Target {
        address: Some("q"),
        capabilities: Value::Symbol("queue"),
        ..Target::default()
    }))?;
    client.declare_queue("q", &[])?;
    client.declare_queue("q", &[("x-max-priority", Value::Int(9))])?;
    assert_fails(
        client.declare_queue("q", &[("x-max-priority", Value::Int(3))]),
        "409",
    );
    Ok(())
}

#[test]
fn a_dead_letter_loses_its_absolute_expiry_time() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.declare_queue("dead", &[])?;
    let arguments = [
        ("x-message-ttl", Value::Long(0)),
        ("x-dead-letter-exchange", Value::String("")),
        ("x-dead-letter-routing-key", Value::String("dead")),
    ];
    client.declare_queue("q", &arguments)?;
    let properties = Properties {
        subject: Some("kept"),
        absolute_expiry_time: Some(Timestamp(1)),
        ..Properties::default()
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    Section::ApplicationProperties.write_map(&mut encoded, [(Value::String("n"), Value::Int(7))]);
    let sender = client.sender(Some("/queues/q"))?;
    client.publish(sender, &[encoded, text_message("m")].concat())?;

    let receiver = client.receiver("/queues/dead")?;
    client.grant(receiver, 1)?;
    let letter = client.receive(Some(receiver))?;
    let expected = Properties {
        absolute_expiry_time: None,
        ..properties
    };
    assert_eq!(letter.message()?.properties, expected);
    assert_eq!(letter.message()?.application_properties.get("n"), Value::Int(7));
    assert_eq!(letter.text()?, "m");
    Ok(())
}
