//! Tests that an authenticated leaf node cannot bypass permissions to affect the hub's clients or its other leaves.

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use serde_json::{Value, json};

use super::domains::{EDGE, HUB};
use super::logins::{RawLeaf, linked};
use super::support::*;

const USERS: &str = r#"
authorization { users: [
  {user: app, password: pw}
  {user: other, password: pw}
  {user: sensor, password: pw, permissions: {publish: ["sensors.>", "$JS.S.>"], subscribe: "jobs.open"}}
  {user: service, password: pw, permissions: {publish: {deny: ">"}, allow_responses: true}}
  {user: worker, password: pw, permissions: {publish: ["probe.*", "$JS.hub.API.>", "$JS.ACK.jobs.>"]}}
  {user: reader, password: pw, permissions: {publish: {deny: "$JS.ACK.jobs.w.>"}}}
] }"#;

/// Connects a fake leaf node as `user`, always with the same server and cluster name, and sends `frames`.
async fn link(hub: &Hub, user: &str, is_hub: bool, frames: &str) -> Result<RawLeaf> {
    let login = json!({"user": user, "pass": "pw", "name": "edge", "cluster": "edge", "server_id": "N",
        "remote_account": "$G", "headers": true, "is_hub": is_hub});
    let mut leaf = linked(hub.port, login).await?;
    leaf.send(format!("{frames}PING\r\n")).await?;
    leaf.await_line("PONG").await?;
    Ok(leaf)
}

