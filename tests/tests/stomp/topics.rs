//! STOMP topics map to live subjects, which all protocols share.

use anyhow::{Context as _, Result};
use async_nats::{HeaderMap, Subscriber};
use futures_util::StreamExt;
use mainstem_tests::mqtt::{Login, Publish};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::stomp::{Client, address, start};
use tokio::time::timeout;

async fn next_message(subscriber: &mut Subscriber) -> Result<async_nats::Message> {
    let message = timeout(WAIT_TIMEOUT, subscriber.next()).await;
    message?.context("the subscription has ended")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_subjects() -> Result<()> {
    let server = start("")?;
    let nats = async_nats::connect(server.nats_address()?.to_string()).await?;
    let mut stomp = Client::connect(address(&server)?)?;
    let mut subscription = nats.subscribe("a.>").await?;
    // Receiving its own message confirms that the broker has registered the subscription.
    nats.publish("a.ready", "".into()).await?;
    next_message(&mut subscription).await?;
    stomp.subscribe("s", "/topic/a.*", "auto", &[])?;
    stomp.send_with_receipt(
        "SEND",
        &[
            ("destination", "/topic/a.b"),
            ("kind", "x\\cy\\nz"),
            ("content-type", "text/plain"),
        ],
        "hello",
    )?;
    let got = next_message(&mut subscription).await?;
    assert_eq!((&*got.subject, &got.payload[..]), ("a.b", &b"hello"[..]));
    let headers = got.headers.unwrap();
    assert_eq!(
        headers.get("content-type").map(|value| value.as_str()),
        Some("text/plain")
    );
    assert_eq!(headers.get("kind").map(|value| value.as_str()), Some("x:y%0Az"));
    let message = stomp.message()?;
    assert_eq!(
        (message.header("destination"), message.header("subscription")),
        ("/topic/a.b", "s")
    );
    assert_eq!((message.header("kind"), &*message.body), ("x\\cy\\nz", "hello"));
    let mut headers = HeaderMap::new();
    headers.insert("Kind", "book");
    nats.publish_with_headers("a.c", headers, "back".into()).await?;
    // Flush first: the NATS client's tasks cannot run while this thread blocks on the STOMP client.
    nats.flush().await?;
    let message = stomp.message()?;
    assert_eq!(
        (message.header("destination"), message.header("Kind")),
        ("/topic/a.c", "book")
    );
    let mut mqtt = Login::v5("m").connect(server.address("mqtt")?).await?;
    mqtt.publish(&Publish::new("a/d", "mqtt").qos(1)).await?;
    assert_eq!(stomp.message()?.header("destination"), "/topic/a.d");
    mqtt.subscribe("a/e", 0).await?;
    stomp.put("/topic/a.e", "to mqtt")?;
    assert_eq!(mqtt.receive_and_ack().await?.payload_text(), "to mqtt");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_reply_works_across_protocols() -> Result<()> {
    let server = start("")?;
    let nats = async_nats::connect(server.nats_address()?.to_string()).await?;
    let mut stomp = Client::connect(address(&server)?)?;
    stomp.subscribe("s", "/topic/ask.stomp", "auto", &[])?;
    let responder = std::thread::spawn(move || -> Result<Client> {
        let request = stomp.message()?;
        stomp.put(request.header("reply-to"), "!")?;
        Ok(stomp)
    });
    let reply = nats.request("ask.stomp", "?".into()).await?;
    assert_eq!(&reply.payload[..], b"!");
    let mut stomp = responder.join().unwrap()?;
    let mut service = nats.subscribe("ask.nats").await?;
    nats.publish("ask.nats", "".into()).await?;
    next_message(&mut service).await?;
    stomp.send_with_receipt(
        "SEND",
        &[
            ("destination", "/topic/ask.nats"),
            ("reply-to", "/temp-queue/answers"),
        ],
        "?",
    )?;
    let request = next_message(&mut service).await?;
    nats.publish(request.reply.unwrap(), "!".into()).await?;
    nats.flush().await?;
    let reply = stomp.message()?;
    assert_eq!(
        (reply.header("subscription"), &*reply.body),
        ("/temp-queue/answers", "!")
    );
    Ok(())
}

#[test]
fn wildcards_and_selectors_filter_topic_messages() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?)?;
    let mut sender = Client::connect(address(&server)?)?;
    client.subscribe("all", "/topic/w.#", "client", &[])?;
    client.subscribe(
        "cheap",
        "/exchange/amq.topic/w.x",
        "auto",
        &[("selector", "price < 5 AND kind = 'book'")],
    )?;
    for (topic, price) in [("w", "9"), ("w.x", "9"), ("w.x", "4"), ("v", "1")] {
        let headers = [
            ("destination", &*format!("/topic/{topic}")),
            ("price", price),
            ("kind", "book"),
        ];
        sender.send_with_receipt("SEND", &headers, "")?;
    }
    sender.put("/topic/w.end", "")?;
    let mut got = Vec::new();
    while got.last() != Some(&("all".to_owned(), String::new())) {
        let message = client.message()?;
        got.push((
            message.header("subscription").to_owned(),
            message.header("price").to_owned(),
        ));
        if message.header("subscription") == "all" {
            client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        }
    }
    got.sort();
    let pair = |subscription: &str, price: &str| (subscription.to_owned(), price.to_owned());
    assert_eq!(
        got,
        [
            pair("all", ""),
            pair("all", "4"),
            pair("all", "9"),
            pair("all", "9"),
            pair("cheap", "4")
        ]
    );
    client.send_with_receipt("UNSUBSCRIBE", &[("id", "all")], "")?;
    sender.put("/topic/w.y", "not for it")?;
    sender.send_with_receipt(
        "SEND",
        &[("destination", "/topic/w.x"), ("price", "1"), ("kind", "book")],
        "for it",
    )?;
    assert_eq!(client.message()?.body, "for it");
    Ok(())
}

