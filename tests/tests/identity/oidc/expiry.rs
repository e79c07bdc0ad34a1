//! Tokens that expire on open connections, and their renewal.

use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::amqp10::{self, text_message};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::mqtt::scram::{REAUTHENTICATE, encode_auth};
use mainstem_tests::mqtt::{self, Login, Packet, Publish, id};
use mainstem_tests::server::Server;
use wire_amqp10::{Open, Value};

use super::ports::{Connection, PORTS, amqp_login};
use super::{APP, HOUR, start};

/// A short token lifetime that still allows one login on a busy machine.
const SHORT: Duration = Duration::from_secs(5);
const METHOD: &str = "OAUTHBEARER";
const NOT_AUTHORIZED: u8 = 0x87;

async fn mqtt_login(server: &Server, token: &str) -> Result<mqtt::Wire> {
    let login = Login::v5("")
        .with(id::AUTH_METHOD, METHOD)
        .with(id::AUTH_DATA, token);
    login.connect(mqtt::address(server)?).await
}

fn amqp10_login(server: &Server, token: &str) -> Result<amqp10::Client> {
    let mut client = amqp10::Client::open(server.address("amqp")?)?;
    client.log_in("", token)?;
    client.begin(&Open::default())?;
    Ok(client)
}

fn amqp10_renew(client: &mut amqp10::Client, token: &str) -> Result<()> {
    client
        .manage("PUT", "/auth/tokens", Value::Binary(token.as_bytes()))
        .map(drop)
}

async fn mqtt_renew(wire: &mut mqtt::Wire, token: &str) -> Result<Packet> {
    wire.send(encode_auth(REAUTHENTICATE, METHOD, token)).await?;
    wire.packet().await
}

#[tokio::test]
async fn idle_connections_are_closed_at_expiry_unless_they_have_renewed_their_token() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config("corp"))?;
    let short = || issuer.token("ann", APP, SHORT);
    let mut amqp = amqp_login(&server, &short()).await?;
    amqp.update_secret(&issuer.token("ann", APP, HOUR)).await?;
    let mut amqp10 = amqp10_login(&server, &short())?;
    amqp10_renew(&mut amqp10, &issuer.token("ann", APP, HOUR))?;
    let mut expiring = amqp10_login(&server, &short())?;
    let mut mqtt = mqtt_login(&server, &short()).await?;
    let renewed = mqtt_renew(&mut mqtt, &issuer.token("ann", APP, HOUR)).await?;
    assert!(matches!(renewed, Packet::Auth { code: 0, .. }), "{renewed:?}");

    let mut idle = Vec::new();
    for (port, _) in PORTS {
        idle.push((
            port,
            Connection::login(&server, port, &short()).await.context(port)?,
        ));
    }
    for (port, connection) in idle {
        let reason = connection.await_close().await.context(port)?;
        let expected = match port {
            "nats" => "User Authentication Expired",
            "mqtt" => "Some(A0)",
            "amqp" => "CONNECTION_FORCED - the token has expired",
            "stomp" => "the token has expired",
            _ => "",
        };
        assert!(reason.contains(expected), "{port}: {reason}");
    }
    let reason = expiring.ending(None);
    assert!(reason.contains("the token has expired"), "{reason}");

    // The AMQP and MQTT connections that renewed their tokens still work, although their original tokens have expired.
    assert_eq!(amqp.declare("orders").await?, 0);
    amqp10.sender(Some("orders"))?;
    assert_eq!(mqtt.subscribe("orders", 0).await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_renewal_changes_the_roles_but_not_the_user() -> Result<()> {
    let issuer = Issuer::start()?;
    let partner = Issuer::start()?;
    let server = start(&format!(
        "{}, {}",
        issuer.config("corp"),
        partner.config("partner")
    ))?;
    let token = issuer.token("ann", APP, HOUR);
    let reader = issuer.token("ann", &["reader"], HOUR);

    let mut mqtt = mqtt_login(&server, &token).await?;
    let message = Publish::new("orders", "").qos(1);
    assert_ne!(mqtt.publish(&message).await?, NOT_AUTHORIZED);
    mqtt_renew(&mut mqtt, &reader).await?;
    assert_eq!(mqtt.publish(&message).await?, NOT_AUTHORIZED);

    let mut amqp = amqp_login(&server, &token).await?;
    amqp.enable_confirms().await?;
    amqp.declare("orders").await?;
    assert!(amqp.publish_confirmed("orders", "1").await?);
    amqp.update_secret(&reader).await?;
    let error = amqp.publish_confirmed("orders", "2").await.unwrap_err();
    assert!(error.to_string().contains("ACCESS_REFUSED"), "{error}");

    let mut amqp10 = amqp10_login(&server, &token)?;
    let sender = amqp10.sender(Some("orders"))?;
    amqp10.publish(sender, &text_message("1"))?;
    amqp10_renew(&mut amqp10, &reader)?;
    let error = amqp10.publish(sender, &text_message("2")).unwrap_err();
    assert!(error.to_string().contains("unauthorized-access"), "{error}");

    for other in [
        issuer.token("bob", APP, HOUR),
        partner.token("ann", APP, HOUR),
        "secret".to_owned(),
    ] {
        let refused = mqtt_renew(&mut mqtt_login(&server, &token).await?, &other).await?;
        assert!(
            matches!(refused, Packet::Disconnect { code: 0x80.., .. }),
            "{refused:?}"
        );
        let error = amqp_login(&server, &token)
            .await?
            .update_secret(&other)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("New secret was refused"), "{error}");
        let error = amqp10_renew(&mut amqp10_login(&server, &token)?, &other).unwrap_err();
        assert!(
            error.to_string().contains("the new token was refused: "),
            "{error}"
        );
    }
    Ok(())
}
