//! JetStream across accounts: the imported API, and `external` mirrors and sources.

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::{Api, consumer_config, encode_publish, numbered_payloads, payload_texts};
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Message, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::{Launch, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, user};

/// Returns a configuration in which account `books` imports each exporter's JetStream API, prefixed with the exporter's name.
fn config(exporters: &[&str]) -> Value {
    let exports = json!([
        {"service": "$JS.API.>", "response_type": "stream"},
        {"service": "$JS.ACK.>"},
        {"service": "$JS.FC.>"},
        {"service": "$KV.>"},
        {"stream": "copy.>"},
    ]);
    let imports = exporters.iter().flat_map(|from| {
        [
            json!({"service": "$JS.API.>", "account": from, "to": format!("{from}.API.>")}),
            json!({"service": "$KV.>", "account": from, "to": format!("{from}.API.$KV.>")}),
            json!({"service": "$JS.ACK.>", "account": from}),
            json!({"service": "$JS.FC.>", "account": from}),
            json!({"stream": "copy.>", "account": from}),
        ]
    });
    let accounts = json!([
        {"name": "shop", "exports": exports},
        {"name": "depot", "exports": exports},
        {"name": "books", "imports": imports.collect::<Vec<_>>()},
    ]);
    let member = |name| json!({"name": name, "password": name, "account": name});
    let users = [user(ADMIN), member("shop"), member("depot"), member("books")];
    json!({"auth": {"accounts": accounts, "users": users}})
}

