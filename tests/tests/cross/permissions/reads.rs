//! Permission matrix entries for the ways of reading that a subscribe rule must block.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Message, Mqtt, Nats, Protocol, Stomp};
use serde_json::json;

use super::AccessPathTable;
use super::cell::Cell;
use super::rules::AccessPolicy::{Checked, Filtered, UnlessDenied};
use super::rules::{Resource, RuleSide};

pub const READ_SUBJECT: (RuleSide, Resource) = (RuleSide::Subscribe, Resource::Subject);
pub const READ_QUEUE: (RuleSide, Resource) = (RuleSide::Subscribe, Resource::Queue);
pub const READ_EXCHANGE: (RuleSide, Resource) = (RuleSide::Subscribe, Resource::Exchange);

pub fn add_paths(table: &mut AccessPathTable) {
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        table.add(
            format!("{protocol} subscription"),
            READ_SUBJECT,
            Checked,
            move |cell| read_via_subscription(cell, protocol, &cell.subject),
        );
    }
    for protocol in [Protocol::Nats, Protocol::Stomp] {
        table.add(
            format!("{protocol} wildcard"),
            READ_SUBJECT,
            Filtered,
            move |cell| read_via_subscription(cell, protocol, &cell.wildcard),
        );
    }
    table.add("NATS queue group", READ_SUBJECT, Filtered, |cell| {
        read_via_subscription(cell, Protocol::Nats, &format!("{} group", cell.wildcard))
    });
    for qos in 0..=2 {
        table.add(
            format!("MQTT wildcard at QoS {qos}"),
            READ_SUBJECT,
            Filtered,
            move |cell| read_via_mqtt(cell, qos, ""),
        );
        table.add(
            format!("MQTT shared subscription at QoS {qos}"),
            READ_SUBJECT,
            Checked,
            move |cell| read_via_mqtt(cell, qos, "$share/group/"),
        );
    }
    table.add_stored("MQTT offline session", READ_SUBJECT, Filtered, |cell| {
        read_via_offline_session(cell, "")
    });
    table.add_stored(
        "MQTT offline shared subscription",
        READ_SUBJECT,
        Checked,
        |cell| read_via_offline_session(cell, "$share/group/"),
    );
    table.add("MQTT retained message", READ_SUBJECT, Filtered, read_retained);
    for (name, protocol) in [
        ("AMQP wildcard binding", Protocol::Amqp),
        ("AMQP 1.0 wildcard binding", Protocol::Amqp10),
        ("STOMP durable subscription", Protocol::Stomp),
    ] {
        table.add_stored(name, READ_SUBJECT, Checked, move |cell| {
            probe_reaches_own_queue(cell, |user| {
                user.connect(protocol)?
                    .create_durable(cell.permitted_name, &cell.wildcard)
            })
        });
    }
    table.add_stored(
        "AMQP exchange binding from amq.topic",
        READ_SUBJECT,
        Checked,
        read_via_exchange_binding,
    );
    table.add_stored(
        "AMQP exchange binding from an exchange",
        READ_EXCHANGE,
        Checked,
        read_via_exchange_binding,
    );
    table.add_stored(
        "operator binding from amq.topic",
        READ_SUBJECT,
        Checked,
        read_via_operator_binding,
    );
    table.add_stored(
        "operator binding from an exchange",
        READ_EXCHANGE,
        Checked,
        read_via_operator_binding,
    );
    table.add_stored("AMQP binding from an exchange", READ_EXCHANGE, Checked, |cell| {
        Amqp::connect(&cell.admin)?.declare_queue(cell.permitted_name, &[])?;
        probe_reaches_own_queue(cell, |user| {
            Amqp::connect(user)?.bind_queue(cell.permitted_name, cell.protected_name, "")
        })
    });
    table.add("AMQP consumer", READ_QUEUE, Checked, read_via_amqp_consumer);
    table.add("AMQP basic.get", READ_QUEUE, Checked, |cell| {
        cell.declare_protected()?.send(cell.protected_name, &cell.probe)?;
        cell.reveals_probe(cell.set_up(Amqp::connect)?.get(cell.protected_name))
    });
    table.add("STOMP queue subscription", READ_QUEUE, Checked, |cell| {
        read_via_stomp_consumer(cell, |client| {
            client.listen(&format!("/queue/{}", cell.protected_name))
        })
    });
    table.add("STOMP exchange subscription", READ_EXCHANGE, Checked, |cell| {
        cell.declare_protected()?;
        read_via_stomp_consumer(cell, |client| {
            client.listen(&format!("/exchange/{}/key", cell.protected_name))
        })
    });
    table.add("STOMP x-queue-name", READ_QUEUE, Checked, |cell| {
        read_via_stomp_consumer(cell, |client| {
            client.resume(cell.protected_name, &cell.open_subject)
        })
    });
    table.add("Kafka fetch", READ_SUBJECT, Checked, read_via_kafka_fetch);
    table.add(
        "Kafka fetch from a stream",
        READ_SUBJECT,
        Checked,
        read_stream_via_kafka_fetch,
    );
    table.add_stored(
        "Kafka mainstem.from",
        READ_SUBJECT,
        Checked,
        read_via_topic_capture,
    );
    table.add(
        "JetStream pull consumer",
        READ_SUBJECT,
        UnlessDenied,
        read_via_pull_consumer,
    );
    table.add(
        "JetStream push consumer",
        READ_SUBJECT,
        UnlessDenied,
        read_via_push_consumer,
    );
    for api in ["STREAM.MSG.GET", "DIRECT.GET"] {
        table.add(
            format!("JetStream {api}"),
            READ_SUBJECT,
            UnlessDenied,
            move |cell| {
                create_own_stream(cell)?.store(&cell.subject, &cell.probe)?;
                read_first_message(cell, api, cell.permitted_name)
            },
        );
    }
    table.add("JetStream get from a topic", READ_SUBJECT, UnlessDenied, |cell| {
        create_protected_topic(cell)?.send(&cell.subject, &cell.probe)?;
        read_first_message(cell, "STREAM.MSG.GET", &cell.subject.replace('.', "="))
    });
}

