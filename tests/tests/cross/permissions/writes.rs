//! Permission matrix entries for the ways of writing that a publish rule must block.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Mqtt, Nats, Protocol, Stomp};
use serde_json::json;

use super::Table;
use super::cell::Cell;
use super::rules::Policy::{Checked, FullAccess, OutlivesUser};
use super::rules::{Resource, Side};

pub const SUBJECT: (Side, Resource) = (Side::Publish, Resource::Subject);
pub const QUEUE: (Side, Resource) = (Side::Publish, Resource::Queue);
pub const EXCHANGE: (Side, Resource) = (Side::Publish, Resource::Exchange);

pub fn add(table: &mut Table) {
    for protocol in Protocol::LIVE {
        table.add(format!("{protocol} publish"), SUBJECT, Checked, move |cell| {
            cell.probe_is_written(
                |user| user.connect(protocol),
                |mut client| client.publish(&cell.subject, &cell.probe),
            )
        });
        table.add(
            format!("{protocol} publish to a queue"),
            QUEUE,
            Checked,
            move |cell| to_queue(cell, protocol),
        );
    }
    for qos in [0, 2] {
        table.add(
            format!("MQTT publish at QoS {qos}"),
            SUBJECT,
            Checked,
            move |cell| {
                cell.probe_is_written(Mqtt::connect, |client| {
                    client.qos(qos).publish(&cell.subject, &cell.probe)
                })
            },
        );
    }
    table.add("MQTT retained publish", SUBJECT, Checked, retained);
    table.add("MQTT will", SUBJECT, Checked, |cell| {
        cell.probe_is_written(
            |user| Mqtt::with_will(user, &cell.subject, &cell.probe),
            Mqtt::disconnect,
        )
    });
    table.add("JetStream publish", SUBJECT, Checked, jetstream);
    table.add(
        "JetStream push consumer's deliver subject",
        SUBJECT,
        OutlivesUser,
        deliver_subject,
    );
    table.add("Kafka produce", SUBJECT, Checked, produce);
    table.add("Kafka mainstem.to", SUBJECT, Checked, forward);
    table.add("STOMP transaction", SUBJECT, Checked, transaction);
    table.add("STOMP publish to an exchange", EXCHANGE, Checked, |cell| {
        let destination = format!("/exchange/{}/key", cell.protected);
        cell.probe_is_written(Stomp::connect, |mut client| {
            client.send(&destination, &cell.probe)
        })
    });
    table.add("AMQP publish to an exchange", EXCHANGE, Checked, |cell| {
        cell.probe_is_written(Amqp::connect, |mut client| {
            client.publish_to(cell.protected, "", &cell.probe)
        })
    });
    table.add("AMQP BCC", QUEUE, Checked, |cell| {
        let message = cell.probe.clone().with_header("BCC", cell.protected);
        cell.probe_is_written(Amqp::connect, |mut client| client.send(cell.own, &message))
    });
    table.add("AMQP BCC on amq.topic", SUBJECT, Checked, |cell| {
        let message = cell.probe.clone().with_header("BCC", &cell.subject);
        cell.probe_is_written(Amqp::connect, |mut client| {
            client.publish_to("amq.topic", &cell.open_subject, &message)
        })
    });
    table.add("AMQP binding to a queue", QUEUE, Checked, |cell| {
        through_own_exchange(cell, &[], |user| {
            Amqp::connect(user)?.bind_queue(cell.protected, cell.own, "")
        })
    });
    for (name, policy) in [("operator", Checked), ("unrestricted operator", FullAccess)] {
        table.add(format!("{name} binding to a queue"), QUEUE, policy, |cell| {
            let binding = json!({"source": cell.own, "destination": cell.protected});
            through_own_exchange(cell, &[], |user| {
                Nats::connect(user)?.call("AMQP.BINDING.ADD", &binding)
            })
        });
    }
    for (name, target, policy) in [
        ("an exchange", EXCHANGE, Checked),
        ("amq.topic", SUBJECT, FullAccess),
    ] {
        table.add(
            format!("AMQP exchange binding to {name}"),
            target,
            policy,
            |cell| {
                through_own_exchange(cell, &[], |user| {
                    Amqp::connect(user)?.bind_exchange(cell.route().0, cell.own, "")
                })
            },
        );
        table.add(
            format!("AMQP alternate exchange to {name}"),
            target,
            policy,
            |cell| through_own_exchange(cell, &[("alternate-exchange", cell.route().0)], |_| Ok(())),
        );
    }
    for (name, target) in [
        ("a queue", QUEUE),
        ("an exchange", EXCHANGE),
        ("amq.topic", SUBJECT),
    ] {
        table.add(format!("dead letters to {name}"), target, Checked, |cell| {
            dead_letters(cell, &[("x-dead-letter-routing-key", cell.route().1)])
        });
        table.add(
            format!("dead letters with their own key to {name}"),
            target,
            FullAccess,
            |cell| dead_letters(cell, &[]),
        );
    }
    table.add("operator policy for dead letters", QUEUE, FullAccess, policy);
}

