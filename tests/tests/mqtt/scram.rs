//! MQTT 5 enhanced authentication with SCRAM-SHA-256.

use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use mainstem_tests::clients::scram_js;
use mainstem_tests::mqtt::scram::{CONTINUE, METHOD, REAUTHENTICATE, Scram, encode_auth, read_challenge};
use mainstem_tests::mqtt::{Broker, Login, Packet, Publish, Version, Wire, frame, id};

/// Both users have the password `secret`; `stored` has it as a SCRAM hash.
const USERS: &str = "
auth:
  users:
    - { name: plain, password: secret }
    - name: stored
      password: SCRAM-SHA-256$5000:MDEyMzQ1Njc4OWFiY2RlZg==$QyGWlo0c520mnnWTLyWVhipR6pHPi8KYFuOB0Uc8C10=:sf7LyamnZ+Ti3lxv4pgMpHvoDyHuGpdhjIx6lorKLCc=
";
const PROTOCOL_ERROR: u8 = 0x82;
const BAD_USER_NAME_OR_PASSWORD: u8 = 0x86;
const NOT_AUTHORIZED: u8 = 0x87;
const BAD_AUTHENTICATION_METHOD: u8 = 0x8C;

async fn open(address: SocketAddr, login: &Login) -> Result<Wire> {
    let mut wire = Wire::open(address, Version::V5).await?;
    wire.send(login.encode()).await?;
    Ok(wire)
}

/// Logs in and verifies the server's signature.
async fn log_in_with_scram(address: SocketAddr, user: &Scram) -> Result<Wire> {
    let mut wire = open(address, &user.login("c")).await?;
    let signature = user.respond(&mut wire).await?;
    expect_server_signature(&mut wire, &signature).await?;
    Ok(wire)
}

async fn expect_server_signature(wire: &mut Wire, signature: &str) -> Result<()> {
    match wire.packet().await? {
        Packet::Connack {
            code: 0, properties, ..
        }
        | Packet::Auth { code: 0, properties } => {
            ensure!(
                properties.bytes(id::AUTH_METHOD) == Some(METHOD.as_bytes()),
                "{properties:?}"
            );
            ensure!(
                properties.bytes(id::AUTH_DATA) == Some(signature.as_bytes()),
                "{properties:?}"
            );
            Ok(())
        }
        other => bail!("not let in, but {other:?}"),
    }
}

async fn expect_refusal(mut wire: Wire) -> Result<u8> {
    let packet = wire.packet().await?;
    let (Packet::Connack { code, .. } | Packet::Disconnect { code, .. }) = packet else {
        bail!("not refused, but {packet:?}");
    };
    wire.await_close().await?;
    Ok(code)
}

#[tokio::test]
async fn both_sides_prove_that_they_know_the_password() -> Result<()> {
    for name in ["plain", "stored"] {
        // One broker per user: a client ID belongs to its user until the broker has seen the disconnect.
        let broker = Broker::start_with(USERS)?;
        let address = broker.address()?;
        let mut wire = log_in_with_scram(address, &Scram::new(name, "secret")).await?;
        wire.subscribe("a", 1).await?;
        wire.publish(&Publish::new("a", name).qos(1)).await?;
        assert_eq!(wire.receive_and_ack().await?.payload_text(), name);
        // Plain password authentication works too.
        let login = Login::v5("d");
        login.clone().user(name, "secret").connect(address).await?;
        assert_eq!(
            login.user(name, "wrong").expect_refusal(address).await?,
            BAD_USER_NAME_OR_PASSWORD
        );
    }
    Ok(())
}

#[tokio::test]
async fn the_first_message_may_come_after_connect() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let mut wire = open(broker.address()?, &Login::v5("c").with(id::AUTH_METHOD, METHOD)).await?;
    assert_eq!(read_challenge(&mut wire).await?, "");
    let user = Scram::new("stored", "secret");
    wire.send(encode_auth(CONTINUE, METHOD, &user.client_first()))
        .await?;
    let signature = user.respond(&mut wire).await?;
    expect_server_signature(&mut wire, &signature).await
}

