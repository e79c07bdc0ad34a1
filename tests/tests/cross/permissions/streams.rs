//! Permission test cases for streams that forward messages with their owner's permissions, and for consumers that cannot
//! redeliver a message that a reader was denied.

use anyhow::Result;
use mainstem_tests::protocols::{Client, Endpoint, Message, Nats, Property};
use serde_json::{Value, json};

use super::AccessPathTable;
use super::cell::Cell;
use super::reads::READ_SUBJECT;
use super::rules::AccessPolicy::{Checked, UnlessDenied};
use super::stored::source_has_copied;
use super::writes::WRITE_SUBJECT;

pub fn add_paths(table: &mut AccessPathTable) {
    table.add_stored(
        "JetStream republishing",
        WRITE_SUBJECT,
        Checked,
        write_via_republishing,
    );
    table.add_stored("JetStream source", READ_SUBJECT, UnlessDenied, read_via_source);
    table.add_stored(
        "JetStream deliver group",
        READ_SUBJECT,
        UnlessDenied,
        read_via_deliver_group,
    );
    table.add_stored(
        "JetStream waiting pull",
        READ_SUBJECT,
        UnlessDenied,
        read_via_waiting_pull,
    );
}

fn write_via_republishing(cell: &Cell) -> Result<bool> {
    let republish = json!({"src": cell.open_subject, "dest": cell.subject});
    let config = json!({"subjects": [cell.open_subject], "republish": republish});
    cell.probe_is_written(
        |user| Nats::connect(user)?.create_stream(cell.permitted_name, config),
        |()| Nats::connect(&cell.admin)?.store(&cell.open_subject, &cell.probe),
    )
}

fn read_via_source(cell: &Cell) -> Result<bool> {
    Nats::connect(&cell.admin)?.create_stream(cell.protected_name, json!({"subjects": [cell.subject]}))?;
    let config = json!({"subjects": [cell.open_subject], "sources": [{"name": cell.protected_name}]});
    cell.set_up(|user| Nats::connect(user)?.create_stream(cell.permitted_name, config))?;
    Nats::connect(&cell.admin)?.store(&cell.subject, &cell.probe)?;
    cell.await_permitted_cases();
    source_has_copied(cell, cell.permitted_name)
}

fn read_via_deliver_group(cell: &Cell) -> Result<bool> {
    let inbox = format!("_INBOX.{}", cell.permitted_name);
    let config = json!({"deliver_subject": inbox, "deliver_group": "group"});
    probe_is_used_up(cell, config, |endpoint| {
        let mut client = Nats::connect(endpoint)?;
        client.join_queue_group(&inbox, "group")?;
        Ok(client)
    })
}

fn read_via_waiting_pull(cell: &Cell) -> Result<bool> {
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.{0}.{0}", cell.permitted_name);
    probe_is_used_up(cell, json!({}), |endpoint| {
        let mut client = Nats::connect(endpoint)?;
        let pull = Message::new("2").with(Property::ReplyTo, client.inbox()?);
        client.publish(&next, &pull)?;
        Ok(client)
    })
}

/// Returns whether the user receives the test message from a consumer without acknowledgements. If the user is denied, the
/// message must remain for the next reader.
fn probe_is_used_up(
    cell: &Cell,
    mut config: Value,
    read: impl Fn(&Endpoint) -> Result<Nats>,
) -> Result<bool> {
    let name = cell.permitted_name;
    let mut admin = Nats::connect(&cell.admin)?;
    admin.prepare(name)?;
    config["durable_name"] = name.into();
    config["ack_policy"] = "none".into();
    admin.call(
        &format!("CONSUMER.CREATE.{name}.{name}"),
        &json!({"stream_name": name, "config": config}),
    )?;
    let reader = cell.set_up(&read)?;
    let mut reader = cell.allow_refusal(cell.reconnect(reader, || read(&cell.user)))?;
    let mut admin = Nats::connect(&cell.admin)?;
    admin.store(&cell.subject, &cell.probe)?;
    if cell.case.is_permitted() {
        return cell.receives_probe(&mut reader);
    }
    cell.await_permitted_cases();
    admin.store(&cell.open_subject, &cell.sentinel)?;
    let mut next_reader = read(&cell.admin)?;
    drop(reader);
    Ok(!cell.receives_probe(&mut next_reader)?)
}
