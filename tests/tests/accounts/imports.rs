//! Stream and service imports between NATS clients.
#![allow(
    clippy::disallowed_methods,
    reason = "the harness blocks, and these runtimes are multi-threaded"
)]

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::encode_publish;
use mainstem_tests::watch;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::mappings::login;
use crate::cross::brokers::{ADMIN, Brokers, user};

const INFO: &str = "Nats-Request-Info";

/// Returns a configuration in which account `app` imports from `bank`, and `front` re-imports one service from `app`.
fn config(imports_news: bool) -> Value {
    let exports = json!([
        {"service": "rate.*"},
        {"service": "book.*", "accounts": ["app"]},
        {"stream": "news.>"},
    ]);
    let mut imports = vec![
        json!({"service": "rate.*", "account": "bank", "to": "bank.rate.$1", "share": true}),
        json!({"service": "book.*", "account": "bank"}),
    ];
    imports.extend(imports_news.then(|| json!({"stream": "news.>", "account": "bank", "prefix": "bank"})));
    let accounts = json!([
        {"name": "bank", "exports": exports},
        {"name": "app", "imports": imports, "exports": [{"service": "bank.rate.*"}]},
        {"name": "front", "imports": [{"service": "bank.rate.eur", "account": "app", "to": "euro"}]},
    ]);
    let member = |name| json!({"name": name, "password": name, "account": name});
    let users = [user(ADMIN), member("bank"), member("app"), member("front")];
    json!({"auth": {"accounts": accounts, "users": users}})
}

#[tokio::test(flavor = "multi_thread")]
async fn services_answer_across_nodes_chains_and_a_reload() -> Result<()> {
    let brokers = block_in_place(|| Brokers::start(3, &config(false)))?;
    let mut bank = login(&brokers, 0, "bank").await?;
    let mut app = login(&brokers, 1, "app").await?;
    let mut front = login(&brokers, 2, "front").await?;
    ensure!(front.request("euro", &[], b"").await?.status() == Some(503));
    let rates = bank.subscribe("rate.*").await?;
    block_in_place(|| brokers.propagate_interest())?;

    let forged = [
        (INFO, r#"{"acc":"boss"}"#),
        ("nats-request-info", "boss"),
        ("Color", "red"),
    ];
    let mut requests = Vec::new();
    let shared = app.send_request("bank.rate.usd", &forged, b"").await?;
    requests.push(bank.next(&rates).await?);
    let chained = front.send_request("euro", &forged, b"").await?;
    requests.push(bank.next(&rates).await?);
    bank.send_raw(&encode_publish("rate.own", "", &forged, b""))
        .await?;
    requests.push(bank.next(&rates).await?);
    for (request, subject) in requests.iter().zip(["rate.usd", "rate.eur", "rate.own"]) {
        let headers = String::from_utf8_lossy(&request.headers);
        ensure!(request.subject == subject, "{request:?}");
        ensure!(
            !headers.contains("boss") && headers.contains("Color: red"),
            "{headers}"
        );
    }
    let info: Value = serde_json::from_str(requests[0].header(INFO).unwrap_or_default())?;
    ensure!(
        info["acc"] == "app" && info["user"] == "app" && info["server"] == "n1",
        "{info}"
    );
    ensure!(
        requests[1].header(INFO) == Some(r#"{"acc":"front","svc":"app"}"#),
        "{requests:?}"
    );
    watch::until_metric(
        brokers.server(1),
        r#"mainstem_account_pending_replies{account="app"} 1"#,
    )
    .await?;

    brokers.reload(&config(true))?;
    bank.send(&requests[0].reply, "1.1").await?;
    ensure!(app.await_response(&shared).await?.text() == "1.1");
    // The service's response carries its own reply subject, so the requester can answer back across the imports.
    let confirmation = bank.send_request(&requests[1].reply, &[], b"1.0").await?;
    let response = front.await_response(&chained).await?;
    ensure!(response.text() == "1.0", "{response:?}");
    front.send(&response.reply, "thanks").await?;
    ensure!(bank.await_response(&confirmation).await?.text() == "thanks");

    bank.stream("books", json!({"subjects": ["book.*"], "num_replicas": 3}))
        .await?;
    for node in 0..3 {
        login(&brokers, node, "bank").await?.state("books").await?;
        let ack = login(&brokers, node, "app").await?.put("book.a", &[], "").await?;
        ensure!(ack["stream"] == "books" && ack["seq"] == node + 1, "{ack}");
    }
    let stored = bank.call_ok("STREAM.MSG.GET.books", &json!({"seq": 1})).await?;
    ensure!(stored["message"]["hdrs"].is_null(), "{stored}");
    let counted =
        r#"mainstem_import_messages_total{account="app",exporter="bank",kind="service",subject="book.*"} 1"#;
    watch::until_metric(brokers.server(2), counted).await
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_reach_subscribers_streams_and_consumers_while_they_are_imported() -> Result<()> {
    let brokers = block_in_place(|| Brokers::start(3, &config(true)))?;
    let mut bank = login(&brokers, 0, "bank").await?;
    let mut app = login(&brokers, 1, "app").await?;
    app.stream("copies", json!({"subjects": ["bank.news.stored"]}))
        .await?;
    login(&brokers, 0, "app").await?.state("copies").await?;
    let news = app.subscribe("bank.news.*").await?;
    block_in_place(|| brokers.propagate_interest())?;

    bank.send_request("news.stored", &[("Color", "red")], b"1")
        .await?;
    let message = app.next(&news).await?;
    ensure!(
        message.subject == "bank.news.stored" && message.reply.is_empty(),
        "{message:?}"
    );
    ensure!(message.header("Color") == Some("red"), "{message:?}");
    app.until_state("copies", |state| state["messages"] == 1).await?;

    bank.stream("ledger", json!({"subjects": ["ledger"]})).await?;
    bank.publish_stored("ledger", "2").await?;
    // The consumer needs this subscription. The wildcard subscription then gets the delivery too.
    app.subscribe("bank.news.feed").await?;
    bank.consumer(
        "ledger",
        "feed",
        json!({"durable_name": "feed", "deliver_subject": "news.feed"}),
    )
    .await?;
    let message = app.next(&news).await?;
    ensure!(
        message.subject == "ledger" && message.reply.starts_with("$JS.ACK.ledger."),
        "{message:?}"
    );

    brokers.reload(&config(false))?;
    bank.send("news.live", "not imported").await?;
    bank.round_trip().await?;
    brokers.reload(&config(true))?;
    bank.send("news.live", "3").await?;
    ensure!(app.next(&news).await?.text() == "3");
    Ok(())
}
