//! A bridge's identity: credentials, client certificate, state topic and local account.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::process::Timed as _;
use mainstem_tests::watch;

use crate::bridges::peer::{Mosquitto, bridge_yaml, bridges, start_connected, subscriber, until_connected};
use crate::certificates::CertificateAuthority;

#[tokio::test]
async fn a_wrong_password_is_logged_once_and_retried() -> Result<()> {
    let secrets = tempfile::tempdir()?;
    let known = secrets.path().join("known");
    let used = secrets.path().join("used");
    let status = Command::new("mosquitto_passwd")
        .args(["-b", "-c"])
        .arg(&known)
        .args(["hub", "right"])
        .timed_status()?;
    ensure!(status.success(), "mosquitto_passwd: {status}");
    let mosquitto = Mosquitto::start_with(&format!("password_file {}", known.display()))?;
    std::fs::write(&used, "wrong\n")?;
    let keys = format!("user: hub, password_file: {:?},", used.display().to_string());
    let broker = Broker::start_with(&bridge_yaml(mosquitto.address(), &keys, "{filter: a}"))?;
    let bridgez = watch::until(&broker.server, "/bridgez", |bridgez| {
        bridges(bridgez)[0]["failures"].as_u64() >= Some(3)
    })
    .await?;
    let error = bridges(&bridgez)[0]["error"].to_string();
    ensure!(error.contains("the peer refused"), "{error}");
    let log = broker.server.await_log("has no connection")?;
    ensure!(log.matches("has no connection").count() == 1, "{log}");
    std::fs::write(&used, "right\n")?;
    until_connected(&broker).await
}

#[tokio::test]
async fn a_bridge_authenticates_with_a_client_certificate() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let file = |name| authority.path(name).display().to_string();
    let mosquitto = Mosquitto::start_with(&format!(
        "cafile {}\ncertfile {}\nkeyfile {}\nrequire_certificate true\nuse_identity_as_username true",
        file("ca.pem"),
        file("server.pem"),
        file("server.key")
    ))?;
    let (certificate, key) = authority.issue("hub", None)?;
    let cert_file = authority.path("hub.pem");
    let key_file = authority.path("hub.key");
    std::fs::write(&cert_file, pem(&certificate))?;
    std::fs::write(&key_file, key.serialize_pem())?;
    let keys = |more: &str| {
        format!(
            "tls: {{ca_file: {:?}, server_name: localhost{more}}},",
            file("ca.pem")
        )
    };
    // Without a client certificate, the peer refuses the bridge.
    let without_certificate =
        Broker::start_with(&bridge_yaml(mosquitto.address(), &keys(""), "{filter: a}"))?;
    without_certificate
        .server
        .await_log("bridge b has no connection")?;
    let certificate_keys = format!(", cert_file: {cert_file:?}, key_file: {key_file:?}");
    start_connected(&bridge_yaml(
        mosquitto.address(),
        &keys(&certificate_keys),
        "{filter: a}",
    ))
    .await?;
    Ok(())
}

fn pem(certificate: &[u8]) -> String {
    let text = data_encoding::BASE64.encode(certificate);
    format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
}

#[tokio::test]
async fn the_state_topic_reports_the_connection_to_the_peer() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let keys = "state_topic: bridges/b,";
    let mut broker = start_connected(&bridge_yaml(mosquitto.address(), keys, "{filter: a}")).await?;
    let mut watcher = subscriber(mosquitto.address(), "bridges/b").await?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "1");
    // The state must drop to "0" both after a kill and after a clean shutdown.
    broker.kill_and_restart()?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "0");
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "1");
    broker.server.signal(mainstem_tests::server::Signal::TERM)?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "0");
    Ok(())
}

#[tokio::test]
async fn a_bridge_forwards_only_its_own_account() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let users = "auth:\n  accounts: [{name: A}]\n  users:\n    - {name: a, password: a, account: A}\n    \
                 - {name: g, password: g}\n";
    let yaml = bridge_yaml(mosquitto.address(), "account: A,", "{filter: \"#\"}");
    let broker = start_connected(&format!("{yaml}{users}")).await?;
    let mut there = subscriber(mosquitto.address(), "t").await?;
    for user in ["g", "a"] {
        let login = Login::v5(user).user(user, user);
        let mut publisher = login.connect(broker.address()?).await?;
        publisher.publish(&Publish::new("t", user).qos(1)).await?;
    }
    assert_eq!(there.receive_and_ack().await?.payload_text(), "a");
    Ok(())
}
