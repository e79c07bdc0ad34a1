//! Users, passwords and permissions, which MQTT shares with the other protocols.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire};
use mainstem_tests::operator::until;

const USERS: &str = r#"
auth:
  users:
    - name: boss
      password: secret
    - name: sensor
      password: secret
      permissions:
        publish: { allow: ["heat.>"], deny: ["heat.secret"] }
        subscribe: { allow: ["orders.%c.>"] }
"#;

#[tokio::test]
async fn a_password_is_needed() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    for version in Version::ALL {
        let login = Login::new(version, "c");
        login.clone().user("boss", "secret").connect(address).await?;
        for (name, password) in [("boss", "wrong"), ("nobody", "secret"), ("", "")] {
            let code = login.clone().user(name, password).expect_refusal(address).await?;
            // Expect "bad user name or password": 0x86 in MQTT 5, and 4 in earlier versions.
            let wanted = if version == Version::V5 { 0x86 } else { 4 };
            assert_eq!(code, wanted, "{version:?} {name} {password}");
        }
        // Without credentials, the code is either "bad user name or password" or "not authorized".
        let code = login.expect_refusal(address).await?;
        let wanted = if version == Version::V5 {
            [0x86, 0x87]
        } else {
            [4, 5]
        };
        ensure!(wanted.contains(&code), "{version:?}: {code:#x}");
    }
    Ok(())
}

#[tokio::test]
async fn publish_and_subscribe_permissions_are_enforced() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let admin = Login::v5("boss").user("boss", "secret");
    let mut admin = admin.connect(address).await?;
    admin.subscribe("#", 1).await?;
    let sensor = Login::v5("s1").user("sensor", "secret");
    let mut sensor = sensor.connect(address).await?;
    for (topic, code) in [("heat/1", 0), ("heat/secret", 0x87), ("cold", 0x87)] {
        for qos in 1..3 {
            let reason_code = sensor.publish(&Publish::new(topic, topic).qos(qos)).await?;
            // Ignore 0x10, "no matching subscribers".
            ensure!(
                reason_code & !0x10 == code,
                "{topic} at QoS {qos}: {reason_code:#x}"
            );
        }
    }
    sensor.publish(&Publish::new("cold", "not this")).await?;
    sensor.publish(&Publish::new("heat/1", "end").qos(1)).await?;
    assert_eq!(admin.receive_until("end").await?, ["heat/1", "heat/1"]);
    assert_eq!(sensor.subscribe("orders/s1/#", 1).await?, 1);
    for filter in ["orders/s2/x", "orders/#", "#", "heat/1"] {
        let code = sensor.subscribe(filter, 1).await?;
        // The reason code may be 0x87 (not authorized) or 0x80 (unspecified error).
        ensure!([0x87, 0x80].contains(&code), "{filter}: {code:#x}");
    }
    let old = Login::new(Version::V3_1_1, "s3").user("sensor", "secret");
    assert_eq!(old.connect(address).await?.subscribe("heat/1", 1).await?, 0x80);
    Ok(())
}

#[tokio::test]
async fn a_will_needs_permission() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let admin = Login::v5("boss").user("boss", "secret");
    let mut admin = admin.connect(address).await?;
    admin.subscribe("#", 1).await?;
    for (topic, is_allowed) in [("cold", false), ("heat/1", true)] {
        let login = Login::v5("s1").user("sensor", "secret");
        let login = login.will(Publish::new(topic, topic).qos(1));
        // A denied will may be refused at CONNECT or when it is due.
        let connected = login.connect(address).await;
        ensure!(connected.is_ok() || !is_allowed, "{topic}: {connected:?}");
    }
    assert_eq!(admin.receive_and_ack().await?.payload_text(), "heat/1");
    Ok(())
}

#[tokio::test]
async fn a_session_belongs_to_its_user() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let admin = Login::v5("mine").persistent().user("boss", "secret");
    admin.connect(address).await?.disconnect().await?;
    let thief = Login::v5("mine").persistent().user("sensor", "secret");
    assert_eq!(thief.expect_refusal(address).await?, 0x87);
    let mut connected = admin.connect(address).await?;
    ensure!(connected.session_present, "it is gone");
    assert_eq!(thief.expect_refusal(address).await?, 0x87);
    connected.round_trip().await?;
    // The client ID of a connected clean session is protected too.
    let mut live = Login::v5("live").user("boss", "secret").connect(address).await?;
    let thief = Login::v5("live").user("sensor", "secret");
    assert_eq!(thief.expect_refusal(address).await?, 0x87);
    live.round_trip().await?;
    Ok(())
}

#[tokio::test]
async fn disconnecting_before_connack_frees_the_connection_slot() -> Result<()> {
    let users = r#"
auth:
  accounts: [{ name: A, max_connections: 2 }]
  users: [{ name: a, password: a, account: A }]
"#;
    let broker = Broker::start_with(users)?;
    let address = broker.address()?;
    let login = Login::v5("c").user("a", "a").persistent();
    for _ in 0..20 {
        let mut client = Wire::open(address, Version::V5).await?;
        client.send(login.encode()).await?;
    }
    // The broker may process some of the abandoned connections after the following ones, so retry.
    let other = Login::v5("other").user("a", "a");
    let mut clients = Vec::new();
    for login in [login, other] {
        let client = until("there is a place", async || Ok(login.connect(address).await.ok())).await?;
        clients.push(client);
    }
    clients[1].round_trip().await?;
    Ok(())
}
