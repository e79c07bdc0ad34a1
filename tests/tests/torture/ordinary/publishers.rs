//! The publishers: one for each protocol and one behind a transform, which wait for acknowledgements, and three that ask for none.

use std::thread::Scope;
use std::time::Duration;

use anyhow::{Result, bail};
use mainstem_tests::amqp::Event;
use mainstem_tests::amqp10::text_message;
use mainstem_tests::protocols::{Amqp10, Endpoint, Message, Protocol, block_on, pause};
use mainstem_tests::{amqp, stomp};
use wire_amqp10::Transfer;

use super::Run;
use super::consumers::UNCONFIRMED;
use super::ledger::Feed;

/// Delay between a publisher's messages.
const INTERVAL: Duration = Duration::from_millis(250);
const UNCONFIRMED_PROTOCOLS: [Protocol; 3] = [Protocol::Amqp, Protocol::Amqp10, Protocol::Stomp];
/// The name of the publisher whose subjects are transformed.
const SALES: &str = "sales";
/// Number of unconfirmed messages on each connection.
const BATCH: usize = 4;

fn unconfirmed_name(protocol: Protocol) -> String {
    format!("unconfirmed {protocol}")
}

pub fn names() -> impl Iterator<Item = String> {
    let confirmed = Protocol::ALL_VERSIONS.map(|protocol| protocol.to_string());
    confirmed
        .into_iter()
        .chain(UNCONFIRMED_PROTOCOLS.map(unconfirmed_name))
        .chain([SALES.to_owned()])
}

pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) {
    for protocol in Protocol::ALL_VERSIONS {
        run.spawn(scope, format!("{protocol} publisher"), move |node, _| {
            publish_confirmed(run, node, protocol, Feed::Work)
        });
    }
    run.spawn(scope, SALES.to_owned(), move |node, _| {
        publish_confirmed(run, node, Protocol::Nats, Feed::Transformed)
    });
    for protocol in UNCONFIRMED_PROTOCOLS {
        run.spawn(scope, unconfirmed_name(protocol), move |node, _| {
            publish_unconfirmed(run, node, protocol)
        });
    }
}

fn publish_confirmed(run: &Run, node: &Endpoint, protocol: Protocol, feed: Feed) -> Result<()> {
    if run.is_draining() {
        return Ok(());
    }
    let (name, namespace) = match feed {
        Feed::Transformed => (SALES.to_owned(), "sales"),
        _ => (protocol.to_string(), "work"),
    };
    let mut client = node.connect(protocol)?;
    while !run.is_draining() {
        let body = run.ledger.lock().send(&name, feed);
        if let Err(error) = client.store(&format!("{namespace}.{protocol}"), &Message::new(&body)) {
            // The only destinations that disappear are those of subscribers, which must not fail a publisher.
            if format!("{error:#}").contains("stream not found") {
                run.ledger
                    .lock()
                    .report(format!("the {protocol} publisher got {error:#}"));
            }
            return Err(error);
        }
        run.ledger.lock().accept(&body);
        pause(INTERVAL);
    }
    Ok(())
}

/// Sends a batch without confirms, and then one message with a confirm, which it repeats while that is refused. The broker has
/// accepted the batch if it stores the last message without having closed the channel, link or connection.
fn publish_unconfirmed(run: &Run, node: &Endpoint, protocol: Protocol) -> Result<()> {
    if run.is_draining() {
        return Ok(());
    }
    let name = unconfirmed_name(protocol);
    let send = || run.ledger.lock().send(&name, Feed::Unconfirmed);
    let batch: Vec<String> = (0..BATCH).map(|_| send()).collect();
    let last = send();
    match protocol {
        Protocol::Amqp => block_on(node.timeout, send_amqp(node, &batch, &last))?,
        Protocol::Amqp10 => send_amqp10(node, &batch, &last)?,
        _ => send_stomp(node, &batch, &last)?,
    }
    for body in batch.iter().chain([&last]) {
        run.ledger.lock().accept(body);
    }
    Ok(())
}

async fn send_amqp(node: &Endpoint, batch: &[String], last: &str) -> Result<()> {
    let stream = tokio::net::TcpStream::connect(node.address(Protocol::Amqp)).await?;
    let mut client = amqp::Client::login(stream, amqp::Login::Plain(&node.user, &node.password)).await?;
    for body in batch {
        client.publish(UNCONFIRMED, body).await?;
        tokio::time::sleep(INTERVAL).await;
    }
    client.enable_confirms().await?;
    client.publish(UNCONFIRMED, last).await?;
    loop {
        match client.next().await? {
            Event::Confirm { is_stored: true, .. } => return Ok(()),
            Event::Confirm { .. } => {
                tokio::time::sleep(INTERVAL).await;
                client.publish(UNCONFIRMED, last).await?;
            }
            Event::Blocked(_) | Event::Unblocked => {}
            other => bail!("{other:?}"),
        }
    }
}

fn send_amqp10(node: &Endpoint, batch: &[String], last: &str) -> Result<()> {
    let mut client = Amqp10::connect(node)?.client;
    let link = client.sender(Some(&format!("/queues/{UNCONFIRMED}")))?;
    for body in batch {
        let transfer = Transfer {
            settled: Some(true),
            ..client.next_transfer(link)
        };
        client.transfer(transfer, &text_message(body))?;
        pause(INTERVAL);
    }
    loop {
        match client.publish(link, &text_message(last)) {
            Err(error) if error.to_string().starts_with("rejected") => pause(INTERVAL),
            outcome => return outcome.map(drop),
        }
    }
}

/// A refusal closes a STOMP connection, so the last message is sent only once.
fn send_stomp(node: &Endpoint, batch: &[String], last: &str) -> Result<()> {
    let mut client = stomp::Client::connect(node.address(Protocol::Stomp))?;
    let queue = format!("/amq/queue/{UNCONFIRMED}");
    for body in batch {
        client.send("SEND", &[("destination", &queue)], body)?;
        pause(INTERVAL);
    }
    client.put(&queue, last)
}
