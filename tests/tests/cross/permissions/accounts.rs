//! Permission test cases for subject mappings and imports. Permissions apply to a mapping's destination subject, and to an
//! import's subject in the importing account.

use anyhow::Result;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Kafka, Mqtt, Nats, Protocol};
use serde_json::{Value, json};

use super::AccessPathTable;
use super::cell::Cell;
use super::reads::{READ_SUBJECT, subscribe};
use super::rules::AccessPolicy::{Checked, Filtered};
use super::writes::WRITE_SUBJECT;
use crate::cross::brokers::user;

/// Test cases whose name has this prefix use the account [`TENANT`], because the global account cannot have imports.
pub const IMPORT_PATH_PREFIX: &str = "import:";
/// The importing account. It and the exporting account `PROVIDER` each have an unrestricted user of the same name.
pub const TENANT: &str = "tenant";
const PROVIDER: &str = "provider";

/// Adds the mapping, the accounts and their users to the `auth` section.
pub fn configure(auth: &mut Value) {
    auth["mappings"] = json!([{"source": "old.*.*", "destination": "$1.$2"}]);
    auth["accounts"] = json!([
        {"name": PROVIDER, "exports": [{"service": "in.>"}, {"stream": "out.>"}]},
        {"name": TENANT, "imports": [
            {"service": "in.*.*", "account": PROVIDER, "to": "*.*"},
            {"stream": "out.*.*", "account": PROVIDER, "to": "$1.$2"},
        ]},
    ]);
    for name in [TENANT, PROVIDER] {
        let mut entry = user(name);
        entry["account"] = name.into();
        auth["users"]
            .as_array_mut()
            .into_iter()
            .for_each(|users| users.push(entry.take()));
    }
}

pub fn add_paths(table: &mut AccessPathTable) {
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        table.add(
            format!("{protocol} mapped publish"),
            WRITE_SUBJECT,
            Checked,
            move |cell| {
                cell.probe_is_written(
                    |user| user.connect(protocol),
                    |mut client| client.publish(&mapped(cell), &cell.probe),
                )
            },
        );
    }
    table.add("MQTT mapped will", WRITE_SUBJECT, Checked, |cell| {
        cell.probe_is_written(
            |user| Mqtt::with_will(user, &mapped(cell), &cell.probe),
            Mqtt::disconnect,
        )
    });
    table.add(
        "Kafka mapped mainstem.to",
        WRITE_SUBJECT,
        Checked,
        write_via_mapped_forwarding,
    );
    table.add(
        "mapped dead letters",
        WRITE_SUBJECT,
        Checked,
        write_via_mapped_dead_letters,
    );
    for protocol in [Protocol::Nats, Protocol::Amqp] {
        let name = format!("{IMPORT_PATH_PREFIX} {protocol} publish to a service");
        table.add(name, WRITE_SUBJECT, Checked, move |cell| {
            write_to_service(cell, protocol)
        });
    }
    for protocol in [Protocol::Nats, Protocol::Mqtt] {
        let name = format!("{IMPORT_PATH_PREFIX} {protocol} wildcard on a stream");
        table.add(name, READ_SUBJECT, Filtered, move |cell| {
            read_from_stream(cell, protocol)
        });
    }
}

/// Returns the source subject that the broker maps to the subject whose permissions are tested.
fn mapped(cell: &Cell) -> String {
    format!("old.{}", cell.subject)
}

fn write_via_mapped_forwarding(cell: &Cell) -> Result<bool> {
    Kafka::connect(&cell.admin)?.create_topic(cell.permitted_name, &[])?;
    cell.probe_is_written(
        |user| Kafka::connect(user)?.configure(cell.permitted_name, "mainstem.to", &mapped(cell)),
        |()| Kafka::connect(&cell.admin)?.send(cell.permitted_name, &cell.probe),
    )
}

fn write_via_mapped_dead_letters(cell: &Cell) -> Result<bool> {
    let key = mapped(cell);
    let arguments = [
        ("x-message-ttl", "1"),
        ("x-dead-letter-exchange", "amq.topic"),
        ("x-dead-letter-routing-key", &key),
    ];
    cell.probe_is_written(
        |user| Amqp::connect(user)?.declare_queue(cell.permitted_name, &arguments),
        |_| Amqp::connect(&cell.admin)?.send(cell.permitted_name, &cell.probe),
    )
}

/// Connects as `name` to the same node as the user under test, so that no subscription has to propagate between nodes.
fn connect_as(cell: &Cell, name: &str) -> Result<Nats> {
    Nats::connect(&Endpoint {
        user: name.to_owned(),
        password: name.to_owned(),
        ..cell.user.clone()
    })
}

fn write_to_service(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let mut service = connect_as(cell, PROVIDER)?;
    service.subscribe(&format!("in.{}", cell.subject))?;
    let mut client = cell.set_up(|user| user.connect(protocol))?;
    cell.finish_attempt(client.publish(&cell.subject, &cell.probe))?;
    connect_as(cell, TENANT)?.publish(&cell.subject, &cell.sentinel)?;
    cell.receives_probe(&mut service)
}

fn read_from_stream(cell: &Cell, protocol: Protocol) -> Result<bool> {
    let mut reader = cell.set_up(|user| subscribe(cell, user.connect(protocol)?, &cell.wildcard))?;
    let mut provider = connect_as(cell, PROVIDER)?;
    provider.publish(&format!("out.{}", cell.subject), &cell.probe)?;
    cell.await_permitted_cases();
    provider.publish(&format!("out.{}", cell.open_subject), &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}
