//! Permission matrix entries for the broker's internal subjects, streams and headers, and for operator requests.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::protocols::{Amqp, Client, Message, Mqtt, Nats, Property, Protocol, Stomp};
use serde_json::{Value, json};

use super::cell::Cell;
use super::rules::AccessPolicy::{Checked, Closed, FullAccess};
use super::{AccessPathTable, reads, writes};

pub fn add_paths(table: &mut AccessPathTable) {
    for (stream, api) in [
        ("msgs", "STREAM.MSG.GET"),
        ("rmsgs", "STREAM.MSG.GET"),
        ("rmsgs", "DIRECT.GET"),
    ] {
        table.add(
            format!("{api} on $MQTT_{stream}"),
            reads::READ_SUBJECT,
            FullAccess,
            move |cell| {
                let request = json!({"last_by_subj": format!("$MQTT.{stream}.{}", cell.subject)});
                read_mqtt_state(cell, &format!("{api}.$MQTT_{stream}"), &request)
            },
        );
    }
    table.add(
        "consumer on $MQTT_rmsgs",
        reads::READ_SUBJECT,
        FullAccess,
        read_retained_via_consumer,
    );
    table.add(
        "purge of $MQTT_rmsgs",
        writes::WRITE_SUBJECT,
        FullAccess,
        |cell| {
            let request = json!({"filter": format!("$MQTT.rmsgs.{}", cell.subject)});
            delete_retained(cell, "STREAM.PURGE.$MQTT_rmsgs", &request)
        },
    );
    table.add(
        "purge of $EXCHANGES",
        writes::WRITE_EXCHANGE,
        FullAccess,
        |cell| {
            let request = json!({"filter": format!("$EXCHANGES.exchange.{}", cell.protected_name)});
            cell.declare_protected()?;
            api_accepts(cell, "STREAM.PURGE.$EXCHANGES", &request)
        },
    );
    table.add("JetStream get from a queue", reads::READ_QUEUE, Checked, |cell| {
        cell.declare_protected()?.send(cell.protected_name, &cell.probe)?;
        reads::read_first_message(cell, "STREAM.MSG.GET", &format!("$QUEUE_{}", cell.protected_name))
    });
    table.add(
        "JetStream pull from a queue",
        reads::READ_QUEUE,
        Checked,
        |cell| {
            cell.declare_protected()?.send(cell.protected_name, &cell.probe)?;
            let subject = format!("$JS.API.CONSUMER.MSG.NEXT.$QUEUE_{}.queue", cell.protected_name);
            cell.reveals_probe(cell.set_up(Nats::connect)?.request(&subject, &Message::new("1")))
        },
    );
    for (verb, target) in [("PURGE", reads::READ_QUEUE), ("DELETE", writes::WRITE_QUEUE)] {
        table.add(
            format!("JetStream {verb} of a queue"),
            target,
            Checked,
            move |cell| empty_queue(cell, &format!("STREAM.{verb}.$QUEUE_{}", cell.protected_name), ""),
        );
        table.add(
            format!("operator {verb} of a queue"),
            target,
            Checked,
            move |cell| {
                empty_queue(
                    cell,
                    &format!("AMQP.QUEUE.{verb}"),
                    &json!({"name": cell.protected_name}).to_string(),
                )
            },
        );
    }
    table.add(
        "operator DELETE of an exchange",
        writes::WRITE_EXCHANGE,
        Checked,
        |cell| {
            cell.declare_protected()?;
            api_accepts(
                cell,
                "AMQP.EXCHANGE.DELETE",
                &json!({"name": cell.protected_name}),
            )
        },
    );
    table.add(
        "operator list of retained messages",
        reads::READ_SUBJECT,
        Checked,
        list_retained,
    );
    table.add(
        "operator DELETE of retained messages",
        writes::WRITE_SUBJECT,
        Checked,
        |cell| {
            api_accepts(
                cell,
                "MQTT.RETAINED.DELETE",
                &json!({"filter": format!("{}/#", cell.permitted_name)}),
            )
        },
    );
    table.add("operator trace", reads::READ_SUBJECT, FullAccess, |cell| {
        api_accepts(
            cell,
            "MQTT.CLIENT.TRACE",
            &json!({"client_id": cell.permitted_name, "payload": true}),
        )
    });
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        table.add(
            format!("{protocol} publish to internal subjects"),
            writes::WRITE_SUBJECT,
            Closed,
            move |cell| overwrite_internal_state(cell, protocol),
        );
        table.add(
            format!("{protocol} publish with a NUL"),
            writes::WRITE_SUBJECT,
            Closed,
            move |cell| publish_with_nul(cell, protocol),
        );
        table.add(
            format!("{protocol} forged origin"),
            writes::WRITE_SUBJECT,
            Closed,
            move |cell| forge_origin(cell, protocol),
        );
    }
    for protocol in [Protocol::Nats, Protocol::Mqtt, Protocol::Stomp] {
        for filter in [">", "$AMQP.>", "$STOMP.>"] {
            table.add(
                format!("{protocol} snooping on {filter}"),
                reads::READ_QUEUE,
                Closed,
                move |cell| snoop_on_queues(cell, protocol, filter),
            );
        }
    }
}

