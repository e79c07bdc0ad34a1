//! Core NATS checks of `tests/clients/README.md`, with the official Rust client async-nats.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_nats::client::RequestErrorKind;
use async_nats::{Client, ConnectOptions, Event, HeaderMap, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::select_all;
use mainstem_tests::clients::start_broker;
use mainstem_tests::server::Server;
use tokio::sync::mpsc;
use tokio::time::timeout;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A broker, a connected client, and the client's connection events.
struct Fixture {
    client: Client,
    events: mpsc::Receiver<Event>,
    server: Server,
}

impl Fixture {
    async fn start() -> Result<Self> {
        let server = start_broker()?;
        let (sender, events) = mpsc::channel(64);
        let options = ConnectOptions::new().event_callback(move |event| {
            let sender = sender.clone();
            async move { drop(sender.send(event).await) }
        });
        let client = options.connect(server.nats_address()?.to_string()).await?;
        Ok(Self {
            client,
            events,
            server,
        })
    }

    /// Asserts that the client reported no event other than `Connected`.
    fn assert_no_connection_events(mut self) -> Result<()> {
        while let Ok(event) = self.events.try_recv() {
            ensure!(event == Event::Connected, "{event}\n{}", self.server.log());
        }
        Ok(())
    }
}

async fn receive_payloads(subscriber: &mut Subscriber, count: usize) -> Result<Vec<Bytes>> {
    let mut payloads = Vec::new();
    while payloads.len() < count {
        let next = timeout(RECEIVE_TIMEOUT, subscriber.next()).await;
        let message = next.with_context(|| format!("got {} of {count}", payloads.len()))?;
        payloads.push(message.context("the subscription ended")?.payload);
    }
    Ok(payloads)
}

/// Waits until the broker has processed everything the client sent. `flush` is not enough, because it only empties the client's
/// buffer.
async fn round_trip(client: &Client) -> Result<()> {
    let response = timeout(RECEIVE_TIMEOUT, client.request("nobody", "".into())).await?;
    ensure!(response.is_err(), "somebody answered");
    Ok(())
}

fn numbers(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| number.to_string().into()).collect()
}

#[tokio::test]
async fn connect() -> Result<()> {
    let fixture = Fixture::start().await?;
    let info = fixture.client.server_info();
    ensure!(info.version.starts_with("2.14."), "version {}", info.version);
    ensure!(info.max_payload == 1 << 20, "max_payload {}", info.max_payload);
    ensure!(info.headers, "no headers");
    round_trip(&fixture.client).await?;
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn pub_sub() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut subscriber = fixture.client.subscribe("a").await?;
    let every_byte: Vec<u8> = (0..=255).collect();
    let sent: Vec<Bytes> = numbers(1000)
        .iter()
        .map(|number| [&every_byte[..], b"\r\n", number].concat().into())
        .collect();
    for payload in &sent {
        fixture.client.publish("a", payload.clone()).await?;
    }
    ensure!(
        receive_payloads(&mut subscriber, sent.len()).await? == sent,
        "other messages, or another order"
    );
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn wildcards() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut one = fixture.client.subscribe("w.*.end").await?;
    let mut rest = fixture.client.subscribe("w.>").await?;
    for subject in ["w.a.end", "w.b.end", "w.a.b.end", "w", "w.a", "last"] {
        fixture.client.publish(subject, subject.into()).await?;
    }
    fixture.client.publish("w.z.end", "w.z.end".into()).await?;
    assert_eq!(
        receive_payloads(&mut one, 3).await?,
        ["w.a.end", "w.b.end", "w.z.end"]
    );
    assert_eq!(
        receive_payloads(&mut rest, 5).await?,
        ["w.a.end", "w.b.end", "w.a.b.end", "w.a", "w.z.end"]
    );
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn queue_group() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(fixture.client.queue_subscribe("q", "workers".into()).await?);
    }
    for number in numbers(300) {
        fixture.client.publish("q", number).await?;
    }
    let mut together = select_all(members);
    let mut got = Vec::new();
    while got.len() < 300 {
        let next = timeout(RECEIVE_TIMEOUT, together.next())
            .await
            .with_context(|| format!("got {} of 300", got.len()))?;
        got.push(next.context("the group ended")?.payload);
    }
    let mut wanted = numbers(300);
    got.sort();
    wanted.sort();
    assert_eq!(got, wanted);
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn request_reply() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut requests = fixture.client.subscribe("service").await?;
    let replier = fixture.client.clone();
    let service = tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let Some(reply) = request.reply else { continue };
            let response = [b"re: ", &request.payload[..]].concat();
            replier.publish(reply, response.into()).await?;
        }
        anyhow::Ok(())
    });
    let client = &fixture.client;
    let responses = numbers(50)
        .into_iter()
        .map(|number| client.request("service", number));
    for (number, response) in try_join_all(responses).await?.iter().enumerate() {
        assert_eq!(response.payload, format!("re: {number}"));
    }
    service.abort();
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn no_responders() -> Result<()> {
    let fixture = Fixture::start().await?;
    let response = fixture.client.request("nobody", "".into()).await;
    let kind = response.err().context("the request was answered")?.kind();
    assert_eq!(kind, RequestErrorKind::NoResponders);
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn headers() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut subscriber = fixture.client.subscribe("h").await?;
    let mut sent = HeaderMap::new();
    sent.insert("Trace-Id", "a b:c");
    sent.append("Many", "one");
    sent.append("Many", "two");
    fixture
        .client
        .publish_with_headers("h", sent.clone(), "".into())
        .await?;
    let message = timeout(RECEIVE_TIMEOUT, subscriber.next())
        .await?
        .context("the subscription ended")?;
    assert_eq!(message.headers, Some(sent));
    assert_eq!(message.payload, "");
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn auto_unsubscribe() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut limited = fixture.client.subscribe("m").await?;
    limited.unsubscribe_after(3).await?;
    let mut other = fixture.client.subscribe("m").await?;
    for number in numbers(5) {
        fixture.client.publish("m", number).await?;
    }
    assert_eq!(receive_payloads(&mut other, 5).await?, numbers(5));
    assert_eq!(receive_payloads(&mut limited, 3).await?, numbers(3));
    ensure!(
        timeout(RECEIVE_TIMEOUT, limited.next()).await?.is_none(),
        "a fourth message"
    );
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn large_payload() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut subscriber = fixture.client.subscribe("l").await?;
    let size = fixture.client.server_info().max_payload;
    let payload: Bytes = b"\0\r\n\xff".iter().copied().cycle().take(size).collect();
    fixture.client.publish("l", payload.clone()).await?;
    ensure!(
        receive_payloads(&mut subscriber, 1).await? == [payload],
        "the payload changed on its way"
    );
    ensure!(
        fixture
            .client
            .publish("l", vec![0; size + 1].into())
            .await
            .is_err(),
        "one byte too many was sent"
    );
    fixture.assert_no_connection_events()
}

#[tokio::test]
async fn drain() -> Result<()> {
    let fixture = Fixture::start().await?;
    let leaving = async_nats::connect(fixture.server.nats_address()?.to_string()).await?;
    let mut subscriber = leaving.subscribe("d").await?;
    round_trip(&leaving).await?;
    for number in numbers(100) {
        fixture.client.publish("d", number).await?;
    }
    round_trip(&fixture.client).await?;
    leaving.drain().await?;
    assert_eq!(receive_payloads(&mut subscriber, 100).await?, numbers(100));
    ensure!(
        timeout(RECEIVE_TIMEOUT, subscriber.next()).await?.is_none(),
        "a message after the drain"
    );
    fixture.assert_no_connection_events()
}
