//! Tests mirrors and sources of streams behind another account's leaf link.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use super::domains::{EDGE, HUB};
use super::sources::{await_error, copy_config, expect, publish};
use super::support::{Hub, await_log_count, listener, reload, start_leaf};

/// Two tenants, of which `north` has a restricted link user, and the account that collects their streams.
const ACCOUNTS: &str = r#"
EXPORTS: [{service: "$JS.*.API.CONSUMER.>"}, {service: "$JS.FC.>"}, {stream: "copy.>"}]
no_auth_user: central
accounts {
    north {
        exports: $EXPORTS
        users: [{user: north, password: pw, permissions: {
            publish: ["$JSC.R.>", "copy.north.>"], subscribe: ["$JS.edge.API.CONSUMER.>", "$JS.FC.>"]
        }}]
    }
    south { jetstream: enabled, exports: $EXPORTS, users: [{user: south, password: pw}] }
    central {
        jetstream: enabled
        users: [{user: central, password: pw}]
        imports: [
            {service: {account: north, subject: "$JS.edge.API.CONSUMER.>"}, to: "north.API.CONSUMER.>"}
            {service: {account: north, subject: "$JS.FC.>"}}
            {stream: {account: north, subject: "copy.north.>"}}
            {service: {account: south, subject: "$JS.edge.API.CONSUMER.>"}, to: "south.API.CONSUMER.>"}
            {service: {account: south, subject: "$JS.FC.>"}}
            {stream: {account: south, subject: "copy.south.>"}}
        ]
    }
}"#;
const SOUTH_LOGIN: &str = r#""user":"south","pass":"pw""#;

fn origin(tenant: &str) -> Value {
    json!({"name": "log", "external": {"api": format!("{tenant}.API"), "deliver": format!("copy.{tenant}")}})
}

/// Starts a tenant's leaf with the work queue `log`. All leaves have the same domain.
async fn start_tenant(port: u16, tenant: &str) -> Result<(Server, Api)> {
    let leaf = start_leaf(port, &format!("{tenant}:pw"), "", EDGE)?;
    let mut api = Api::open(&leaf).await?;
    api.stream("log", json!({"retention": "workqueue"})).await?;
    Ok((leaf, api))
}

#[tokio::test]
async fn tenants_with_the_same_names_stay_apart() -> Result<()> {
    let hub = Hub::start("", &format!("{HUB}{ACCOUNTS}"))?;
    let (_north_leaf, mut north) = start_tenant(hub.port, "north").await?;
    let (south_leaf, mut south) = start_tenant(hub.port, "south").await?;
    let mut observer = Api::login(&hub.server, SOUTH_LOGIN).await?;
    let responses = observer.subscribe("$JS.FC.>").await?;
    observer.round_trip().await?;
    let mut central = Api::open(&hub.server).await?;
    let mut config = copy_config(json!({"name": "all", "sources": [origin("north")]}));
    central.stream("all", config.clone()).await?;
    let headers = [("reply-to", "orders.cancel"), ("Unit", "K")];
    north.request("log.a", &headers, b"1").await?;
    north.until_state("log", |state| state["messages"] == 0).await?;
    observer.round_trip().await?;
    assert!(observer.next_within(&responses, Duration::ZERO).await?.is_none());
    let copy = central
        .request("$JS.API.DIRECT.GET.all", &[], br#"{"seq":1}"#)
        .await?;
    assert_eq!(copy.header("Unit"), Some("K"));
    assert_eq!(copy.header("reply-to"), None);

    config["sources"] = json!([origin("north"), origin("south")]);
    central.call_ok("STREAM.UPDATE.all", &config).await?;
    publish(&mut north, "log.a", 2..=10).await?;
    publish(&mut south, "log.a", 1..=20).await?;
    central
        .until_state("all", |state| state["messages"] == 30)
        .await?;

    drop(south_leaf);
    await_log_count(&hub.server, "the leaf link of account", 1)?;
    central.call_ok("STREAM.DELETE.all", &Value::Null).await?;
    north
        .until_state("log", |state| state["consumer_count"] == 0)
        .await?;
    await_log_count(&hub.server, "delete it there", 1)
}

#[tokio::test]
async fn a_source_stops_while_an_import_is_missing() -> Result<()> {
    let hub = Hub::start("", &format!("{HUB}{ACCOUNTS}"))?;
    let configure =
        |accounts: &str| reload(&hub.server, &format!("{}{HUB}{accounts}", listener(hub.port, "")));
    let (_leaf, mut north) = start_tenant(hub.port, "north").await?;
    let mut central = Api::open(&hub.server).await?;
    central
        .stream("all", copy_config(json!({"sources": [origin("north")]})))
        .await?;
    publish(&mut north, "log.a", [1]).await?;
    expect(&mut central, "all", [1]).await?;
    let changes = [
        ("north.API", "other.API", "no link or service import"),
        (
            r#"subject: "copy.north"#,
            r#"subject: "copy.other"#,
            "no stream import",
        ),
        (
            r#"north, subject: "$JS.FC"#,
            r#"north, subject: "$JS.FC.other"#,
            "$JS.FC.log.>",
        ),
        ("south.API", "north.API", "several accounts"),
    ];
    for (number, (old, new, error)) in (2..).zip(changes) {
        configure(&ACCOUNTS.replace(old, new))?;
        publish(&mut north, "log.a", [number]).await?;
        await_error(&mut central, "all", error).await?;
        expect(&mut central, "all", 1..number).await?;
        configure(ACCOUNTS)?;
        expect(&mut central, "all", 1..=number).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_backlog_reaches_a_leader_without_the_link() -> Result<()> {
    let ports = free_ports(3)?;
    let configs: Vec<_> = ports
        .iter()
        .map(|port| format!("{}{HUB}{ACCOUNTS}", listener(*port, "no_advertise: true")))
        .collect();
    let mut hub = Cluster::spawn_each("", &configs)?;
    hub.await_ready().await?;
    let config = json!({"mirror": origin("north"), "num_replicas": 3});
    hub.create_stream(0, "copy", copy_config(config)).await?;
    let [_, follower, _] = hub.await_preferred_leader("copy").await?;
    let (_leaf, mut north) = start_tenant(ports[follower], "north").await?;
    north.request_all("log.a", vec![vec![b'x'; 50_000]; 100]).await?;
    north.until_state("log", |state| state["messages"] == 0).await?;
    let mut central = Api::open(hub.node(follower)).await?;
    assert_eq!(central.state("copy").await?["messages"], 100);
    Ok(())
}

#[tokio::test]
async fn an_import_of_the_hubs_own_domain_needs_no_link() -> Result<()> {
    let hub = Hub::start("", &format!("{HUB}{}", ACCOUNTS.replace("edge", "hub")))?;
    let mut south = Api::login(&hub.server, SOUTH_LOGIN).await?;
    south.stream("log", json!({})).await?;
    publish(&mut south, "log.a", 1..=3).await?;
    let mut central = Api::open(&hub.server).await?;
    central
        .stream("copy", copy_config(json!({"mirror": origin("south")})))
        .await?;
    expect(&mut central, "copy", 1..=3).await
}