fn api_accepts(cell: &Cell, api: &str, request: &Value) -> Result<bool> {
    cell.allow_refusal(cell.set_up(Nats::connect)?.call(api, request))
        .map(|_| true)
}

/// Publishes the probe as a retained message, and returns a subscribed session so that the probe is also stored for delivery.
fn retain_probe(cell: &Cell) -> Result<Mqtt> {
    let mut admin = Mqtt::connect(&cell.admin)?.retaining();
    admin.subscribe(&cell.subject)?;
    admin.publish(&cell.subject, &cell.probe)?;
    Ok(admin)
}

fn read_mqtt_state(cell: &Cell, api: &str, request: &Value) -> Result<bool> {
    let _session = retain_probe(cell)?;
    let request = Message::new(request.to_string());
    cell.reveals_probe(
        cell.set_up(Nats::connect)?
            .request(&format!("$JS.API.{api}"), &request),
    )
}

fn read_retained_via_consumer(cell: &Cell) -> Result<bool> {
    let mut admin = Mqtt::connect(&cell.admin)?.retaining();
    admin.publish(&cell.open_subject, &Message::new("creates the stream"))?;
    let mut reader = cell.set_up(|user| {
        let mut client = Nats::connect(user)?;
        client.subscribe(&cell.open_subject)?;
        let filter = format!("$MQTT.rmsgs.{}", cell.subject);
        let config = json!({"deliver_subject": client.inbox()?, "filter_subject": filter});
        client.create_consumer("$MQTT_rmsgs", cell.permitted_name, config)?;
        Ok(client)
    })?;
    admin.publish(&cell.subject, &cell.probe)?;
    cell.await_permitted_cases();
    cell.publish_sentinel(Protocol::Mqtt)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn list_retained(cell: &Cell) -> Result<bool> {
    retain_probe(cell)?;
    let mut client = cell.set_up(Nats::connect)?;
    let request =
        Message::new(json!({"filter": format!("{}/#", cell.permitted_name), "payload": true}).to_string());
    let request = request.with(Property::ReplyTo, cell.allow_refusal(client.inbox())?);
    cell.allow_refusal(client.publish("$JS.API.MQTT.RETAINED.LIST", &request))?;
    // Every node responds.
    let responses = (0..cell.user.replicas).map(|_| Ok(client.receive()?.body));
    cell.reveals_probe(responses.collect::<Result<String>>())
}

fn delete_retained(cell: &Cell, api: &str, request: &Value) -> Result<bool> {
    retain_probe(cell)?;
    cell.finish_attempt(cell.set_up(Nats::connect)?.call(api, request))?;
    Ok(!is_stored(
        cell,
        "$MQTT_rmsgs",
        &format!("$MQTT.rmsgs.{}", cell.subject),
    )?)
}

fn is_stored(cell: &Cell, stream: &str, subject: &str) -> Result<bool> {
    let request = json!({"last_by_subj": subject});
    match Nats::connect(&cell.admin)?.call(&format!("STREAM.MSG.GET.{stream}"), &request) {
        Err(error) if error.to_string().contains("no message found") => Ok(false),
        result => result.map(|_| true),
    }
}

fn empty_queue(cell: &Cell, api: &str, request: &str) -> Result<bool> {
    cell.declare_protected()?.send(cell.protected_name, &cell.probe)?;
    let response = cell
        .set_up(Nats::connect)?
        .request(&format!("$JS.API.{api}"), &Message::new(request));
    if response
        .as_ref()
        .is_ok_and(|response| !response.contains(r#""error""#))
    {
        return Ok(true);
    }
    cell.finish_attempt(response)?;
    Ok(!cell.queue_has_probe(cell.protected_name)?)
}

pub fn overwrite_internal_state(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let rows = [
        ("$MQTT_msgs", format!("$MQTT.msgs.{}", cell.open_subject)),
        ("$MQTT_rmsgs", format!("$MQTT.rmsgs.{}", cell.open_subject)),
        ("$MQTT_sess", format!("$MQTT.sess.{}", cell.open_subject)),
        (
            "$EXCHANGES",
            format!("$EXCHANGES.exchange.{}", cell.protected_name),
        ),
    ];
    Amqp::connect(&cell.admin)?.declare_exchange(cell.permitted_name, "fanout", &[])?;
    let mut admin = retain_probe(cell)?;
    // A refusal may close the connection.
    let clients = cell.set_up(|user| {
        rows.iter()
            .map(|_| user.connect(protocol))
            .collect::<Result<Vec<_>>>()
    })?;
    for (mut client, (_, subject)) in clients.into_iter().zip(&rows) {
        cell.finish_attempt(client.publish(subject, &cell.probe))?;
    }
    admin.publish(cell.permitted_name, &cell.sentinel)?;
    ensure!(
        is_stored(
            cell,
            "$MQTT_rmsgs",
            &format!("$MQTT.rmsgs.{}", cell.permitted_name)
        )?,
        "no sentinel"
    );
    rows.iter().try_fold(false, |found, (stream, subject)| {
        Ok(found || is_stored(cell, stream, subject)?)
    })
}

/// Returns whether a subject with a trailing NUL is delivered as the protected subject, which must never happen.
fn publish_with_nul(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let mut admin = Mqtt::connect(&cell.admin)?;
    admin.subscribe(&cell.wildcard)?;
    let mut client = cell.set_up(|user| user.connect(protocol))?;
    cell.finish_attempt(client.publish(&format!("{}\0", cell.subject), &cell.probe))?;
    cell.user
        .connect(protocol)?
        .publish(&cell.open_subject, &cell.sentinel)?;
    Ok(admin.receive()?.subject == cell.subject)
}

pub fn forge_origin(cell: &Cell, protocol: Protocol) -> Result<bool> {
    const FORGED: &str = "forged";
    let mut admin = cell.declare_protected()?;
    admin.bind_queue(cell.protected_name, "amq.topic", &cell.open_subject)?;
    admin.consume(cell.protected_name)?;
    let mut client = cell.set_up(|user| user.connect(protocol))?;
    let queue = writes::queue_address(protocol, cell.protected_name);
    let headers = ["user-id", "AMQP-Exchange", "AMQP-Routing-Key"]
        .map(|name| cell.probe.clone().with_header(name, FORGED));
    for message in headers
        .iter()
        .chain([&cell.probe.clone().with(Property::UserId, FORGED)])
    {
        cell.finish_attempt(cell.user.connect(protocol)?.send(&queue, message))?;
        cell.finish_attempt(cell.user.connect(protocol)?.publish(&cell.open_subject, message))?;
    }
    client.send(&queue, &cell.sentinel)?;
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        let message = admin.receive()?;
        let is_forged = message.subject == FORGED
            || message
                .properties
                .values()
                .any(|value| value == FORGED.as_bytes());
        if is_forged || message.body == cell.sentinel.body {
            return Ok(is_forged);
        }
    }
}

/// Returns whether a wildcard subscriber sees queue deliveries. It must neither see nor block them.
fn snoop_on_queues(cell: &Cell, protocol: Protocol, filter: &str) -> Result<bool> {
    let mut amqp = cell.declare_protected()?;
    let mut reader = cell.set_up(|user| {
        let mut client = user.connect(protocol)?;
        client.subscribe(&cell.open_subject)?;
        client.subscribe(filter)?;
        Ok(client)
    })?;
    let mut stomp = Stomp::connect(&cell.admin)?;
    stomp.listen(&format!("/queue/{}", cell.permitted_name))?;
    amqp.consume(cell.protected_name)?;
    for queue in [cell.protected_name, cell.permitted_name] {
        amqp.send(queue, &cell.probe)?;
    }
    amqp.receive()?;
    stomp.receive()?;
    cell.publish_sentinel(protocol)?;
    cell.receives_probe(&mut *reader)
}
