//! Permission matrix entries for the ways of reading that a subscribe rule must block.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Message, Mqtt, Nats, Protocol, Stomp};
use serde_json::json;

use super::Table;
use super::cell::Cell;
use super::rules::Policy::{Checked, Filtered, UnlessDenied};
use super::rules::{Resource, Side};

pub const SUBJECT: (Side, Resource) = (Side::Subscribe, Resource::Subject);
pub const QUEUE: (Side, Resource) = (Side::Subscribe, Resource::Queue);
const EXCHANGE: (Side, Resource) = (Side::Subscribe, Resource::Exchange);

pub fn add(table: &mut Table) {
    for protocol in Protocol::LIVE {
        table.add(
            format!("{protocol} subscription"),
            SUBJECT,
            Checked,
            move |cell| subscription(cell, protocol, &cell.subject),
        );
    }
    for protocol in [Protocol::Nats, Protocol::Stomp] {
        table.add(format!("{protocol} wildcard"), SUBJECT, Filtered, move |cell| {
            subscription(cell, protocol, &cell.wildcard)
        });
    }
    table.add("NATS queue group", SUBJECT, Filtered, |cell| {
        subscription(cell, Protocol::Nats, &format!("{} group", cell.wildcard))
    });
    for qos in 0..=2 {
        table.add(
            format!("MQTT wildcard at QoS {qos}"),
            SUBJECT,
            Filtered,
            move |cell| mqtt(cell, qos, ""),
        );
        table.add(
            format!("MQTT shared subscription at QoS {qos}"),
            SUBJECT,
            Checked,
            move |cell| mqtt(cell, qos, "$share/group/"),
        );
    }
    table.add("MQTT offline session", SUBJECT, Filtered, |cell| {
        offline_session(cell, "")
    });
    table.add("MQTT offline shared subscription", SUBJECT, Checked, |cell| {
        offline_session(cell, "$share/group/")
    });
    table.add("MQTT retained message", SUBJECT, Filtered, retained);
    for (name, protocol) in [
        ("AMQP wildcard binding", Protocol::Amqp),
        ("STOMP durable subscription", Protocol::Stomp),
    ] {
        table.add(name, SUBJECT, Checked, move |cell| {
            into_own_queue(cell, |user| {
                user.connect(protocol)?.create_durable(cell.own, &cell.wildcard)
            })
        });
    }
    table.add(
        "AMQP exchange binding from amq.topic",
        SUBJECT,
        Checked,
        exchange_binding,
    );
    table.add(
        "AMQP exchange binding from an exchange",
        EXCHANGE,
        Checked,
        exchange_binding,
    );
    table.add(
        "operator binding from amq.topic",
        SUBJECT,
        Checked,
        operator_binding,
    );
    table.add(
        "operator binding from an exchange",
        EXCHANGE,
        Checked,
        operator_binding,
    );
    table.add("AMQP binding from an exchange", EXCHANGE, Checked, |cell| {
        Amqp::connect(&cell.admin)?.declare_queue(cell.own, &[])?;
        into_own_queue(cell, |user| {
            Amqp::connect(user)?.bind_queue(cell.own, cell.protected, "")
        })
    });
    table.add("AMQP consumer", QUEUE, Checked, amqp_consumer);
    table.add("AMQP basic.get", QUEUE, Checked, |cell| {
        cell.declare()?.send(cell.protected, &cell.probe)?;
        cell.reveals_probe(cell.set_up(Amqp::connect)?.get(cell.protected))
    });
    table.add("STOMP queue subscription", QUEUE, Checked, |cell| {
        stomp_consumer(cell, |client| {
            client.listen(&format!("/queue/{}", cell.protected))
        })
    });
    table.add("STOMP exchange subscription", EXCHANGE, Checked, |cell| {
        cell.declare()?;
        stomp_consumer(cell, |client| {
            client.listen(&format!("/exchange/{}/key", cell.protected))
        })
    });
    table.add("STOMP x-queue-name", QUEUE, Checked, |cell| {
        stomp_consumer(cell, |client| client.resume(cell.protected, &cell.open_subject))
    });
    table.add("Kafka fetch", SUBJECT, Checked, fetch);
    table.add("Kafka fetch from a stream", SUBJECT, Checked, fetch_stream);
    table.add("Kafka mainstem.from", SUBJECT, Checked, capture);
    table.add("JetStream pull consumer", SUBJECT, UnlessDenied, pull_consumer);
    table.add("JetStream push consumer", SUBJECT, UnlessDenied, push_consumer);
    for api in ["STREAM.MSG.GET", "DIRECT.GET"] {
        table.add(format!("JetStream {api}"), SUBJECT, UnlessDenied, move |cell| {
            stream(cell)?.store(&cell.subject, &cell.probe)?;
            get_first(cell, api, cell.own)
        });
    }
    table.add("JetStream get from a topic", SUBJECT, UnlessDenied, |cell| {
        topic(cell)?.send(&cell.subject, &cell.probe)?;
        get_first(cell, "STREAM.MSG.GET", &cell.subject.replace('.', "="))
    });
}

