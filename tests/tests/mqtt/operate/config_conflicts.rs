//! Stored state that conflicts with a new configuration is logged at startup and has no effect.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::server::Signal;
use serde_json::json;

fn users_config(subscribe: &str) -> String {
    format!(
        "auth:\n  users:\n    - {{ name: boss, password: p }}\n    - name: u\n      password: p\n      \
         permissions: {{ subscribe: {{ allow: [{subscribe}] }} }}\n"
    )
}

#[tokio::test]
async fn a_revoked_permission_applies_to_stored_subscriptions() -> Result<()> {
    let mut broker = Broker::start_with(&users_config("\"a.>\", \"b\""))?;
    let login = Login::v5("c").user("u", "p").persistent();
    let mut client = login.connect(broker.address()?).await?;
    client.subscribe("a/#", 1).await?;
    client.subscribe("b", 1).await?;
    client.disconnect().await?;
    std::fs::write(broker.server.dir().join("mainstem.yaml"), users_config("b"))?;
    broker.server.restart(Signal::TERM)?;
    broker
        .server
        .await_log("1 subscriptions in 1 sessions are no longer authorized")?;
    let mut admin = Login::v5("boss")
        .user("boss", "p")
        .connect(broker.address()?)
        .await?;
    admin.publish(&Publish::new("a/1", "not this").qos(1)).await?;
    let mut client = login.connect(broker.address()?).await?;
    ensure!(client.session_present, "no session");
    for qos in 0..2 {
        admin.publish(&Publish::new("a/1", "not this").qos(qos)).await?;
    }
    admin.publish(&Publish::new("b", "end").qos(1)).await?;
    assert_eq!(client.receive_until("end").await?, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn externally_set_stream_limits_are_logged_at_startup() -> Result<()> {
    let mut broker = Broker::start()?;
    Login::v5("c")
        .connect(broker.address()?)
        .await?
        .disconnect()
        .await?;
    let mut api = Api::open(&broker.server).await?;
    let info = api.request("$JS.API.STREAM.INFO.$MQTT_msgs", &[], b"").await?;
    let mut config = serde_json::from_slice::<serde_json::Value>(&info.payload)?["config"].take();
    config["max_msgs"] = json!(10);
    let body = config.to_string();
    api.request("$JS.API.STREAM.UPDATE.$MQTT_msgs", &[], body.as_bytes())
        .await?;
    broker.server.restart(Signal::TERM)?;
    let log = broker.server.await_log("1 streams have externally set limits")?;
    assert_eq!(log.matches("stored MQTT state: ").count(), 1, "{log}");
    Ok(())
}
