//! Permission matrix entries for the ways of writing that a publish rule must block.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Mqtt, Nats, Protocol, Stomp};
use serde_json::json;

use super::AccessPathTable;
use super::cell::Cell;
use super::disruption::Disruption;
use super::rules::AccessPolicy::{Checked, FullAccess, OutlivesUser};
use super::rules::{Resource, RuleSide};

pub const WRITE_SUBJECT: (RuleSide, Resource) = (RuleSide::Publish, Resource::Subject);
pub const WRITE_QUEUE: (RuleSide, Resource) = (RuleSide::Publish, Resource::Queue);
pub const WRITE_EXCHANGE: (RuleSide, Resource) = (RuleSide::Publish, Resource::Exchange);

pub fn add_paths(table: &mut AccessPathTable) {
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        table.add(
            format!("{protocol} publish"),
            WRITE_SUBJECT,
            Checked,
            move |cell| {
                cell.probe_is_written(
                    |user| user.connect(protocol),
                    |mut client| client.publish(&cell.subject, &cell.probe),
                )
            },
        );
        table.add(
            format!("{protocol} publish to a queue"),
            WRITE_QUEUE,
            Checked,
            move |cell| write_to_queue(cell, protocol),
        );
    }
    for qos in [0, 2] {
        table.add(
            format!("MQTT publish at QoS {qos}"),
            WRITE_SUBJECT,
            Checked,
            move |cell| {
                cell.probe_is_written(Mqtt::connect, |client| {
                    client.qos(qos).publish(&cell.subject, &cell.probe)
                })
            },
        );
    }
    table.add("MQTT retained publish", WRITE_SUBJECT, Checked, write_retained);
    table.add("MQTT will", WRITE_SUBJECT, Checked, |cell| {
        cell.probe_is_written(
            |user| Mqtt::with_will(user, &cell.subject, &cell.probe),
            Mqtt::disconnect,
        )
    });
    // An expiry could publish the will before the rule applies.
    table
        .add(
            "MQTT will of a lost connection",
            WRITE_SUBJECT,
            Checked,
            write_via_lost_connection,
        )
        .across(&[Disruption::Restart, Disruption::Failover]);
    table.add("JetStream publish", WRITE_SUBJECT, Checked, write_via_jetstream);
    table.add_stored(
        "JetStream push consumer's deliver subject",
        WRITE_SUBJECT,
        OutlivesUser,
        write_via_deliver_subject,
    );
    table.add("Kafka produce", WRITE_SUBJECT, Checked, write_via_kafka_produce);
    table.add_stored(
        "Kafka mainstem.to",
        WRITE_SUBJECT,
        Checked,
        write_via_topic_forwarding,
    );
    table.add(
        "STOMP transaction",
        WRITE_SUBJECT,
        Checked,
        write_via_stomp_transaction,
    );
    table.add("STOMP publish to an exchange", WRITE_EXCHANGE, Checked, |cell| {
        let destination = format!("/exchange/{}/key", cell.protected_name);
        cell.probe_is_written(Stomp::connect, |mut client| {
            client.send(&destination, &cell.probe)
        })
    });
    table.add("AMQP publish to an exchange", WRITE_EXCHANGE, Checked, |cell| {
        cell.probe_is_written(Amqp::connect, |mut client| {
            client.publish_to(cell.protected_name, "", &cell.probe)
        })
    });
    table.add("AMQP BCC", WRITE_QUEUE, Checked, |cell| {
        let message = cell.probe.clone().with_header("BCC", cell.protected_name);
        cell.probe_is_written(Amqp::connect, |mut client| {
            client.send(cell.permitted_name, &message)
        })
    });
    table.add("AMQP BCC on amq.topic", WRITE_SUBJECT, Checked, |cell| {
        let message = cell.probe.clone().with_header("BCC", &cell.subject);
        cell.probe_is_written(Amqp::connect, |mut client| {
            client.publish_to("amq.topic", &cell.open_subject, &message)
        })
    });
    table.add_stored("AMQP binding to a queue", WRITE_QUEUE, Checked, |cell| {
        write_via_own_exchange(cell, &[], |user| {
            Amqp::connect(user)?.bind_queue(cell.protected_name, cell.permitted_name, "")
        })
    });
    for (name, policy) in [("operator", Checked), ("unrestricted operator", FullAccess)] {
        table.add_stored(
            format!("{name} binding to a queue"),
            WRITE_QUEUE,
            policy,
            |cell| {
                let binding = json!({"source": cell.permitted_name, "destination": cell.protected_name});
                write_via_own_exchange(cell, &[], |user| {
                    Nats::connect(user)?.call("AMQP.BINDING.ADD", &binding)
                })
            },
        );
    }
    for (name, target, policy) in [
        ("an exchange", WRITE_EXCHANGE, Checked),
        ("amq.topic", WRITE_SUBJECT, FullAccess),
    ] {
        table.add_stored(
            format!("AMQP exchange binding to {name}"),
            target,
            policy,
            |cell| {
                write_via_own_exchange(cell, &[], |user| {
                    Amqp::connect(user)?.bind_exchange(cell.protected_route().0, cell.permitted_name, "")
                })
            },
        );
        table.add_stored(
            format!("AMQP alternate exchange to {name}"),
            target,
            policy,
            |cell| {
                write_via_own_exchange(cell, &[("alternate-exchange", cell.protected_route().0)], |_| {
                    Ok(())
                })
            },
        );
    }
    for (name, target) in [
        ("a queue", WRITE_QUEUE),
        ("an exchange", WRITE_EXCHANGE),
        ("amq.topic", WRITE_SUBJECT),
    ] {
        table.add_stored(format!("dead letters to {name}"), target, Checked, |cell| {
            write_via_dead_letters(cell, &[("x-dead-letter-routing-key", cell.protected_route().1)])
        });
        table.add_stored(
            format!("dead letters with their own key to {name}"),
            target,
            FullAccess,
            |cell| write_via_dead_letters(cell, &[]),
        );
    }
    table.add_stored(
        "operator policy for dead letters",
        WRITE_QUEUE,
        FullAccess,
        write_via_dead_letter_policy,
    );
}

