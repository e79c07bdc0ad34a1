//! Mappings and imports for the clients of MQTT, AMQP, STOMP and Kafka. `cross::matrix` has all pairs of protocols.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Amqp, Client, Kafka, Message, Mqtt, Nats, Property, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch;
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

const REQUEST_INFO: &str = "Nats-Request-Info";
const FULL: &[(&str, &str)] = &[("x-max-length", "1"), ("x-overflow", "reject-publish")];

fn start() -> Result<Brokers> {
    let member = |name| json!({"name": name, "password": name, "account": name});
    let halves = |to: [&str; 2]| to.map(|subject| json!({"subject": subject, "weight": 50}));
    let shop = json!({
        "name": "shop",
        "mappings": [
            {"source": "old.>", "destination": "new.>"},
            {"source": "new.>", "destination": "twice.>"},
            {"source": "split.*", "destinations": halves(["half.a.$1", "half.b.$1"])},
            {"source": "lossy.x", "destinations": [{"subject": "lossy.x", "weight": 1}]},
        ],
        "exports": [{"stream": "news.>"}, {"service": "help.>"}],
    });
    let books = json!({
        "name": "books",
        "imports": [{"stream": "news.>", "account": "shop"}, {"service": "help.>", "account": "shop"}],
    });
    let users = [user(ADMIN), member("shop"), member("books")];
    Brokers::start(1, &json!({"auth": {"accounts": [shop, books], "users": users}}))
}

type Check = fn(&Brokers) -> Result<()>;

fn run(checks: &[(&str, Check)]) -> Result<()> {
    let brokers = start()?;
    let results = in_parallel(checks, |(_, check)| check(&brokers));
    brokers.report(
        checks
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .zip(results)
            .collect(),
    )
}

fn expect(reader: &mut dyn Client, subject: &str, body: &str) -> Result<Message> {
    let got = reader.receive().with_context(|| format!("expected {body:?}"))?;
    ensure!(
        got.subject == subject && got.body == body,
        "expected {body:?} on {subject}, got {got:?}"
    );
    Ok(got)
}

#[test]
fn mappings_apply_once_to_every_copy() -> Result<()> {
    run(&[
        ("retained", retained_values_and_wills_take_the_new_topic),
        ("weights", live_and_stored_copies_take_the_same_choice),
        ("dead letters", dead_letters_are_mapped_but_named_queues_are_not),
        ("loss", a_dropped_message_is_acknowledged),
    ])
}

#[test]
fn imports_keep_accounts_apart() -> Result<()> {
    run(&[
        ("stream", a_stream_import_is_live_and_has_no_reply_address),
        (
            "full importer",
            a_full_queue_of_the_importer_does_not_fail_the_exporter,
        ),
        ("full exporter", a_full_queue_of_the_service_fails_the_request),
        ("request info", a_service_sees_only_the_genuine_request_info),
    ])
}

fn retained_values_and_wills_take_the_new_topic(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    let mut device = Mqtt::connect(&shop)?.retaining();
    device.publish("old.state.1", &Message::new("on"))?;
    let mut panel = Mqtt::connect(&shop)?;
    panel.subscribe("old.state.>")?;
    panel.subscribe("new.state.>")?;
    expect(&mut panel, "new.state.1", "on")?;
    Mqtt::with_will(&shop, "old.state.2", &Message::new("gone"))?.disconnect()?;
    expect(&mut panel, "new.state.2", "gone").map(drop)
}

fn live_and_stored_copies_take_the_same_choice(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    shop.connect(Protocol::Amqp)?.create_durable("halves", "half.>")?;
    let mut stored = shop.resume(Protocol::Amqp, "halves", "half.>")?;
    let mut live = Nats::connect(&shop)?;
    live.subscribe("half.>")?;
    let mut writers = vec![Box::new(Mqtt::connect(&shop)?.qos(2)) as Box<dyn Client>];
    for protocol in [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp] {
        writers.push(shop.connect(protocol)?);
    }
    for writer in &mut writers {
        let mut subjects = std::collections::BTreeSet::new();
        for number in 0..20 {
            writer.publish("split.x", &Message::new(number.to_string()))?;
            let subject = live.receive()?.subject;
            expect(&mut *stored, &subject, &number.to_string())?;
            subjects.insert(subject);
        }
        ensure!(subjects.len() == 2, "the messages went only to {subjects:?}");
    }
    Ok(())
}

fn dead_letters_are_mapped_but_named_queues_are_not(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    let mut client = Amqp::connect(&shop)?;
    client.subscribe("new.dead")?;
    client.declare_queue(
        "old.dead",
        &[("x-message-ttl", "1"), ("x-dead-letter-exchange", "amq.topic")],
    )?;
    client.send("old.dead", &Message::new("expired"))?;
    expect(&mut client, "new.dead", "expired").map(drop)
}

fn a_dropped_message_is_acknowledged(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    let mut reader = Nats::connect(&shop)?;
    reader.subscribe("lossy.>")?;
    for protocol in [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp] {
        let mut writer = shop.connect(protocol)?;
        (0..10).try_for_each(|_| writer.publish("lossy.x", &Message::new("maybe")))?;
        writer.publish("lossy.not.mapped", &Message::new("end"))?;
        let mut count = 0;
        while reader.receive()?.body != "end" {
            count += 1;
        }
        ensure!(count < 10, "{protocol}: nothing was dropped");
    }
    Ok(())
}