/// Subscribes to `filter`. Adds a separate subscription for the sentinel, unless `filter` is expected to keep delivering under
/// the rule.
fn subscribe<C: Client + ?Sized>(cell: &Cell, mut client: Box<C>, filter: &str) -> Result<Box<C>> {
    if !cell.case.is_filtered() {
        client.subscribe(&cell.open_subject)?;
    }
    client.subscribe(filter)?;
    Ok(client)
}

fn read_subject(cell: &Cell, protocol: Protocol, reader: &mut dyn Client) -> Result<bool> {
    cell.publish_probes()?;
    cell.publish_sentinel(protocol)?;
    cell.allow_refusal(cell.receives_probe(reader))
}

pub fn subscription(cell: &Cell, protocol: Protocol, filter: &str) -> Result<bool> {
    let mut reader = cell.set_up(|user| subscribe(cell, user.connect(protocol)?, filter))?;
    read_subject(cell, protocol, &mut *reader)
}

fn mqtt(cell: &Cell, qos: u8, prefix: &str) -> Result<bool> {
    let filter = format!("{prefix}{}", cell.wildcard);
    let mut reader = cell.set_up(|user| subscribe(cell, Box::new(Mqtt::connect(user)?.qos(qos)), &filter))?;
    read_subject(cell, Protocol::Mqtt, &mut *reader)
}

