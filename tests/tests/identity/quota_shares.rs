//! A user's excess delays only that user, whatever its protocol, and reconnecting does not shorten the delay.

use anyhow::{Context, Result};
use mainstem_tests::mqtt::{Login, Publish, Version};
use mainstem_tests::protocols::{Client, Kafka, Message, Nats, Protocol, block_on};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch;
use serde_json::{Value, json};

use crate::cross::brokers::{Brokers, administrator};

/// The size of a message that uses up ten minutes of the account's quota.
const EXCESS_BYTES: usize = 600_000;

fn start(quota: &Value, members: &[&str]) -> Result<Brokers> {
    let mut users = vec![administrator()];
    users.extend(
        members
            .iter()
            .map(|name| json!({"name": name, "password": name, "account": "shop"})),
    );
    let accounts = json!([{"name": "shop", "quota": quota}]);
    Brokers::start(1, &json!({"auth": {"users": users, "accounts": accounts}}))
}

fn start_with_byte_quota(members: &[&str]) -> Result<Brokers> {
    start(&json!({"bytes_per_second": "1000B"}), members)
}

fn refusals(brokers: &Brokers) -> Result<u64> {
    let metrics = watch::get_text(brokers.server(0), "/metrics")?;
    let name = "mainstem_quota_refusals_total{account=\"shop\"} ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(name));
    Ok(count.context("no count of refusals")?.parse()?)
}

/// Publishes `bytes` through the HTTP gateway, and returns the status.
fn post(brokers: &Brokers, user: &str, bytes: usize) -> Result<u16> {
    let body = json!("x".repeat(bytes));
    let response = brokers
        .http("http", &brokers.endpoint(0, user))?
        .json("POST", "/v1/nats/s.x", &body)?;
    Ok(response.status)
}

#[test]
fn the_debts_of_other_users_stop_no_protocol() -> Result<()> {
    let brokers = start_with_byte_quota(&["nats", "kafka", "http", "till", "web"])?;
    let till = brokers.endpoint(0, "till");
    Nats::connect(&till)?.prepare("s")?;
    Kafka::connect(&till)?.prepare("k")?;
    let excess = Message::new("x".repeat(EXCESS_BYTES));
    Nats::connect(&brokers.endpoint(0, "nats"))?.store("s.x", &excess)?;
    Kafka::connect(&brokers.endpoint(0, "kafka"))?.store("k.x", &excess)?;
    assert_eq!(post(&brokers, "http", EXCESS_BYTES)?, 200);

    for debtor in ["nats", "kafka", "http"] {
        assert_eq!(post(&brokers, debtor, 1)?, 429, "{debtor}");
    }
    assert_eq!(refusals(&brokers)?, 3);
    assert_eq!(post(&brokers, "web", 1)?, 200);
    for protocol in Protocol::SUBJECT_BASED {
        till.connect(protocol)?.publish("s.x", &Message::new("x"))?;
    }
    Kafka::connect(&till)?.store("k.x", &Message::new("x"))
}

#[test]
fn http_requests_above_the_rate_wait_for_their_turn() -> Result<()> {
    let brokers = start(&json!({"messages_per_second": 5}), &["web"])?;
    for _ in 0..12 {
        assert_eq!(post(&brokers, "web", 1)?, 200);
    }
    assert_eq!(refusals(&brokers)?, 0);
    Ok(())
}

#[test]
fn a_takeover_does_not_release_the_messages_that_wait_for_a_quota() -> Result<()> {
    let brokers = start_with_byte_quota(&["device", "till"])?;
    let address = brokers.endpoint(0, "device").address(Protocol::Mqtt);
    block_on(WAIT_TIMEOUT, async {
        let mut till = Login::v5("till").user("till", "till").connect(address).await?;
        till.subscribe("readings", 0).await?;
        let login = Login::v5("device").user("device", "device");
        let mut device = login.connect(address).await?;
        device
            .publish(&Publish::new("bulk", "x".repeat(EXCESS_BYTES)).qos(1))
            .await?;
        device
            .send(
                Publish::new("readings", "waiting")
                    .encode(Version::V5)
                    .repeat(100),
            )
            .await?;
        let _successor = login.connect(address).await?;

        till.publish(&Publish::new("readings", "last")).await?;
        assert_eq!(till.message().await?.payload_text(), "last");
        Ok(())
    })?;
    assert_eq!(refusals(&brokers)?, 1);
    Ok(())
}
