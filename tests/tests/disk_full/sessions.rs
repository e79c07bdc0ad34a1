//! Tests MQTT sessions on a full disk. Existing sessions must be able to resume, because only their acks free the queued
//! messages.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mount::Mount;
use mainstem_tests::mqtt::{Login, Publish, Version, address};
use mainstem_tests::server::Launch;

/// MQTT 5 reason code returned when the disk is full.
const QUOTA_EXCEEDED: u8 = 0x97;
const PUBREC: u8 = 5;

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn sessions_resume_and_drain_their_backlog_on_a_full_disk() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "")?;
    let mount = Mount::new(launch.dir(), 700)?;
    let data_dir = launch.dir().join("store");
    let server = launch
        .args(["--mqtt-port", "0", "--data-dir"])
        .arg(data_dir)
        .start()?;
    let mqtt_address = address(&server)?;
    let device = Login::v5("device").persistent();
    let mut wire = device.connect(mqtt_address).await?;
    wire.subscribe("a", 1).await?;
    wire.disconnect().await?;
    let mut publisher = Login::v5("publisher").connect(mqtt_address).await?;
    let payload = |n: usize| format!("{n} {}", "f".repeat(50_000));
    ensure!(publisher.publish(&Publish::new("a", payload(0)).qos(1)).await? == 0);
    let resender = Login::v5("resender").persistent();
    let mut unreleased = Publish::new("a", payload(1)).qos(2);
    unreleased.packet_id = 1;
    let mut wire = resender.connect(mqtt_address).await?;
    wire.send(unreleased.encode(Version::V5)).await?;
    ensure!(wire.expect_ack(PUBREC, 1).await? == 0);
    wire.disconnect().await?;
    mount.fill(0)?;
    let mut count = 2;
    let deadline = Deadline::start();
    while publisher
        .publish(&Publish::new("a", payload(count)).qos(1))
        .await?
        != QUOTA_EXCEEDED
    {
        deadline.check()?;
        count += 1;
    }
    let new = Login::v5("new").persistent().expect_refusal(mqtt_address).await?;
    ensure!(new == QUOTA_EXCEEDED, "a session that nothing waits for: {new}");
    // The original is already stored, so the resend must not get a negative PUBREC.
    unreleased.dup = true;
    let mut wire = resender.connect(mqtt_address).await?;
    wire.send(unreleased.encode(Version::V5)).await?;
    assert_eq!(wire.await_close().await?, Some(QUOTA_EXCEEDED));
    let mut wire = device.connect(mqtt_address).await?;
    for n in 0..count {
        let message = wire
            .receive_and_ack()
            .await
            .with_context(|| format!("{n} of {count}: {}", server.log()))?;
        ensure!(
            message.payload_text().starts_with(&format!("{n} ")),
            "{n} is something else"
        );
    }
    // The SUBACK is a barrier: the acks sent before it have been persisted.
    wire.subscribe("b", 1).await?;
    wire.disconnect().await?;
    let mut wire = device.connect(mqtt_address).await?;
    let redelivered = wire.round_trip().await?;
    ensure!(redelivered.is_empty(), "{} came again", redelivered.len());
    Ok(())
}