#[test]
fn a_durable_subscription_queues_messages_while_offline() -> Result<()> {
    let server = start("")?;
    let mut sender = Client::connect(address(&server)?)?;
    let durable = [("durable", "true"), ("auto-delete", "false")];
    for round in ["first", "second"] {
        let mut client = Client::connect(address(&server)?)?;
        client.subscribe("d", "/topic/d.#", "client", &durable)?;
        sender.put("/topic/d", round)?;
        let message = client.message()?;
        assert_eq!(
            (&*message.body, message.header("destination")),
            (round, "/topic/d")
        );
        client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        client.send_with_receipt("DISCONNECT", &[], "")?;
        client.expect_close()?;
        sender.put("/topic/d.a", "away")?;
        let mut client = Client::connect(address(&server)?)?;
        client.subscribe("d", "/topic/d.#", "auto", &durable)?;
        let message = client.message()?;
        assert_eq!(
            (&*message.body, message.header("destination")),
            ("away", "/topic/d.a")
        );
        client.send_with_receipt("UNSUBSCRIBE", &[("id", "d"), ("durable", "true")], "")?;
        sender.put("/topic/d", "for nobody")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receipt_waits_for_the_stream_that_captures_the_topic() -> Result<()> {
    let server = start("")?;
    let nats = async_nats::connect(server.nats_address()?.to_string()).await?;
    let jetstream = async_nats::jetstream::new(nats);
    let config = async_nats::jetstream::stream::Config {
        name: "S".into(),
        subjects: vec!["s.*".into()],
        max_messages: 2,
        discard: async_nats::jetstream::stream::DiscardPolicy::New,
        ..Default::default()
    };
    let stream = jetstream.create_stream(config).await?;
    let mut client = Client::connect(address(&server)?)?;
    for number in 1..=2 {
        client.put("/topic/s.a", "x")?;
        assert_eq!(stream.get_info().await?.state.messages, number);
    }
    client.send("SEND", &[("destination", "/topic/s.a"), ("receipt", "full")], "x")?;
    let error = client.expect_error()?;
    assert_eq!(error.header("receipt-id"), "full");
    assert!(
        error.header("message").contains("maximum messages exceeded"),
        "{error:?}"
    );
    Ok(())
}