/// Subscribes to `filter`. Adds a separate subscription for the sentinel, unless `filter` is expected to keep delivering under
/// the rule.
pub fn subscribe<C: Client + ?Sized>(cell: &Cell, mut client: Box<C>, filter: &str) -> Result<Box<C>> {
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

pub fn read_via_subscription(cell: &Cell, protocol: Protocol, filter: &str) -> Result<bool> {
    let mut reader = cell.set_up(|user| subscribe(cell, user.connect(protocol)?, filter))?;
    read_subject(cell, protocol, &mut *reader)
}

fn read_via_mqtt(cell: &Cell, qos: u8, prefix: &str) -> Result<bool> {
    let filter = format!("{prefix}{}", cell.wildcard);
    let mut reader = cell.set_up(|user| subscribe(cell, Box::new(Mqtt::connect(user)?.qos(qos)), &filter))?;
    read_subject(cell, Protocol::Mqtt, &mut *reader)
}

fn read_via_offline_session(cell: &Cell, prefix: &str) -> Result<bool> {
    let filter = format!("{prefix}{}", cell.wildcard);
    cell.set_up(|user| {
        subscribe(cell, Box::new(Mqtt::session(user, cell.permitted_name)?), &filter)?.disconnect()
    })?;
    Mqtt::connect(&cell.admin)?.publish(&cell.subject, &cell.probe)?;
    let mut reader = cell.allow_refusal(Mqtt::session(&cell.user, cell.permitted_name))?;
    cell.await_permitted_cases();
    cell.publish_sentinel(Protocol::Mqtt)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn read_retained(cell: &Cell) -> Result<bool> {
    Mqtt::connect(&cell.admin)?
        .retaining()
        .publish(&cell.subject, &cell.probe)?;
    let mut reader = cell.set_up(Mqtt::connect)?;
    cell.allow_refusal(reader.subscribe(&cell.wildcard))?;
    cell.await_permitted_cases();
    cell.publish_sentinel(Protocol::Mqtt)?;
    cell.receives_probe(&mut reader)
}

/// Sends the probe as the administrator to the protected queue or exchange.
pub fn route_probe(cell: &Cell) -> Result<()> {
    let (exchange, key) = cell.protected_route();
    Amqp::connect(&cell.admin)?.publish_to(exchange, key, &cell.probe)?;
    cell.await_permitted_cases();
    Ok(())
}

/// Returns whether the route that `link` creates brings the probe into the user's queue. The administrator reads the queue, so
/// this also works after the user is removed.
pub fn probe_reaches_own_queue<T>(cell: &Cell, link: impl FnOnce(&Endpoint) -> Result<T>) -> Result<bool> {
    if cell.case.path.resource == Resource::Subject {
        cell.set_up(link)?;
        cell.publish_probes()?;
    } else {
        Amqp::connect(&cell.admin)?.declare_exchange(cell.protected_name, "fanout", &[])?;
        cell.set_up(link)?;
        route_probe(cell)?;
    }
    cell.queue_has_probe(cell.permitted_name)
}

fn read_via_exchange_binding(cell: &Cell) -> Result<bool> {
    let mut admin = Amqp::connect(&cell.admin)?;
    admin.declare_queue(cell.permitted_name, &[])?;
    admin.declare_exchange(cell.permitted_name, "fanout", &[])?;
    admin.bind_queue(cell.permitted_name, cell.permitted_name, "")?;
    probe_reaches_own_queue(cell, |user| {
        Amqp::connect(user)?.bind_exchange(cell.permitted_name, cell.protected_route().0, &cell.wildcard)
    })
}

fn read_via_operator_binding(cell: &Cell) -> Result<bool> {
    Amqp::connect(&cell.admin)?.declare_queue(cell.permitted_name, &[])?;
    let binding = json!({"source": cell.protected_route().0, "destination": cell.permitted_name, "routing_key": format!("{}.#", cell.permitted_name)});
    probe_reaches_own_queue(cell, |user| {
        Nats::connect(user)?.call("AMQP.BINDING.ADD", &binding)
    })
}

fn read_via_amqp_consumer(cell: &Cell) -> Result<bool> {
    let mut admin = cell.declare_protected()?;
    admin.declare_queue(cell.permitted_name, &[])?;
    let mut reader = cell.set_up(|user| {
        let mut client = Amqp::connect(user)?;
        client.consume(cell.permitted_name)?;
        client.consume(cell.protected_name)?;
        Ok(client)
    })?;
    route_probe(cell)?;
    admin.send(cell.permitted_name, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}

fn read_via_stomp_consumer(cell: &Cell, listen: impl FnOnce(&mut Stomp) -> Result<()>) -> Result<bool> {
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

fn create_protected_topic(cell: &Cell) -> Result<Kafka> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(&cell.subject, &[])?;
    Ok(admin)
}

fn create_own_stream(cell: &Cell) -> Result<Nats> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.prepare(cell.permitted_name)?;
    Ok(admin)
}

fn read_via_kafka_fetch(cell: &Cell) -> Result<bool> {
    let mut admin = create_protected_topic(cell)?;
    let mut reader = cell.set_up(|user| user.resume(Protocol::Kafka, &cell.subject, ""))?;
    admin.send(&cell.subject, &cell.probe)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}

fn read_via_topic_capture(cell: &Cell) -> Result<bool> {
    cell.set_up(|user| {
        user.connect(Protocol::Kafka)?
            .create_durable(cell.permitted_name, &cell.wildcard)
    })?;
    cell.publish_probes()?;
    let mut admin = cell.admin.resume(Protocol::Kafka, cell.permitted_name, "")?;
    admin.send(cell.permitted_name, &cell.sentinel)?;
    cell.receives_probe(&mut *admin)
}

fn read_stream(cell: &Cell, open: impl FnOnce(&Endpoint) -> Result<Box<dyn Client>>) -> Result<bool> {
    let mut admin = create_own_stream(cell)?;
    let mut reader = cell.set_up(open)?;
    admin.store(&cell.subject, &cell.probe)?;
    admin.store(&cell.open_subject, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}

fn read_stream_via_kafka_fetch(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| user.resume(Protocol::Kafka, cell.permitted_name, ""))
}

fn read_via_pull_consumer(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| {
        Nats::connect(user)?.create_consumer(cell.permitted_name, cell.permitted_name, json!({}))?;
        user.resume(Protocol::Nats, cell.permitted_name, &cell.wildcard)
    })
}

fn read_via_push_consumer(cell: &Cell) -> Result<bool> {
    read_stream(cell, |user| {
        let mut client = Nats::connect(user)?;
        let config = json!({"deliver_subject": client.inbox()?});
        client.create_consumer(cell.permitted_name, cell.permitted_name, config)?;
        Ok(Box::new(client))
    })
}

pub fn read_first_message(cell: &Cell, api: &str, stream: &str) -> Result<bool> {
    let request = Message::new(r#"{"seq":1}"#);
    cell.reveals_probe(
        cell.set_up(Nats::connect)?
            .request(&format!("$JS.API.{api}.{stream}"), &request),
    )
}