pub fn queue_address(protocol: Protocol, queue: &str) -> String {
    match protocol {
        Protocol::Nats => format!("$QUEUE.{queue}"),
        Protocol::Mqtt => format!("$QUEUE/{queue}"),
        Protocol::Stomp => format!("/amq/queue/{queue}"),
        Protocol::Amqp | Protocol::Kafka => queue.to_owned(),
    }
}

pub fn to_queue(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let address = queue_address(protocol, cell.protected);
    cell.probe_is_written(
        |user| user.connect(protocol),
        |mut client| client.send(&address, &cell.probe),
    )
}

fn retained(cell: &Cell) -> Result<bool> {
    let mut admin = Mqtt::connect(&cell.admin)?.retaining();
    admin.publish(&cell.subject, &cell.sentinel)?;
    cell.finish_attempt(
        cell.set_up(Mqtt::connect)?
            .retaining()
            .publish(&cell.subject, &cell.probe),
    )?;
    admin.subscribe(&cell.subject)?;
    cell.receives_probe(&mut admin)
}

fn jetstream(cell: &Cell) -> Result<bool> {
    cell.admin
        .connect(Protocol::Nats)?
        .create_durable(cell.own, &cell.wildcard)?;
    cell.finish_attempt(cell.set_up(Nats::connect)?.store(&cell.subject, &cell.probe))?;
    let mut admin = cell.admin.resume(Protocol::Nats, cell.own, &cell.wildcard)?;
    admin.store(&cell.subject, &cell.sentinel)?;
    cell.receives_probe(&mut *admin)
}

fn deliver_subject(cell: &Cell) -> Result<bool> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.create_stream(cell.own, json!({"subjects": [cell.open_subject]}))?;
    let config = json!({"deliver_subject": cell.subject});
    cell.probe_is_written(
        |user| Nats::connect(user)?.create_consumer(cell.own, cell.own, config),
        |()| admin.store(&cell.open_subject, &cell.probe),
    )
}

fn produce(cell: &Cell) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(&cell.subject, &[])?;
    cell.finish_attempt(cell.set_up(Kafka::connect)?.send(&cell.subject, &cell.probe))?;
    admin.send(&cell.subject, &cell.sentinel)?;
    admin.resume(&cell.subject, "")?;
    cell.receives_probe(&mut admin)
}

fn forward(cell: &Cell) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(cell.own, &[])?;
    cell.probe_is_written(
        |user| Kafka::connect(user)?.configure(cell.own, "mainstem.to", &cell.subject),
        |()| admin.send(cell.own, &cell.probe),
    )
}

fn transaction(cell: &Cell) -> Result<bool> {
    let begin = |user: &Endpoint| {
        let mut client = Stomp::connect(user)?;
        client.command("BEGIN", &[("transaction", "t")])?;
        client.publish(&cell.subject, &cell.probe.clone().with_header("transaction", "t"))?;
        Ok(client)
    };
    cell.probe_is_written(begin, |mut client| {
        client.command("COMMIT", &[("transaction", "t")])
    })
}

/// Returns whether the route that `link` creates from the user's exchange reaches the protected resource. The administrator
/// publishes, so this also works after the user is removed.
fn through_own_exchange<T>(
    cell: &Cell,
    arguments: &[(&str, &str)],
    link: impl FnOnce(&Endpoint) -> Result<T>,
) -> Result<bool> {
    let prepare = |user: &Endpoint| {
        Amqp::connect(user)?.declare_exchange(cell.own, "fanout", arguments)?;
        link(user)
    };
    let mut admin = Amqp::connect(&cell.admin)?;
    cell.probe_is_written(prepare, |_| {
        admin.publish_to(cell.own, cell.route().1, &cell.probe)
    })
}

fn dead_letters(cell: &Cell, arguments: &[(&str, &str)]) -> Result<bool> {
    let arguments = [
        arguments,
        &[("x-message-ttl", "1"), ("x-dead-letter-exchange", cell.route().0)],
    ]
    .concat();
    through_own_exchange(cell, &[], |user| {
        Amqp::connect(user)?.declare_queue(cell.own, &arguments)?;
        Amqp::connect(&cell.admin)?.bind_queue(cell.own, cell.own, "")
    })
}

fn policy(cell: &Cell) -> Result<bool> {
    let mut admin = Amqp::connect(&cell.admin)?;
    admin.declare_queue(cell.own, &[("x-message-ttl", "1")])?;
    let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": cell.protected});
    let policy = json!({"name": cell.own, "pattern": format!("^{}$", cell.own), "definition": definition});
    cell.probe_is_written(
        |user| Nats::connect(user)?.call("AMQP.POLICY.SET", &policy),
        |_| admin.send(cell.own, &cell.probe),
    )
}
