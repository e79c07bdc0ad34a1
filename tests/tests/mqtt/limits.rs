//! MQTT account limits and per-client limits.

use anyhow::{Result, bail};
use mainstem_tests::mqtt::{Broker, Login, Packet, Publish, Version, frame, id, text};

use crate::mqtt::permissions::reload;

const QUOTA_EXCEEDED: u8 = 0x97;
const PACKET_TOO_LARGE: u8 = 0x95;

fn account_config(limits: &str) -> String {
    format!("auth:\n  accounts: [{{name: A, {limits}}}]\n  users: [{{name: u, password: p, account: A}}]\n")
}

fn login(client_id: &str) -> Login {
    Login::v5(client_id).user("u", "p")
}

/// Encodes one SUBSCRIBE packet for all `filters`, at QoS 0.
fn encode_subscribe(filters: impl Iterator<Item = String>) -> Vec<u8> {
    let mut body = vec![0, 1, 0];
    body.extend(filters.flat_map(|filter| text(filter).into_iter().chain([0])));
    frame(0x82, &body)
}

#[tokio::test]
async fn oversized_messages_and_wills_are_refused() -> Result<()> {
    let broker = Broker::start_with(&account_config("max_payload: 1KiB"))?;
    let fits = Publish::new("a", [0; 1024]);
    let large = Publish::new("a", [0; 1025]);
    let padded = fits.clone().with(id::USER_PROPERTY, ("k", "v"));
    let crowded = (0..5_000).fold(fits.clone(), |message, _| {
        message.with(id::USER_PROPERTY, ("", ""))
    });
    for message in [large.clone(), large.retained(), padded, crowded] {
        let mut client = login("c").connect(broker.address()?).await?;
        client.publish(&fits.clone().qos(1)).await?;
        client
            .send([fits.encode(Version::V5), message.encode(Version::V5)].concat())
            .await?;
        assert_eq!(client.await_close().await?, Some(PACKET_TOO_LARGE));
        assert_eq!(
            login("w").will(message).expect_refusal(broker.address()?).await?,
            PACKET_TOO_LARGE
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_lowered_connection_limit_closes_only_the_surplus() -> Result<()> {
    let broker = Broker::start_with(&account_config(""))?;
    let mut clients = Vec::new();
    for name in ["a", "b", "c", "d"] {
        clients.push(login(name).connect(broker.address()?).await?);
    }
    reload(&broker, &account_config("max_connections: 2"))?;
    let mut open = 0;
    for client in &mut clients {
        open += usize::from(client.round_trip().await.is_ok());
    }
    assert_eq!(open, 2);
    assert_eq!(
        login("e").expect_refusal(broker.address()?).await?,
        QUOTA_EXCEEDED
    );
    Ok(())
}

#[tokio::test]
async fn a_session_survives_the_subscription_limit() -> Result<()> {
    let broker = Broker::start_with(&account_config("max_subscriptions: 1"))?;
    let session = login("c").persistent();
    let mut client = session.connect(broker.address()?).await?;
    assert_eq!(client.subscribe("$share/g/a", 1).await?, QUOTA_EXCEEDED);
    assert_eq!(client.subscribe("a", 1).await?, 1);
    client.disconnect().await?;
    let mut other = login("other").connect(broker.address()?).await?;
    assert_eq!(other.subscribe("b", 0).await?, 0);
    other.publish(&Publish::new("a", "kept").qos(1)).await?;
    assert_eq!(session.expect_refusal(broker.address()?).await?, QUOTA_EXCEEDED);
    other.unsubscribe("b").await?;
    assert_eq!(
        session
            .connect(broker.address()?)
            .await?
            .receive_and_ack()
            .await?
            .payload_text(),
        "kept"
    );
    Ok(())
}

#[tokio::test]
async fn an_account_without_streams_gets_qos_0() -> Result<()> {
    let broker =
        Broker::start_with(&(account_config("") + "streams: {accounts: [{name: A, enabled: false}]}"))?;
    let mut client = login("c").connect(broker.address()?).await?;
    assert_eq!(client.subscribe("a", 2).await?, 0);
    let will = Publish::new("a", "will").with(id::WILL_DELAY, 600);
    drop(
        login("w")
            .persistent()
            .will(will)
            .connect(broker.address()?)
            .await?,
    );
    assert_eq!(client.receive_and_ack().await?.payload_text(), "will");
    Ok(())
}

#[tokio::test]
async fn filters_are_bounded_in_number_and_size() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let deep = "a/".repeat(200);
    client
        .send(encode_subscribe(
            (0..1_300).map(|number| format!("{deep}{number}")),
        ))
        .await?;
    let Packet::SubscriptionAck { codes, .. } = client.packet().await? else {
        bail!("no SUBACK")
    };
    assert_eq!(
        (codes.len(), codes[1_200], codes[1_299]),
        (1_300, 0, QUOTA_EXCEEDED)
    );
    client.unsubscribe(&format!("{deep}0")).await?;
    assert_eq!(client.subscribe(&format!("{deep}x"), 0).await?, 0);
    client
        .send(encode_subscribe((0..200_000).map(|_| "#".to_owned())))
        .await?;
    assert_eq!(client.await_close().await?, Some(QUOTA_EXCEEDED));
    Ok(())
}

#[tokio::test]
async fn retained_messages_do_not_pile_up_for_a_stalled_client() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c")
        .with(id::RECEIVE_MAXIMUM, 1)
        .connect(broker.address()?)
        .await?;
    client
        .publish(&Publish::new("big", vec![0; 1_000_000]).qos(1).retained())
        .await?;
    client
        .publish(&Publish::new("end", "end").qos(1).retained())
        .await?;
    for filter in ["big"; 40].into_iter().chain(["end", "empty"]) {
        client.subscribe(filter, 1).await?;
    }
    let copies = client.receive_until("end").await?.len();
    assert!(copies <= 11, "{copies}");
    Ok(())
}
