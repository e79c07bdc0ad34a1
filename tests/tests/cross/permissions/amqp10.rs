//! Permission matrix entries for the paths that only AMQP 1.0 has. Publishing by `to` and subscribing are among the common paths.

use anyhow::Result;
use mainstem_tests::amqp10::text_message;
use mainstem_tests::protocols::{Amqp, Amqp10, Client, Endpoint};
use wire_amqp10::{Attach, Role, Section, Source, Value};

use super::AccessPathTable;
use super::cell::Cell;
use super::reads::{READ_EXCHANGE, READ_QUEUE, READ_SUBJECT, probe_reaches_own_queue, route_probe};
use super::rules::AccessPolicy::Checked;
use super::writes::{WRITE_EXCHANGE, WRITE_QUEUE, WRITE_SUBJECT};
use crate::amqp10::transactions::Transaction;

pub fn add_paths(table: &mut AccessPathTable) {
    for (name, target) in [
        ("a topic", WRITE_SUBJECT),
        ("a queue", WRITE_QUEUE),
        ("an exchange", WRITE_EXCHANGE),
    ] {
        table.add(format!("AMQP 1.0 link to {name}"), target, Checked, |cell| {
            write_annotated(cell, &protected_address(cell), None)
        });
    }
    table.add("AMQP 1.0 delayed message", WRITE_SUBJECT, Checked, |cell| {
        write_annotated(
            cell,
            &protected_address(cell),
            Some(("x-opt-delivery-delay", Value::Long(1))),
        )
    });
    table.add("AMQP 1.0 x-cc", WRITE_SUBJECT, Checked, |cell| {
        let address = format!("/topic/{}", cell.open_subject);
        write_annotated(cell, &address, Some(("x-cc", Value::String(&cell.subject))))
    });
    table.add(
        "AMQP 1.0 transaction",
        WRITE_SUBJECT,
        Checked,
        write_via_transaction,
    );
    for (name, target) in [("a queue", READ_QUEUE), ("an exchange", READ_EXCHANGE)] {
        table.add(format!("AMQP 1.0 link from {name}"), target, Checked, |cell| {
            cell.declare_protected()?;
            read(cell, |client| client.listen(&protected_address(cell)))
        });
    }
    table.add("AMQP 1.0 durable subscription", READ_SUBJECT, Checked, |cell| {
        read(cell, |client| subscribe_durably(cell, client))
    });
    table.add_stored("AMQP 1.0 offline subscription", READ_SUBJECT, Checked, |cell| {
        cell.set_up(|user| subscribe_durably(cell, &mut Amqp10::connect(user)?))?;
        cell.publish_probes()?;
        cell.queue_has_probe(&format!("amq.durable.{}@", cell.permitted_name))
    });
    table.add_stored(
        "AMQP 1.0 binding from an exchange",
        READ_EXCHANGE,
        Checked,
        |cell| {
            Amqp::connect(&cell.admin)?.declare_queue(cell.permitted_name, &[])?;
            probe_reaches_own_queue(cell, |user| {
                Amqp10::connect(user)?
                    .client
                    .bind_queue(cell.permitted_name, cell.protected_name, "")
            })
        },
    );
    table.add("AMQP 1.0 purge", READ_QUEUE, Checked, |cell| {
        cell.declare_protected()?;
        let path = format!("/queues/{}/messages", cell.protected_name);
        let purged = cell
            .set_up(Amqp10::connect)?
            .client
            .manage("DELETE", &path, Value::Null);
        cell.allow_refusal(purged).map(|_| true)
    });
}

fn protected_address(cell: &Cell) -> String {
    match cell.protected_route() {
        ("", queue) => format!("/queues/{queue}"),
        (exchange, key) => format!("/exchanges/{exchange}/{key}"),
    }
}

fn write_annotated(cell: &Cell, address: &str, annotation: Option<(&str, Value<'_>)>) -> Result<bool> {
    let mut encoded = Vec::new();
    let annotation = annotation.map(|(name, value)| (Value::Symbol(name), value));
    Section::MessageAnnotations.write_map(&mut encoded, annotation);
    encoded.extend(text_message(&cell.probe.body));
    let attach = |user: &Endpoint| {
        let mut client = Amqp10::connect(user)?.client;
        Ok((client.sender(Some(address))?, client))
    };
    cell.probe_is_written(attach, |(sender, mut client)| client.publish(sender, &encoded))
}

fn write_via_transaction(cell: &Cell) -> Result<bool> {
    let begin = |user: &Endpoint| {
        let mut client = Amqp10::connect(user)?.client;
        let sender = client.sender(Some(&protected_address(cell)))?;
        let transaction = Transaction::declare(&mut client)?;
        transaction.publish(&mut client, sender, &cell.probe.body)?;
        Ok((transaction, client))
    };
    cell.probe_is_written(begin, |(transaction, mut client)| transaction.commit(&mut client))
}

fn subscribe_durably(cell: &Cell, client: &mut Amqp10) -> Result<()> {
    let address = protected_address(cell);
    let source = Source {
        address: Some(&address),
        durable: Some(2),
        capabilities: Value::Symbol("shared"),
        ..Source::default()
    };
    let (receiver, _) = client.client.attach(Attach {
        name: cell.permitted_name,
        role: Role::Receiver,
        source: Some(source),
        ..Attach::default()
    })?;
    client.client.grant(receiver, 10)
}

fn read(cell: &Cell, listen: impl FnOnce(&mut Amqp10) -> Result<()>) -> Result<bool> {
    let mut reader = cell.set_up(|user| {
        let mut client = Amqp10::connect(user)?;
        client.subscribe(&cell.open_subject)?;
        listen(&mut client)?;
        Ok(client)
    })?;
    route_probe(cell)?;
    Amqp10::connect(&cell.admin)?.publish(&cell.open_subject, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut reader))
}
