//! How long offline sessions are kept, and how their expiry is reported.

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Login, Publish, Version, address};
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::watch;
use serde_json::json;

const DAY_S: i64 = 86_400;

fn device(client_id: &str) -> Login {
    Login::new(Version::V3_1_1, client_id).persistent()
}

/// Leaves an offline session with two undelivered messages.
async fn leave_backlog(server: &Server, login: &Login, client_id: &str) -> Result<()> {
    let mut session = login.connect(address(server)?).await?;
    session.subscribe(client_id, 1).await?;
    session.disconnect().await?;
    let path = format!("/mqttz?client_id={client_id}");
    watch::until(server, &path, |mqttz| mqttz["clients"][0]["state"] == "away").await?;
    let mut publisher = Login::v5("publisher").connect(address(server)?).await?;
    for payload in ["1", "2"] {
        publisher
            .publish(&Publish::new(client_id, payload).qos(1))
            .await?;
    }
    publisher.disconnect().await
}

async fn await_lost(server: &Server, count: u64) -> Result<()> {
    let series = r#"mainstem_mqtt_dropped_messages_total{reason="session_expired"}"#;
    watch::until_metric(server, &format!("{series} {count}")).await
}

async fn is_present(server: &Server, client_id: &str) -> Result<bool> {
    Ok(device(client_id).connect(address(server)?).await?.session_present)
}

/// `limits` allows 4 MiB.
async fn check_sessions_stay_while_there_is_room(limits: &str) -> Result<()> {
    let clock = WallClock::new()?;
    let launch = Launch::serve(&binaries::broker()?, limits)?.args(["--mqtt-port", "0"]);
    let mut server = clock.attach(launch)?.start()?;
    for client_id in ["returns", "abandoned"] {
        leave_backlog(&server, &device(client_id), client_id).await?;
    }
    leave_backlog(&server, &Login::v5("v5").persistent_for(u32::MAX), "v5").await?;

    clock.set_offset(8 * DAY_S)?;
    server.restart(Signal::TERM)?;
    // The MQTT 5 client was told that it has a week. Its expiry shows that the sessions have been reviewed.
    leave_backlog(&server, &device("recent"), "recent").await?;
    await_lost(&server, 2).await?;
    ensure!(is_present(&server, "returns").await?, "{}", server.log());

    let mut api = Api::open(&server).await?;
    api.stream("filler", json!({"subjects": ["filler"]})).await?;
    for _ in 0..5 {
        api.publish_stored("filler", &"x".repeat(500_000)).await?;
    }
    await_lost(&server, 4).await?;
    server.await_log("max_store is used")?;
    ensure!(!is_present(&server, "abandoned").await? && is_present(&server, "recent").await?);
    Ok(())
}

#[tokio::test]
async fn an_mqtt_3_session_stays_until_the_node_is_half_full() -> Result<()> {
    check_sessions_stay_while_there_is_room("streams: {max_store: 4MiB}").await
}

#[tokio::test]
async fn an_mqtt_3_session_stays_until_its_account_is_half_full() -> Result<()> {
    check_sessions_stay_while_there_is_room("streams: {accounts: [{name: $G, max_store: 4MiB}]}").await
}