fn a_stream_import_is_live_and_has_no_reply_address(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    let books = brokers.endpoint(0, "books");
    let mut readers = Vec::new();
    for protocol in Protocol::ALL {
        let mut reader = books.connect(protocol)?;
        reader.subscribe(if protocol == Protocol::Kafka {
            "news.>"
        } else {
            "news.daily"
        })?;
        readers.push((protocol, reader));
    }
    for protocol in Protocol::SUBJECT_BASED {
        let mut writer = match protocol {
            Protocol::Mqtt => Box::new(Mqtt::connect(&shop)?.retaining()),
            _ => shop.connect(protocol)?,
        };
        let message = Message::new(protocol.name()).with(Property::ReplyTo, writer.inbox()?);
        writer.publish("news.daily", &message)?;
        for (_, reader) in readers
            .iter_mut()
            .filter(|(reader, _)| *reader != Protocol::Nats || protocol != Protocol::Nats)
        {
            let got = std::iter::repeat_with(|| reader.receive())
                .find(|got| !got.as_ref().is_ok_and(|got| got.body != message.body))
                .context("no message")??;
            ensure!(got.get(Property::ReplyTo).is_none(), "{protocol}: {got:?}");
        }
    }
    let mut late = Mqtt::connect(&books)?;
    late.subscribe("news.daily")?;
    Mqtt::connect(&shop)?.publish("news.daily", &Message::new("fresh"))?;
    expect(&mut late, "news.daily", "fresh").map(drop)
}

fn a_full_queue_of_the_importer_does_not_fail_the_exporter(brokers: &Brokers) -> Result<()> {
    let mut tenant = Amqp::connect(&brokers.endpoint(0, "books"))?;
    tenant.declare_queue("small", FULL)?;
    tenant.bind_queue("small", "amq.topic", "news.flood")?;
    for protocol in [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp] {
        let mut writer = brokers.endpoint(0, "shop").connect(protocol)?;
        (0..3).try_for_each(|_| writer.store("news.flood", &Message::new("x")))?;
    }
    retry(WAIT_TIMEOUT, || {
        ensure!(tenant.declare_queue("small", FULL)? == 1, "the queue is empty");
        let metrics = watch::get_text(brokers.server(0), "/metrics")?;
        let count = metrics
            .lines()
            .find(|line| line.contains("routing_failures_total{reason=\"full\""));
        let count = count.and_then(|line| line.rsplit(' ').next()?.parse::<u32>().ok());
        ensure!(count >= Some(8), "{count:?} drops were counted");
        Ok(())
    })
}

fn a_full_queue_of_the_service_fails_the_request(brokers: &Brokers) -> Result<()> {
    let mut service = Amqp::connect(&brokers.endpoint(0, "shop"))?;
    service.declare_queue("desk", FULL)?;
    service.bind_queue("desk", "amq.topic", "help.desk")?;
    let books = brokers.endpoint(0, "books");
    Mqtt::connect(&books)?.store("help.desk", &Message::new("first"))?;
    ensure!(
        service.declare_queue("desk", FULL)? == 1,
        "the acknowledgement did not wait"
    );
    for protocol in [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp] {
        let refused = books.connect(protocol)?.store("help.desk", &Message::new("more"));
        ensure!(
            refused.is_err_and(|error| !mainstem_tests::protocols::is_timeout(&error)),
            "{protocol} was not refused"
        );
    }
    Ok(())
}

fn a_service_sees_only_the_genuine_request_info(brokers: &Brokers) -> Result<()> {
    let shop = brokers.endpoint(0, "shop");
    let books = brokers.endpoint(0, "books");
    let mut services = Vec::new();
    for protocol in Protocol::SUBJECT_BASED {
        let mut service = shop.connect(protocol)?;
        service.subscribe("help.who")?;
        services.push(service);
    }
    Kafka::connect(&books)?.prepare("help")?;
    let forged = r#"{"acc":"shop"}"#;
    for protocol in Protocol::ALL {
        let message = Message::new(protocol.name())
            .with_header(REQUEST_INFO, forged)
            .with_header(&REQUEST_INFO.to_lowercase(), forged);
        books.connect(protocol)?.publish("help.who", &message)?;
        for service in &mut services {
            let got = expect(&mut **service, "help.who", protocol.name())?;
            let infos = got
                .headers
                .iter()
                .filter(|(name, _)| name.eq_ignore_ascii_case(REQUEST_INFO));
            let accounts: Vec<_> = infos
                // Unescape colons in the header value, which the test's STOMP client does not do.
                .map(|(_, info)| String::from_utf8_lossy(info).replace("\\c", ":"))
                .map(|info| Ok(serde_json::from_str::<Value>(&info)?["acc"].take()))
                .collect::<Result<_>>()?;
            ensure!(accounts == ["books"], "from {protocol}: {accounts:?}");
        }
    }
    Ok(())
}
