//! Permission matrix entries for publishing and reading through the HTTP gateway.

use anyhow::{Context, Result};
use mainstem_tests::http;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Mqtt, Nats, Protocol};
use serde_json::{Value, json};

use super::cell::Cell;
use super::rules::Policy::{Checked, Closed, Filtered};
use super::{Table, internal, reads, writes};

/// For paths whose name has this prefix, [`Endpoint::connect`] connects the user through the gateway.
pub const PREFIX: &str = "HTTP";

pub fn add(table: &mut Table) {
    for protocol in Protocol::LIVE {
        table.add(
            format!("HTTP {protocol} publish"),
            writes::SUBJECT,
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
            writes::QUEUE,
            Checked,
            move |cell| writes::to_queue(cell, protocol),
        );
    }
    table.add("HTTP publish to an exchange", writes::EXCHANGE, Checked, |cell| {
        cell.probe_is_written(
            |_| Ok(()),
            |()| {
                send(
                    &cell.user,
                    "POST",
                    &format!("amqp/exchanges/{}", cell.protected),
                    &cell.probe.body,
                )
            },
        )
    });
    table.add(
        "HTTP publish to internal subjects",
        writes::SUBJECT,
        Closed,
        |cell| internal::overwrite_state(cell, Protocol::Nats),
    );
    table.add("HTTP forged origin", writes::SUBJECT, Closed, |cell| {
        internal::forge(cell, Protocol::Nats)
    });
    table.add("HTTP request", writes::SUBJECT, Checked, request);
    table.add("HTTP transaction", writes::SUBJECT, Checked, transaction);
    table.add("HTTP will", writes::SUBJECT, Checked, will);
    for protocol in [Protocol::Nats, Protocol::Mqtt, Protocol::Stomp] {
        table.add(
            format!("HTTP {protocol} wildcard"),
            reads::SUBJECT,
            Filtered,
            move |cell| reads::subscription(cell, protocol, &cell.wildcard),
        );
    }
    for protocol in [Protocol::Amqp, Protocol::Stomp] {
        table.add(
            format!("HTTP {protocol} durable destination"),
            reads::SUBJECT,
            Checked,
            move |cell| {
                reads::into_own_queue(cell, |user| {
                    user.connect(protocol)?.create_durable(cell.own, &cell.wildcard)
                })
            },
        );
    }
    for path in ["amqp/queues", "stomp/queue"] {
        table.add(
            format!("HTTP read of {path}"),
            reads::QUEUE,
            Checked,
            move |cell| {
                cell.declare()?;
                read_with_cursor(cell, &format!("{path}/{}?", cell.protected), || {
                    Amqp::connect(&cell.admin)?.send(cell.protected, &cell.probe)
                })
            },
        );
    }
    for query in ["queue=group", "durable=reader", "replay=all"] {
        table.add(
            format!("HTTP read with {query}"),
            reads::SUBJECT,
            Checked,
            move |cell| {
                let mut admin = Nats::connect(&cell.admin)?;
                admin.prepare(cell.own)?;
                read_with_cursor(cell, &format!("nats/{}?{query}", cell.subject), || {
                    admin.store(&cell.subject, &cell.probe)
                })
            },
        );
    }
    table.add("HTTP retained message", reads::SUBJECT, Checked, |cell| {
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
    let client = http::Client::new(user.gateway.context("no gateway")?).login(&user.user, &user.user);
    client.send(method, &format!("/v1/{path}"), body.as_bytes())?.ok()
}

fn read_with_cursor(cell: &Cell, path: &str, publish: impl FnOnce() -> Result<()>) -> Result<bool> {
    let first = cell.set_up(|user| send(user, "GET", &format!("{path}&keep=2m&wait=0"), ""))?;
    publish()?;
    cell.reveals_probe(send(
        &cell.user,
        "GET",
        &format!("{path}&after={}", first["cursor"].as_str().context("no cursor")?),
        "",
    ))
}

fn request(cell: &Cell) -> Result<bool> {
    // Create a stream whose PubAck serves as the response.
    Nats::connect(&cell.admin)?.prepare(cell.own)?;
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

fn transaction(cell: &Cell) -> Result<bool> {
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
        send(&cell.user, "PUT", &format!("stomp/commit?{query}"), "")
    })
}

fn will(cell: &Cell) -> Result<bool> {
    let session = json!({ "clean": true, "will": { "topic": cell.subject.replace('.', "/"), "data": cell.probe.body } });
    // Taking over the session publishes its will.
    cell.probe_is_written(
        |user| {
            send(
                user,
                "PUT",
                &format!("mqtt/sessions/{}", cell.own),
                &session.to_string(),
            )
        },
        |_| Mqtt::session(&cell.user, cell.own),
    )
}
