//! Tests that a new connection is throttled by its user's quota, and that its delayed messages arrive even after it closes.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Login, Publish, Version};
use mainstem_tests::protocols::{Amqp10, Client, Endpoint, Mqtt, Protocol};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::wire::encode_publish;
use mainstem_tests::{amqp, stomp};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, administrator, user};

const APP: &str = "app";
const SUBJECT: &str = "readings";
const SILENCE: Duration = Duration::from_millis(300);

fn config(quota: Option<Value>) -> Value {
    let mut app = user(APP);
    if let Some(quota) = quota {
        app["quota"] = quota;
    }
    json!({"auth": {"users": [administrator(), app]}})
}

fn nats_login(endpoint: &Endpoint) -> Vec<u8> {
    let login = json!({"user": APP, "pass": endpoint.password, "verbose": false});
    format!("CONNECT {login}\r\n").into_bytes()
}

/// Logs in, publishes `count` messages and closes, without waiting for more than the protocol requires. Returns the connection,
/// which must stay open if the broker has responded on it: closing a socket with unread data resets it.
fn send(endpoint: &Endpoint, protocol: Protocol, id: usize, count: usize) -> Result<Box<dyn std::any::Any>> {
    let address = endpoint.address(protocol);
    let (login, message) = match protocol {
        Protocol::Nats => (nats_login(endpoint), encode_publish(SUBJECT, "x")),
        Protocol::Mqtt => (
            Login::v5(&id.to_string()).user(APP, &endpoint.password).encode(),
            Publish::new(SUBJECT, "x").encode(Version::V5),
        ),
        Protocol::Stomp => {
            let mut client = stomp::Client::open(address)?;
            let login = [
                ("login", APP),
                ("passcode", &endpoint.password),
                ("accept-version", "1.2"),
            ];
            client.send("CONNECT", &login, "")?;
            ensure!(client.frame()?.command == "CONNECTED");
            client.send_raw(
                format!("SEND\ndestination:/topic/{SUBJECT}\n\nx\0")
                    .repeat(count)
                    .as_bytes(),
            )?;
            return Ok(Box::new(()));
        }
        Protocol::Amqp10 => {
            let mut client = Amqp10::connect(endpoint)?.client;
            let sender = client.sender(Some(&format!("/topic/{SUBJECT}")))?;
            for _ in 0..count {
                let transfer = client.next_transfer(sender);
                client.transfer(transfer, &mainstem_tests::amqp10::text_message("x"))?;
            }
            return Ok(Box::new(client));
        }
        _ => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let client = runtime.block_on(async {
                let stream = tokio::net::TcpStream::connect(address).await?;
                let mut client =
                    amqp::Client::login(stream, amqp::Login::Plain(APP, &endpoint.password)).await?;
                for _ in 0..count {
                    client.publish_to_exchange("amq.topic", SUBJECT, "x").await?;
                }
                anyhow::Ok(client)
            })?;
            return Ok(Box::new((client, runtime)));
        }
    };
    let mut socket = TcpStream::connect(address)?;
    socket.write_all(&[login, message.repeat(count)].concat())?;
    socket.shutdown(std::net::Shutdown::Write)?;
    Ok(Box::new(socket))
}

fn subscribe(brokers: &Brokers) -> Result<Mqtt> {
    let mut reader = Mqtt::connect(&brokers.endpoint(0, ADMIN))?.qos(0);
    reader.subscribe(SUBJECT)?;
    Ok(reader)
}

/// Counts messages until there are `max`, or none arrives within `wait`.
fn receive(reader: &mut Mqtt, max: usize, wait: Duration) -> Result<usize> {
    let mut count = 0;
    while count < max && reader.poll(wait)?.is_some() {
        count += 1;
    }
    Ok(count)
}

#[test]
fn a_connection_per_message_does_not_escape_the_quota() -> Result<()> {
    let brokers = Brokers::start(1, &config(Some(json!({"bytes_per_second": "1000B"}))))?;
    let mut reader = subscribe(&brokers)?;
    let app = brokers.endpoint(0, APP);
    // The broker accepts this message, which uses up the next ten minutes of the user's byte quota.
    let mut first = TcpStream::connect(app.address(Protocol::Nats))?;
    first.write_all(&[nats_login(&app), encode_publish(SUBJECT, "x".repeat(600_000))].concat())?;
    assert_eq!(receive(&mut reader, 1, WAIT_TIMEOUT)?, 1);

    let protocols = Protocol::SUBJECT_BASED_VERSIONS.repeat(3);
    let senders = protocols
        .iter()
        .enumerate()
        .map(|(id, protocol)| send(&app, *protocol, id, 1));
    let _senders = senders.collect::<Result<Vec<_>>>()?;
    assert_eq!(receive(&mut reader, 1, SILENCE)?, 0);

    brokers.reload(&config(None))?;
    assert_eq!(
        receive(&mut reader, protocols.len(), WAIT_TIMEOUT)?,
        protocols.len()
    );
    Ok(())
}

#[test]
fn the_first_messages_of_a_connection_take_their_turn() -> Result<()> {
    const CONNECTIONS: usize = 40;
    const PIPELINED: usize = 50;
    let limited = config(Some(json!({"messages_per_second": 1})));
    let brokers = Brokers::start(1, &limited)?;
    let mut reader = subscribe(&brokers)?;
    let app = brokers.endpoint(0, APP);
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        brokers.reload(&limited)?;
        // At one message per second, far fewer messages than connections get through, even on the slowest machine.
        let senders = (0..CONNECTIONS).map(|id| send(&app, protocol, id, PIPELINED));
        let _senders = senders.collect::<Result<Vec<_>>>()?;
        let early = receive(&mut reader, CONNECTIONS, SILENCE)?;
        ensure!(
            early < CONNECTIONS,
            "{protocol}: every connection got a message through"
        );
        // A new client can log in and subscribe while the user's other connections are throttled.
        Mqtt::connect(&app)?.subscribe("other")?;

        brokers.reload(&config(None))?;
        let rest = CONNECTIONS * PIPELINED - early;
        assert_eq!(receive(&mut reader, rest, WAIT_TIMEOUT)?, rest, "{protocol}");
    }
    Ok(())
}
