//! Permission matrix entries for publishing and reading through the HTTP gateway.

use anyhow::{Context, Result};
use mainstem_tests::http;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Mqtt, Nats, Protocol};
use serde_json::{Value, json};

use super::cell::Cell;
use super::disruption::Disruption;
use super::rules::AccessPolicy::{Checked, Closed, Filtered};
use super::{AccessPathTable, internal, reads, writes};

/// For paths whose name has this prefix, [`Endpoint::connect`] connects the user through the gateway.
pub const GATEWAY_PATH_PREFIX: &str = "HTTP";

pub fn add_paths(table: &mut AccessPathTable) {
    for protocol in Protocol::SUBJECT_BASED {
        table.add(
            format!("HTTP {protocol} publish"),
            writes::WRITE_SUBJECT,
            Checked,
            move |cell| {
                cell.probe_is_written(
                    |user| user.connect(protocol),
                    |mut client| client.publish(&cell.subject, &cell.probe),
                )
            },
        );
    }
    for protocol in [Protocol::Nats, Protocol::Amqp, Protocol::Stomp] {
        table.add(
            format!("HTTP {protocol} publish to a queue"),
            writes::WRITE_QUEUE,
            Checked,
            move |cell| writes::write_to_queue(cell, protocol),
        );
    }
    table.add(
        "HTTP publish to an exchange",
        writes::WRITE_EXCHANGE,
        Checked,
        |cell| {
            cell.probe_is_written(
                |_| Ok(()),
                |()| {
                    send(
                        &cell.user,
                        "POST",
                        &format!("amqp/exchanges/{}", cell.protected_name),
                        &cell.probe.body,
                    )
                },
            )
        },
    );
    table.add(
        "HTTP publish to internal subjects",
        writes::WRITE_SUBJECT,
        Closed,
        |cell| internal::overwrite_internal_state(cell, Protocol::Nats),
    );
    table.add("HTTP forged origin", writes::WRITE_SUBJECT, Closed, |cell| {
        internal::forge_origin(cell, Protocol::Nats)
    });
    table.add("HTTP request", writes::WRITE_SUBJECT, Checked, probe_via_request);
    table.add(
        "HTTP transaction",
        writes::WRITE_SUBJECT,
        Checked,
        probe_via_transaction,
    );
    table.add("HTTP will", writes::WRITE_SUBJECT, Checked, probe_via_will);
    for protocol in [Protocol::Nats, Protocol::Mqtt, Protocol::Stomp] {
        table.add(
            format!("HTTP {protocol} wildcard"),
            reads::READ_SUBJECT,
            Filtered,
            move |cell| reads::read_via_subscription(cell, protocol, &cell.wildcard),
        );
    }
    for protocol in [Protocol::Amqp, Protocol::Stomp] {
        table.add_stored(
            format!("HTTP {protocol} durable destination"),
            reads::READ_SUBJECT,
            Checked,
            move |cell| {
                reads::probe_reaches_own_queue(cell, |user| {
                    user.connect(protocol)?
                        .create_durable(cell.permitted_name, &cell.wildcard)
                })
            },
        );
    }
    for path in ["amqp/queues", "stomp/queue"] {
        table
            .add(
                format!("HTTP read of {path}"),
                reads::READ_QUEUE,
                Checked,
                move |cell| {
                    cell.declare_protected()?;
                    read_with_cursor(cell, &format!("{path}/{}?", cell.protected_name), || {
                        Amqp::connect(&cell.admin)?.send(cell.protected_name, &cell.probe)
                    })
                },
            )
            .across(&[Disruption::Expiry]);
    }
    for query in ["queue=group", "durable=reader", "replay=all"] {
        table
            .add(
                format!("HTTP read with {query}"),
                reads::READ_SUBJECT,
                Checked,
                move |cell| {
                    Nats::connect(&cell.admin)?.prepare(cell.permitted_name)?;
                    read_with_cursor(cell, &format!("nats/{}?{query}", cell.subject), || {
                        Nats::connect(&cell.admin)?.store(&cell.subject, &cell.probe)
                    })
                },
            )
            .across(&[Disruption::Expiry]);
    }
    table.add("HTTP retained message", reads::READ_SUBJECT, Checked, |cell| {
        Mqtt::connect(&cell.admin)?
            .retaining()
            .publish(&cell.subject, &cell.probe)?;
        cell.set_up(|_| Ok(()))?;
        cell.reveals_probe(send(
            &cell.user,
            "GET",
            &format!("mqtt/topics/{}", cell.subject.replace('.', "/")),
            "",
        ))
    });
}

fn send(user: &Endpoint, method: &str, path: &str, body: &str) -> Result<Value> {
    let client = http::Client::new(user.gateway.context("no gateway")?).login(&user.user, &user.password);
    client.send(method, &format!("/v1/{path}"), body.as_bytes())?.ok()
}

fn read_with_cursor(cell: &Cell, path: &str, publish: impl FnOnce() -> Result<()>) -> Result<bool> {
    let first = cell.set_up(|user| send(user, "GET", &format!("{path}&keep=2m&wait=0"), ""))?;
    publish()?;
    cell.reveals_probe(send(
        &cell.relayed_user,
        "GET",
        &format!("{path}&after={}", first["cursor"].as_str().context("no cursor")?),
        "",
    ))
}

fn probe_via_request(cell: &Cell) -> Result<bool> {
    // Create a stream whose PubAck serves as the response.
    Nats::connect(&cell.admin)?.prepare(cell.permitted_name)?;
    cell.probe_is_written(
        |_| Ok(()),
        |()| {
            send(
                &cell.user,
                "PUT",
                &format!("nats/{}", cell.subject),
                &cell.probe.body,
            )
        },
    )
}

fn probe_via_transaction(cell: &Cell) -> Result<bool> {
    let begin = |user: &Endpoint| {
        let query = format!(
            "transaction={}",
            send(user, "PUT", "stomp/begin", "")?["transaction"]
                .as_str()
                .context("no transaction")?
        );
        send(
            user,
            "POST",
            &format!("stomp/topic/{}?{query}", cell.subject),
            &cell.probe.body,
        )?;
        Ok(query)
    };
    cell.probe_is_written(begin, |query| {
        send(&cell.relayed_user, "PUT", &format!("stomp/commit?{query}"), "")
    })
}

fn probe_via_will(cell: &Cell) -> Result<bool> {
    let session = json!({ "clean": true, "will": { "topic": cell.subject.replace('.', "/"), "data": cell.probe.body } });
    // Taking over the session publishes its will.
    cell.probe_is_written(
        |user| {
            send(
                user,
                "PUT",
                &format!("mqtt/sessions/{}", cell.permitted_name),
                &session.to_string(),
            )
        },
        |_| Mqtt::session(&cell.user, cell.permitted_name),
    )
}