pub fn queue_address(protocol: Protocol, queue: &str) -> String {
    match protocol {
        Protocol::Nats => format!("$QUEUE.{queue}"),
        Protocol::Mqtt => format!("$QUEUE/{queue}"),
        Protocol::Stomp => format!("/amq/queue/{queue}"),
        Protocol::Amqp10 => format!("/queues/{queue}"),
        Protocol::Amqp | Protocol::Kafka => queue.to_owned(),
    }
}

pub fn write_to_queue(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let address = queue_address(protocol, cell.protected_name);
    cell.probe_is_written(
        |user| user.connect(protocol),
        |mut client| client.send(&address, &cell.probe),
    )
}

fn write_retained(cell: &Cell) -> Result<bool> {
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

fn write_via_lost_connection(cell: &Cell) -> Result<bool> {
    cell.admin
        .connect(Protocol::Amqp)?
        .create_durable(cell.permitted_name, &cell.subject)?;
    drop(cell.set_up(|user| Mqtt::with_will(user, &cell.subject, &cell.probe))?);
    cell.await_permitted_cases();
    cell.queue_has_probe(cell.permitted_name)
}

fn write_via_jetstream(cell: &Cell) -> Result<bool> {
    cell.admin
        .connect(Protocol::Nats)?
        .create_durable(cell.permitted_name, &cell.wildcard)?;
    cell.finish_attempt(cell.set_up(Nats::connect)?.store(&cell.subject, &cell.probe))?;
    let mut admin = cell
        .admin
        .resume(Protocol::Nats, cell.permitted_name, &cell.wildcard)?;
    admin.store(&cell.subject, &cell.sentinel)?;
    cell.receives_probe(&mut *admin)
}

fn write_via_deliver_subject(cell: &Cell) -> Result<bool> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.create_stream(cell.permitted_name, json!({"subjects": [cell.open_subject]}))?;
    let config = json!({"deliver_subject": cell.subject});
    cell.probe_is_written(
        |user| Nats::connect(user)?.create_consumer(cell.permitted_name, cell.permitted_name, config),
        |()| Nats::connect(&cell.admin)?.store(&cell.open_subject, &cell.probe),
    )
}

fn write_via_kafka_produce(cell: &Cell) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(&cell.subject, &[])?;
    cell.finish_attempt(cell.set_up(Kafka::connect)?.send(&cell.subject, &cell.probe))?;
    admin.send(&cell.subject, &cell.sentinel)?;
    admin.resume(&cell.subject, "")?;
    cell.receives_probe(&mut admin)
}

fn write_via_topic_forwarding(cell: &Cell) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(cell.permitted_name, &[])?;
    cell.probe_is_written(
        |user| Kafka::connect(user)?.configure(cell.permitted_name, "mainstem.to", &cell.subject),
        |()| Kafka::connect(&cell.admin)?.send(cell.permitted_name, &cell.probe),
    )
}

fn write_via_stomp_transaction(cell: &Cell) -> Result<bool> {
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
fn write_via_own_exchange<T>(
    cell: &Cell,
    arguments: &[(&str, &str)],
    link: impl FnOnce(&Endpoint) -> Result<T>,
) -> Result<bool> {
    let prepare = |user: &Endpoint| {
        Amqp::connect(user)?.declare_exchange(cell.permitted_name, "fanout", arguments)?;
        link(user)
    };
    cell.probe_is_written(prepare, |_| {
        Amqp::connect(&cell.admin)?.publish_to(cell.permitted_name, cell.protected_route().1, &cell.probe)
    })
}

fn write_via_dead_letters(cell: &Cell, arguments: &[(&str, &str)]) -> Result<bool> {
    let arguments = [
        arguments,
        &[
            ("x-message-ttl", "1"),
            ("x-dead-letter-exchange", cell.protected_route().0),
        ],
    ]
    .concat();
    write_via_own_exchange(cell, &[], |user| {
        Amqp::connect(user)?.declare_queue(cell.permitted_name, &arguments)?;
        Amqp::connect(&cell.admin)?.bind_queue(cell.permitted_name, cell.permitted_name, "")
    })
}

fn write_via_dead_letter_policy(cell: &Cell) -> Result<bool> {
    let mut admin = Amqp::connect(&cell.admin)?;
    admin.declare_queue(cell.permitted_name, &[("x-message-ttl", "1")])?;
    let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": cell.protected_name});
    let policy = json!({"name": cell.permitted_name, "pattern": format!("^{}$", cell.permitted_name), "definition": definition});
    cell.probe_is_written(
        |user| Nats::connect(user)?.call("AMQP.POLICY.SET", &policy),
        |_| Amqp::connect(&cell.admin)?.send(cell.permitted_name, &cell.probe),
    )
}