async fn login(endpoint: &Endpoint) -> Result<Api> {
    let fields = format!(r#""user":"{0}","pass":"{0}""#, endpoint.user);
    Api::login_at(endpoint.address(Protocol::Nats), &fields).await
}

async fn call(api: &mut Api, request: &str, body: &Value) -> Result<Value> {
    let response = api
        .put(&format!("shop.API.{request}"), &[], body.to_string())
        .await?;
    ensure!(response["error"].is_null(), "{request}: {response}");
    Ok(response)
}

async fn use_imported_api(brokers: &Brokers, node: usize) -> Result<()> {
    let mut shop = login(&brokers.endpoint(0, "shop")).await?;
    let mut books = login(&brokers.endpoint(node, "books")).await?;
    let name = format!("pull{node}");
    let config = json!({"durable_name": name, "ack_policy": "explicit"});
    let body = consumer_config("orders", &name, config);
    call(&mut books, &format!("CONSUMER.CREATE.orders.{name}"), &body).await?;
    let inbox = format!("_INBOX.{name}");
    let sid = books.subscribe(&inbox).await?;
    let next = format!("shop.API.CONSUMER.MSG.NEXT.orders.{name}");
    books
        .send_raw(&encode_publish(&next, &inbox, &[], br#"{"batch":3}"#))
        .await?;
    let mut pulled = Vec::new();
    for _ in 0..3 {
        let message = books.next(&sid).await?;
        ensure!(message.subject == "orders.new", "{message:?}");
        let confirmation = books.request(&message.reply, &[], b"+ACK").await?;
        ensure!(confirmation.status().is_none(), "{confirmation:?}");
        pulled.push(message);
    }
    ensure!(payload_texts(&pulled) == numbered_payloads(1..=3));
    ensure!(shop.consumer_info("orders", &name).await?["ack_floor"]["stream_seq"] == 3);

    let name = format!("push{node}");
    let sid = books.subscribe(&format!("copy.{name}")).await?;
    let config = json!({
        "deliver_subject": format!("copy.{name}"),
        "ack_policy": "none",
        "flow_control": true,
        "idle_heartbeat": 1_000_000_000,
    });
    let body = consumer_config("large", &name, config);
    call(&mut books, &format!("CONSUMER.CREATE.large.{name}"), &body).await?;
    let mut delivered = 0;
    let mut flow_controls = 0;
    while delivered < LARGE_COUNT {
        let message = books.next(&sid).await?;
        delivered += usize::from(message.status().is_none());
        if message.reply.starts_with("$JS.FC.") {
            flow_controls += 1;
            books.send(&message.reply, "").await?;
        }
    }
    ensure!(flow_controls > 0, "there was no flow control");

    let ack = books.put("shop.API.$KV.prices.tea", &[], &name).await?;
    ensure!(ack["stream"] == "KV_prices", "{ack}");
    let value = books
        .request("shop.API.DIRECT.GET.KV_prices.$KV.prices.tea", &[], b"")
        .await?;
    ensure!(value.text() == name, "{value:?}");

    let names = call(&mut books, "STREAM.NAMES", &json!({})).await?;
    ensure!(
        names["streams"] == json!(["KV_prices", "large", "orders"]),
        "{names}"
    );
    ensure!(call(&mut books, "STREAM.LIST", &json!({})).await?["total"] == 3);
    books
        .call_refused(10059, "STREAM.INFO.orders", &Value::Null)
        .await
        .map(drop)
}

/// The number of 512 KiB messages to send, which is enough to exceed the initial flow control window.
const LARGE_COUNT: usize = 6;

#[test]
fn the_imported_api_works_through_any_node_and_opens_nothing_else() -> Result<()> {
    let brokers = Brokers::start(3, &config(&["shop"]))?;
    let endpoint = brokers.endpoint(0, "shop");
    let mut shop = Nats::connect(&endpoint)?;
    shop.prepare("orders")?;
    shop.prepare("large")?;
    shop.create_stream("KV_prices", json!({"subjects": ["$KV.prices.>"]}))?;
    (1..=3).try_for_each(|number| shop.store("orders.new", &Message::new(number.to_string())))?;
    (0..LARGE_COUNT).try_for_each(|_| shop.store("large.x", &Message::new("x".repeat(512 << 10))))?;
    Mqtt::connect(&endpoint)?
        .retaining()
        .publish("a", &Message::new("secret"))?;
    let mut amqp = Amqp::connect(&endpoint)?;
    amqp.declare_queue("jobs", &[])?;
    amqp.send("jobs", &Message::new("secret"))?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for node in 0..3 {
        let used = runtime.block_on(use_imported_api(&brokers, node));
        used.with_context(|| format!("through node {node}"))?;
    }
    let push = json!({"stream_name": "orders", "config": {"deliver_subject": "door.open"}});
    for (request, body) in [
        ("STREAM.MSG.GET.$MQTT_rmsgs", json!({"seq": 1})),
        ("STREAM.INFO.$MQTT_sess", json!({})),
        ("STREAM.PURGE.$QUEUE_jobs", json!({})),
        ("CONSUMER.MSG.NEXT.$QUEUE_jobs.queue", json!({"batch": 1})),
        (
            "STREAM.CREATE.spy",
            json!({"name": "spy", "subjects": ["*.other"]}),
        ),
        (
            "STREAM.CREATE.spy",
            json!({"name": "spy", "subjects": ["$SYS.REQ.USER.INFO"]}),
        ),
        ("STREAM.SNAPSHOT.orders", json!({"deliver_subject": "door.open"})),
        ("AMQP.QUEUE.LIST", json!({})),
        ("CONSUMER.CREATE.orders", push),
    ] {
        let mut books = Nats::connect(&brokers.endpoint(1, "books"))?;
        let response = books.request(&format!("shop.API.{request}"), &Message::new(body.to_string()));
        let is_refused = response
            .as_ref()
            .is_err_and(|error| !mainstem_tests::protocols::is_timeout(error));
        ensure!(is_refused, "{request}: {response:?}");
    }
    ensure!(amqp.get("jobs")? == "secret");
    Ok(())
}

#[tokio::test]
async fn an_account_without_jetstream_uses_the_imported_api_as_its_own() -> Result<()> {
    let config = r#"accounts {
        shop { jetstream: enabled, exports: [{service: "$JS.API.>"}] }
        books {
            users: [{user: books, password: books}]
            imports: [{service: {account: shop, subject: "$JS.API.>"}}]
        }
    }"#;
    let server = Launch::jetstream(&binaries::broker()?, config)?.start()?;
    let mut books = Api::login_at(server.nats_address()?, r#""user":"books","pass":"books""#).await?;
    let info = books.put("$JS.API.INFO", &[], "").await?;
    ensure!(info["streams"] == 0 && info["error"].is_null(), "{info}");
    let refused = books.request("$JS.API.STREAM.INFO.$MQTT_sess", &[], b"").await?;
    ensure!(refused.status() == Some(503), "{refused:?}");
    Ok(())
}

#[tokio::test]
async fn the_imported_api_keeps_working_after_another_account_creates_a_mirror() -> Result<()> {
    let config = r#"accounts {
        shop {
            jetstream: enabled
            users: [{user: shop, password: pw}]
            exports: [{service: "$JS.API.CONSUMER.>", response_type: stream}, {service: "$JS.ACK.>"}]
        }
        books {
            users: [{user: books, password: pw}]
            imports: [
                {service: {account: shop, subject: "$JS.API.CONSUMER.>"}, to: "shop.API.CONSUMER.>"}
                {service: {account: shop, subject: "$JS.ACK.>"}}
            ]
        }
        other { jetstream: enabled, users: [{user: other, password: pw}] }
    }"#;
    let server = Launch::jetstream(&binaries::broker()?, config)?.start()?;
    let mut shop = Api::login(&server, r#""user":"shop","pass":"pw""#).await?;
    let mut books = Api::login(&server, r#""user":"books","pass":"pw""#).await?;
    let mut other = Api::login(&server, r#""user":"other","pass":"pw""#).await?;
    shop.stream("orders", json!({})).await?;
    shop.consumer(
        "orders",
        "c",
        json!({"durable_name": "c", "ack_policy": "explicit"}),
    )
    .await?;
    shop.fill("orders.new", 2).await?;
    let sid = books.subscribe("pulled").await?;
    let pull = encode_publish("shop.API.CONSUMER.MSG.NEXT.orders.c", "pulled", &[], b"1");
    let mut consume = async |expected: &str| {
        books.send_raw(&pull).await?;
        let message = books.next(&sid).await?;
        ensure!(message.text() == expected, "{message:?}");
        books.request(&message.reply, &[], b"+ACK").await
    };
    consume("1").await?;

    other.stream("log", json!({})).await?;
    other.fill("log.a", 1).await?;
    other
        .stream("copy", json!({"subjects": [], "mirror": {"name": "log"}}))
        .await?;
    other.until_state("copy", |state| state["messages"] == 1).await?;
    consume("2").await?;
    ensure!(shop.consumer_info("orders", "c").await?["ack_floor"]["stream_seq"] == 2);
    Ok(())
}

fn info(endpoint: &Endpoint, stream: &str) -> Result<Value> {
    Nats::connect(endpoint)?.call(&format!("STREAM.INFO.{stream}"), &json!({}))
}

fn await_info(endpoint: &Endpoint, stream: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let info = info(endpoint, stream)?;
        ensure!(holds(&info), "{stream} of {}: {info}", endpoint.user);
        Ok(())
    })
}

/// Publishes one message in each exporting account.
fn publish(brokers: &Brokers, round: u64) -> Result<()> {
    let message = Message::new(round.to_string()).with_header("Nats-Msg-Id", &round.to_string());
    ["shop", "depot"].iter().try_for_each(|account| {
        retry(WAIT_TIMEOUT, || {
            Nats::connect(&brokers.endpoint(1, account))?.store(&format!("orders.{account}"), &message)
        })
    })
}

fn await_copies(brokers: &Brokers, rounds: u64) -> Result<()> {
    let books = brokers.endpoint(2, "books");
    await_info(&books, "mirror", |info| info["state"]["messages"] == rounds)?;
    await_info(&books, "all", |info| info["state"]["messages"] == 2 * rounds)?;
    await_info(&brokers.endpoint(0, "depot"), "orders", |info| {
        info["state"]["messages"] == 0
    })
}

#[test]
fn external_origins_are_copied_once_while_the_imports_allow_it() -> Result<()> {
    let both = config(&["shop", "depot"]);
    let mut brokers = Brokers::start(3, &both)?;
    let books = brokers.endpoint(2, "books");
    let origin =
        |account| json!({"name": "orders", "external": {"api": format!("{account}.API"), "deliver": "copy"}});
    Nats::connect(&brokers.endpoint(0, "shop"))?.prepare("orders")?;
    Nats::connect(&brokers.endpoint(1, "depot"))?
        .create_stream("orders", json!({"retention": "workqueue"}))?;
    let mut client = Nats::connect(&books)?;
    client.create_stream("mirror", json!({"subjects": [], "mirror": origin("shop")}))?;
    client.create_stream(
        "all",
        json!({"subjects": [], "sources": [origin("shop"), origin("depot")]}),
    )?;
    publish(&brokers, 1)?;
    await_copies(&brokers, 1)?;

    brokers.reload(&config(&["depot"]))?;
    publish(&brokers, 2)?;
    await_info(&books, "all", |info| info["state"]["messages"] == 3)?;
    let stopped = info(&books, "mirror")?;
    let reason = stopped["mirror"]["error"]["description"]
        .as_str()
        .unwrap_or_default();
    ensure!(
        reason.contains("import") && stopped["state"]["messages"] == 1,
        "{stopped}"
    );
    brokers.reload(&both)?;
    await_copies(&brokers, 2)?;

    brokers.fail_over(0)?;
    publish(&brokers, 3)?;
    await_copies(&brokers, 3)?;
    brokers.restart()?;
    publish(&brokers, 4)?;
    await_copies(&brokers, 4)
}