#[tokio::test]
async fn unknown_users_are_indistinguishable_from_known_users() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let mut salts = Vec::new();
    for name in ["plain", "stored", "nobody", "somebody"] {
        let user = Scram::new(name, "wrong");
        let mut challenges = Vec::new();
        for _ in 0..2 {
            let mut wire = open(address, &user.login("c")).await?;
            let challenge = read_challenge(&mut wire).await?;
            let (nonce, cost) = challenge.split_once(',').unwrap_or_default();
            challenges.push((nonce.to_owned(), cost.to_owned()));
            wire.send(encode_auth(CONTINUE, METHOD, &user.prove(&challenge)?.0))
                .await?;
            assert_eq!(expect_refusal(wire).await?, BAD_USER_NAME_OR_PASSWORD, "{name}");
        }
        let [(nonce, salt), (other_nonce, same_salt)] = &challenges[..] else {
            bail!("{challenges:?}")
        };
        ensure!(nonce != other_nonce && salt == same_salt, "{challenges:?}");
        // Unknown users also get a 16-byte salt, and the iteration count of an existing user.
        ensure!(salt.len() == "s=MDEyMzQ1Njc4OWFiY2RlZg==,i=4096".len(), "{salt}");
        ensure!(salt.ends_with("i=4096") || salt.ends_with("i=5000"), "{salt}");
        ensure!(!salts.contains(salt), "{name} has another one's salt");
        salts.push(salt.clone());
    }
    Ok(())
}

#[tokio::test]
async fn invalid_authentication_exchanges_are_refused() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let user = Scram::new("stored", "secret");
    for method in ["SCRAM-SHA-1", "", "PLAIN"] {
        let login = Login::v5("c").with(id::AUTH_METHOD, method);
        assert_eq!(
            login.expect_refusal(address).await?,
            BAD_AUTHENTICATION_METHOD,
            "{method:?}"
        );
    }
    let garbage = Login::v5("c")
        .with(id::AUTH_METHOD, METHOD)
        .with(id::AUTH_DATA, "stored");
    assert_eq!(garbage.expect_refusal(address).await?, NOT_AUTHORIZED);
    let proof = |challenge: &str| user.prove(challenge).map(|(proof, _)| proof);
    let packets: [fn(&str) -> Vec<u8>; 5] = [
        |_| Publish::new("a", "b").encode(Version::V5),
        |_| frame(0xC0, &[]),
        |_| Login::v5("c").encode(),
        |proof| encode_auth(CONTINUE, "SCRAM-SHA-512", proof),
        |proof| encode_auth(REAUTHENTICATE, METHOD, proof),
    ];
    for wrong in packets {
        let mut wire = open(address, &user.login("c")).await?;
        let proof = proof(&read_challenge(&mut wire).await?)?;
        wire.send(wrong(&proof)).await?;
        assert_eq!(expect_refusal(wire).await?, PROTOCOL_ERROR, "{:?}", wrong(&proof));
    }
    // A broker without password users does not support SCRAM.
    let open_broker = Broker::start()?;
    assert_eq!(
        user.login("c").expect_refusal(open_broker.address()?).await?,
        BAD_AUTHENTICATION_METHOD
    );
    Ok(())
}

#[tokio::test]
async fn a_client_can_reauthenticate() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let address = broker.address()?;
    let user = Scram::new("plain", "secret");
    let mut wire = log_in_with_scram(address, &user).await?;
    for _ in 0..2 {
        wire.send(encode_auth(REAUTHENTICATE, METHOD, &user.client_first()))
            .await?;
        let signature = user.respond(&mut wire).await?;
        expect_server_signature(&mut wire, &signature).await?;
        wire.round_trip().await?;
    }
    for other in [Scram::new("plain", "wrong"), Scram::new("stored", "secret")] {
        let mut wire = log_in_with_scram(address, &user).await?;
        wire.send(encode_auth(REAUTHENTICATE, METHOD, &other.client_first()))
            .await?;
        other.respond(&mut wire).await?;
        assert_eq!(expect_refusal(wire).await?, NOT_AUTHORIZED, "{other:?}");
    }
    // A client that logged in with a plain password cannot re-authenticate with SCRAM.
    let mut wire = Login::v5("d").user("plain", "secret").connect(address).await?;
    wire.send(encode_auth(REAUTHENTICATE, METHOD, &user.client_first()))
        .await?;
    assert_eq!(expect_refusal(wire).await?, PROTOCOL_ERROR);
    Ok(())
}

#[tokio::test]
async fn mqtt_js_logs_in() -> Result<()> {
    let broker = Broker::start_with(USERS)?;
    let url = format!("mqtt://{}", broker.address()?);
    for name in ["plain", "stored"] {
        ensure!(scram_js(&url, name, "secret")?, "{name} got not in");
        ensure!(!scram_js(&url, name, "wrong")?, "{name} got in");
    }
    Ok(())
}
