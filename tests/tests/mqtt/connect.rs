//! CONNECT handling, session takeover and keep-alive.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::in_time;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, frame, id, text};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn every_version_connects_and_disconnects() -> Result<()> {
    let broker = Broker::start()?;
    for version in Version::ALL {
        let mut client = Login::new(version, "c").connect(broker.address()?).await?;
        ensure!(!client.session_present, "{version:?}");
        client.round_trip().await?;
        client.disconnect().await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_unknown_protocol_version_is_refused() -> Result<()> {
    let broker = Broker::start()?;
    let mut stream = TcpStream::connect(broker.address()?).await?;
    let body = [text("MQTT"), vec![9, 2, 0, 60, 0], text("c")].concat();
    stream.write_all(&frame(0x10, &body)).await?;
    let mut response = Vec::new();
    in_time(stream.read_to_end(&mut response)).await??;
    // Unsupported protocol version: code 1 in MQTT 3.1.1, or 0x84 in 5.0.
    ensure!(matches!(response[..], [0x20, _, 0, 1 | 0x84, ..]), "{response:?}");
    Ok(())
}

#[tokio::test]
async fn a_client_without_an_id_gets_one() -> Result<()> {
    let broker = Broker::start()?;
    let address = broker.address()?;
    let mut ids = Vec::new();
    for login in [Login::v5(""), Login::v5("").persistent()] {
        let client = login.connect(address).await?;
        ids.push(
            client
                .connack_properties
                .bytes(id::ASSIGNED_CLIENT_ID)
                .map(<[u8]>::to_vec),
        );
    }
    ensure!(
        ids[0].is_some() && ids[1].is_some() && ids[0] != ids[1],
        "{ids:?}"
    );
    let nameless = Login::new(Version::V3_1_1, "");
    nameless.connect(address).await?;
    assert_eq!(nameless.persistent().expect_refusal(address).await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_duplicate_client_id_takes_over_the_connection() -> Result<()> {
    let broker = Broker::start()?;
    let address = broker.address()?;
    for (version, reason) in [(Version::V3_1_1, None), (Version::V5, Some(0x8E))] {
        let login = Login::new(version, "twice");
        let mut first = login.connect(address).await?;
        let mut second = login.connect(address).await?;
        assert_eq!(first.await_close().await?, reason, "{version:?}");
        second.round_trip().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_keep_alive_timeout_disconnects_and_publishes_the_will() -> Result<()> {
    let broker = Broker::start()?;
    let address = broker.address()?;
    let mut watcher = Login::v5("watcher").connect(address).await?;
    watcher.subscribe("will", 0).await?;
    let login = Login::v5("silent")
        .keep_alive(1)
        .will(Publish::new("will", "gone"));
    let mut silent = login.connect(address).await?;
    assert_eq!(silent.await_close().await?, Some(0x8D));
    assert_eq!(watcher.message().await?.payload_text(), "gone");
    Ok(())
}