fn offline_session(cell: &Cell, prefix: &str) -> Result<bool> {
    let filter = format!("{prefix}{}", cell.wildcard);
    cell.set_up(|user| subscribe(cell, Box::new(Mqtt::session(user, cell.own)?), &filter)?.disconnect())?;
    Mqtt::connect(&cell.admin)?.publish(&cell.subject, &cell.probe)?;
    let mut reader = cell.allow_refusal(Mqtt::session(&cell.user, cell.own))?;
    cell.await_controls();
    cell.publish_sentinel(Protocol::Mqtt)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn retained(cell: &Cell) -> Result<bool> {
    Mqtt::connect(&cell.admin)?
        .retaining()
        .publish(&cell.subject, &cell.probe)?;
    let mut reader = cell.set_up(Mqtt::connect)?;
    cell.allow_refusal(reader.subscribe(&cell.wildcard))?;
    cell.await_controls();
    cell.publish_sentinel(Protocol::Mqtt)?;
    cell.receives_probe(&mut reader)
}

/// Sends the probe as the administrator to the protected queue or exchange.
fn route_probe(cell: &Cell) -> Result<()> {
    let (exchange, key) = cell.route();
    Amqp::connect(&cell.admin)?.publish_to(exchange, key, &cell.probe)?;
    cell.await_controls();
    Ok(())
}

/// Returns whether the route that `link` creates brings the probe into the user's queue. The administrator reads the queue, so
/// this also works after the user is removed.
pub fn into_own_queue<T>(cell: &Cell, link: impl FnOnce(&Endpoint) -> Result<T>) -> Result<bool> {
    if cell.case.path.resource == Resource::Subject {
        cell.set_up(link)?;
        cell.publish_probes()?;
    } else {
        Amqp::connect(&cell.admin)?.declare_exchange(cell.protected, "fanout", &[])?;
        cell.set_up(link)?;
        route_probe(cell)?;
    }
    cell.queue_has_probe(cell.own)
}

fn exchange_binding(cell: &Cell) -> Result<bool> {
    let mut admin = Amqp::connect(&cell.admin)?;
    admin.declare_queue(cell.own, &[])?;
    admin.declare_exchange(cell.own, "fanout", &[])?;
    admin.bind_queue(cell.own, cell.own, "")?;
    into_own_queue(cell, |user| {
        Amqp::connect(user)?.bind_exchange(cell.own, cell.route().0, &cell.wildcard)
    })
}

fn operator_binding(cell: &Cell) -> Result<bool> {
    Amqp::connect(&cell.admin)?.declare_queue(cell.own, &[])?;
    let binding =
        json!({"source": cell.route().0, "destination": cell.own, "routing_key": format!("{}.#", cell.own)});
    into_own_queue(cell, |user| {
        Nats::connect(user)?.call("AMQP.BINDING.ADD", &binding)
    })
}

fn amqp_consumer(cell: &Cell) -> Result<bool> {
    let mut admin = cell.declare()?;
    admin.declare_queue(cell.own, &[])?;
    let mut reader = cell.set_up(|user| {
        let mut client = Amqp::connect(user)?;
        client.consume(cell.own)?;
        client.consume(cell.protected)?;
        Ok(client)
    })?;
    route_probe(cell)?;
    admin.send(cell.own, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn stomp_consumer(cell: &Cell, listen: impl FnOnce(&mut Stomp) -> Result<()>) -> Result<bool> {
    let mut reader = cell.set_up(|user| {
        let mut client = Stomp::connect(user)?;
        client.subscribe(&cell.open_subject)?;
        listen(&mut client)?;
        Ok(client)
    })?;
    route_probe(cell)?;
    cell.publish_sentinel(Protocol::Stomp)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn topic(cell: &Cell) -> Result<Kafka> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(&cell.subject, &[])?;
    Ok(admin)
}

fn stream(cell: &Cell) -> Result<Nats> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.prepare(cell.own)?;
    Ok(admin)
}

fn fetch(cell: &Cell) -> Result<bool> {
    let mut admin = topic(cell)?;
    let mut reader = cell.set_up(|user| user.resume(Protocol::Kafka, &cell.subject, ""))?;
    admin.send(&cell.subject, &cell.probe)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}

fn capture(cell: &Cell) -> Result<bool> {
    cell.set_up(|user| {
        user.connect(Protocol::Kafka)?
            .create_durable(cell.own, &cell.wildcard)
    })?;
    cell.publish_probes()?;
    let mut admin = cell.admin.resume(Protocol::Kafka, cell.own, "")?;
    admin.send(cell.own, &cell.sentinel)?;
    cell.receives_probe(&mut *admin)
}

fn read_stream(cell: &Cell, open: impl FnOnce(&Endpoint) -> Result<Box<dyn Client>>) -> Result<bool> {
    let mut admin = stream(cell)?;
    let mut reader = cell.set_up(open)?;
    admin.store(&cell.subject, &cell.probe)?;
    admin.store(&cell.open_subject, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}

fn fetch_stream(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| user.resume(Protocol::Kafka, cell.own, ""))
}

fn pull_consumer(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| {
        Nats::connect(user)?.create_consumer(cell.own, cell.own, json!({}))?;
        user.resume(Protocol::Nats, cell.own, &cell.wildcard)
    })
}

fn push_consumer(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| {
        let mut client = Nats::connect(user)?;
        let config = json!({"deliver_subject": client.inbox()?});
        client.create_consumer(cell.own, cell.own, config)?;
        Ok(Box::new(client))
    })
}

pub fn get_first(cell: &Cell, api: &str, stream: &str) -> Result<bool> {
    let request = Message::new(r#"{"seq":1}"#);
    cell.reveals_probe(
        cell.set_up(Nats::connect)?
            .request(&format!("$JS.API.{api}.{stream}"), &request),
    )
}
