//! The `receive` span of a PUBLISH.

use front_common::address;
use mainstem_core::Conn;
use mainstem_core::telemetry::{Arrival, Receive};
use wire_mqtt::{Property, Publish};

use super::PublishSummary;
use crate::connection::Connection;

pub(super) fn receive(
    connection: &Connection,
    conn: &Conn,
    (topic, packet): (&str, &Publish<'_>),
    summary: &PublishSummary,
) -> Receive {
    if !connection.info.may_be_traced() {
        return Receive::default();
    }
    let fields = || {
        packet.properties.iter().filter_map(|property| match property {
            Property::User(name, value) => Some((name.as_bytes(), value.as_bytes())),
            _ => None,
        })
    };
    let message = Arrival::of_fields(fields(), summary.bytes - packet.payload.len(), packet.payload);
    Receive::begin(&connection.local.worker, conn, message, || {
        let mut subject = Vec::with_capacity(topic.len());
        address::to_subject(topic.as_bytes(), &mut subject);
        subject
    })
    .labelled(fields())
}