#[tokio::test]
async fn another_users_names_take_nothing_from_a_link() -> Result<()> {
    let hub = Hub::start("", &format!("max_payload: 1024\n{USERS}"))?;
    let mut app = client(&hub.server, "app").await?;
    for is_hub in [false, true] {
        let mut before = link(&hub, "other", is_hub, "-ERR 'Maximum Payload Violation'\r\n").await?;
        let mut own = link(&hub, "app", is_hub, "LS+ down\r\n").await?;
        let _after = link(&hub, "sensor", is_hub, "").await?;
        app.publish("down", [b'x'; 1000]).await?;
        assert_eq!(own.await_line("LMSG ").await?, "down 1000");
        before.send("PING\r\n").await?;
        before.await_line("PONG").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_links_permissions_hold_for_deliveries_groups_and_responses() -> Result<()> {
    let hub = Hub::start("", USERS)?;
    let mut app = client(&hub.server, "app").await?;
    app.send("SUB > 1\r\n").await?;
    app.round_trip().await?;

    // Subscribers see a JetStream delivery under the stored subject after `@`, so permissions must cover that subject too.
    let delivery = |route, stored| format!("LMSG {route} $JS.ACK.S.c.1.1.1.1.0@{stored} 0\r\n\r\n");
    let frames = [
        delivery("sensors.a", "door.open"),
        delivery("_R_.a", "door.open"),
        delivery("$JS.S.a", "door.open"),
        delivery("$JS.S.far", "copied"),
        delivery("sensors.a", "sensors.b"),
        "LS+ jobs.* q 999999999\r\n".to_owned(),
    ];
    let mut copy = link(&hub, "reader", true, "LS+ $JS.S.far\r\nLS+ $JS.S.*\r\n").await?;
    let mut sensor = link(&hub, "sensor", false, &frames.concat()).await?;
    assert_eq!(app.message().await?.subject, "sensors.b");
    assert_eq!(
        copy.await_line("LMSG ").await?,
        "$JS.S.far $JS.ACK.$NONE._.S.c.1.1.1.1.0@copied 0"
    );

    // A node trusts the `Nats-Request-Info` header only from a hub that it has dialed, and strips it from this link.
    let headers = "NATS/1.0\r\nNats-Request-Info: {}\r\nKept: 1\r\n\r\n";
    let forged = format!("HMSG forged {0} {0}\r\n{headers}\r\n", headers.len());
    link(&hub, "other", true, &forged).await?;
    let headers = String::from_utf8(app.message().await?.headers)?;
    assert!(
        headers.contains("Kept") && !headers.contains("Nats-Request-Info"),
        "{headers}"
    );

    // A queue group's messages do not go to a member that may not read them.
    app.send("UNSUB 1\r\nPUB jobs.open 0\r\n\r\n").await?;
    assert_eq!(sensor.await_line("LMSG ").await?, "jobs.open | q 0");
    let mut worker = link(&hub, "app", false, "LS+ jobs.* q 1\r\n").await?;
    app.publish("jobs.secret", "").await?;
    assert_eq!(worker.await_line("LMSG ").await?, "jobs.secret | q 0");

    app.send("SUB _INBOX.* 2\r\n").await?;
    app.round_trip().await?;
    let mut service = link(&hub, "service", false, "LS+ ask\r\n").await?;
    assert_eq!(service.info["export"], Value::Null);
    app.send("SUB _INBOX.b.* 3\r\nPUB ask _INBOX.b.1 0\r\n\r\nPUB ask _INBOX.b.2 0\r\n\r\n")
        .await?;
    service.await_line("LS+ _INBOX.b.*").await?;
    service.await_line("LMSG ask _INBOX.b.2").await?;
    for inbox in ["a", "b.1", "b.1", "b.2"] {
        service.send(format!("LMSG _INBOX.{inbox} 0\r\n\r\n")).await?;
    }
    assert_eq!(app.message().await?.subject, "_INBOX.b.1");
    assert_eq!(app.message().await?.subject, "_INBOX.b.2");
    Ok(())
}

#[tokio::test]
async fn a_restricted_link_neither_learns_nor_repeats_anothers_loop_filter() -> Result<()> {
    check_loop_filters("sensor").await?;
    check_loop_filters("reader").await
}

async fn check_loop_filters(restricted_user: &str) -> Result<()> {
    let hub = Hub::start("", USERS)?;
    let mut good = link(&hub, "other", true, "").await?;
    let mut bad = link(&hub, restricted_user, false, "LS+ jobs.open\r\n").await?;
    good.send("LS+ $LDS.good\r\nLMSG jobs.open 0\r\n\r\n").await?;
    assert_eq!(bad.await_line("L").await?, "MSG jobs.open 0");

    bad.send("LS+ $LDS.bad\r\n").await?;
    assert_eq!(good.await_line("LS+ $LDS.").await?, "bad");
    bad.send("LS+ $LDS.good\r\n").await?;
    bad.await_line("-ERR 'Loop detected").await?;
    let _last = link(&hub, "app", false, "LS+ $LDS.last\r\n").await?;
    assert_eq!(good.await_line("LS+ $LDS.").await?, "last");
    Ok(())
}

#[tokio::test]
async fn a_probe_closes_its_link_only_when_it_returns_by_another() -> Result<()> {
    let hub = Hub::start("", USERS)?;
    let mut other = link(&hub, "reader", false, "").await?;
    let mut leaf = linked(
        hub.port,
        json!({"user": "sensor", "pass": "pw", "name": "probed"}),
    )
    .await?;
    let own = leaf.await_line("LS+ $LDS.PROBE.").await?;
    let foreign = "0".repeat(own.len());
    leaf.send(format!("LS+ $LDS.PROBE.{own}\r\nLS+ $LDS.PROBE.{foreign}\r\n"))
        .await?;
    assert_eq!(other.await_line("LS+ $LDS.PROBE.").await?, foreign);
    other.send(format!("LS+ $LDS.PROBE.{foreign}\r\n")).await?;
    assert_eq!(leaf.await_line("LS+ $LDS.PROBE.").await?, foreign);

    other.send(format!("LS+ $LDS.PROBE.{own}\r\n")).await?;
    leaf.await_line("-ERR 'Loop detected").await?;
    for number in 0..=1024 {
        other.send(format!("LS+ $LDS.PROBE.{number:032}\r\n")).await?;
    }
    hub.server.await_log("ignored a loop probe")?;
    other.send("PING\r\n").await?;
    other.await_line("PONG").await.map(drop)
}

#[tokio::test]
async fn a_ring_of_three_hubs_and_restricted_leaves_is_cut() -> Result<()> {
    let hubs = [
        Hub::start("", USERS)?,
        Hub::start("", USERS)?,
        Hub::start("", USERS)?,
    ];
    let remote = |at: usize| {
        format!(
            "{{url: \"nats-leaf://sensor:pw@127.0.0.1:{}\"}}",
            hubs[at % 3].port
        )
    };
    let mut leaves = Vec::new();
    for at in 0..3 {
        let remotes = [remote(at), remote(at + 1)].join(", ");
        leaves.push(start(&format!(
            "server_name: leaf{at}\nleafnodes {{ remotes: [{remotes}] }}"
        ))?);
    }
    until("a loop", async || {
        Ok(leaves
            .iter()
            .any(|leaf| leaf.log().contains("Loop detected"))
            .then_some(()))
    })
    .await
}

/// Starts a hub with the work queues `jobs` and `bills`. Each has one message and the consumer `w`.
async fn hub_with_jobs() -> Result<(Hub, Api)> {
    let hub = Hub::start("", &format!("{HUB}{USERS}"))?;
    let mut api = Api::login(&hub.server, r#""user":"app","pass":"pw""#).await?;
    for name in ["jobs", "bills"] {
        api.stream(name, json!({"retention": "workqueue"})).await?;
        api.consumer(name, "w", json!({"durable_name": "w", "ack_policy": "explicit"}))
            .await?;
        api.fill(&format!("{name}.a"), 1).await?;
    }
    Ok((hub, api))
}

#[tokio::test]
async fn a_rule_for_a_streams_acknowledgements_covers_the_long_form() -> Result<()> {
    let (hub, mut api) = hub_with_jobs().await?;
    let leaf = start_leaf(hub.port, "worker:pw", "", EDGE)?;
    let mut worker = client(&leaf, "").await?;
    await_linked(&mut client(&hub.server, "app").await?, &mut worker).await?;
    worker.send("SUB inbox 1\r\n").await?;
    for name in ["bills", "jobs"] {
        worker
            .send(format!(
                "PUB $JS.hub.API.CONSUMER.MSG.NEXT.{name}.w inbox 0\r\n\r\n"
            ))
            .await?;
        let job = worker.message().await?;
        worker.publish(&job.reply, "+ACK").await?;
    }
    api.until_state("jobs", |state| state["messages"] == 0).await?;
    assert_eq!(api.state("bills").await?["messages"], 1);
    leaf.await_log("permissions deny sending \"$JS.ACK.hub.")?;

    for (user, subject) in [
        ("worker", "$JS.ACK.bills.w.jobs.1.1.0.0"),
        ("reader", "$JS.ACK.hub.x.jobs.w.1.1.1.0.0.more"),
    ] {
        let mut api = Api::login(&hub.server, &format!(r#""user":"{user}","pass":"pw""#)).await?;
        let refused = api.request(subject, &[], b"").await.unwrap_err();
        assert!(
            format!("{refused:#}").contains("Permissions Violation"),
            "{refused:#}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_reply_subject_cannot_name_anothers_consumer() -> Result<()> {
    let (hub, mut api) = hub_with_jobs().await?;
    let requests = api.subscribe("probe.a").await?;
    api.round_trip().await?;
    let shared = "LS+ $JS.ACK.far.>\r\nLS+ $JS.ACK.tasks.w.*.*.*.*.*\r\n";
    let mut other = link(&hub, "other", true, &format!("{shared}LS+ $JS.S.far\r\n")).await?;
    let mut leaf = link(&hub, "worker", false, &format!("{shared}LS+ $JS.ACK.bills.>\r\n")).await?;
    let denied = [
        "$JS.ACK.bills.w.1.1.1.0.0",
        "$JS.ACK.bills.w.1.1.1.0.0@probe.b",
        "$JS.ACK.hub.x.bills.w.1.1.1.0.0",
        "$JS.ACK._.x.bills.w.1.1.1.0.0",
        "$JS.ACK.far.x.bills.w.1.1.1.0.0",
        "$JS.ACK.tasks.w.1.1.1.0.0",
        "_GR_.aaaaaa.bbbbbb._GR_.aaaaaa.bbbbbb.$JS.ACK.bills.w.1.1.1.0.0",
    ];
    let allowed = [
        "$JS.ACK.jobs.w.1.1.1.0.0",
        "$JS.ACK.bills.own.1.1.1.0.0",
        "$JS.ACK.edge.x.bills.w.1.1.1.0.0",
    ];
    for reply in denied.iter().chain(&allowed) {
        leaf.send(format!("LMSG probe.a {reply} 0\r\n\r\n")).await?;
    }
    for reply in allowed {
        assert_eq!(api.next(&requests).await?.reply, reply);
    }

    // Beside another link's wide subscription, the leaf can name only the consumers that it subscribes to.
    other.send("LS+ $JS.>\r\nPING\r\n").await?;
    other.await_line("PONG").await?;
    for reply in [allowed[2], allowed[1]] {
        leaf.send(format!("LMSG probe.a {reply} 0\r\n\r\n")).await?;
    }
    assert_eq!(api.next(&requests).await?.reply, allowed[1]);

    link(
        &hub,
        "sensor",
        false,
        "LMSG $JS.S.far $JS.ACK.bills.w.1.1.1.0.0@a 0\r\n\r\n",
    )
    .await?;
    assert_eq!(
        other.await_line("LMSG $JS.S.far ").await?,
        "$JS.ACK.$NONE._.bills.w.1.1.1.0.0@a 0"
    );
    hub.server
        .await_log("deny the reply subject \"$JS.ACK.bills.w.")
        .map(drop)
}

#[tokio::test]
async fn denied_subscriptions_are_logged() -> Result<()> {
    let hub = Hub::start("", USERS)?;
    let _raw = link(&hub, "sensor", false, "LS+ jobs.*\r\nLS+ payroll\r\n").await?;
    hub.server
        .await_log("permissions deny a subscription to \"payroll\"")?;
    let leaf = start_leaf(hub.port, "sensor:pw", "", "debug: true")?;
    let mut local = client(&leaf, "").await?;
    local.send("SUB payroll 1\r\n").await?;
    leaf.await_log("permissions exclude this side's subscription to \"payroll\"")
        .map(drop)
}
