//! The limit on a queue's delayed retries.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::stomp::start;
use mainstem_tests::watch;

#[tokio::test]
async fn a_queue_that_delayed_retries_pause_is_reported() -> Result<()> {
    const BATCH: u16 = 1024;
    let server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    let arguments = [
        ("x-queue-type", "quorum"),
        ("x-delayed-retry-type", "all"),
        ("x-delayed-retry-min", "3600000"),
    ];
    client.declare_with("q", &arguments).await?;
    for _ in 0..70_000 {
        client.publish("q", "x").await?;
    }
    client.consume("q", BATCH).await?;
    for tag in 1..=65_536 {
        client.next_delivery().await?;
        if tag % u64::from(BATCH) == 0 {
            client.requeue_up_to(tag).await?;
        }
    }
    server.await_log(r#"limit delayed_retries reached: paused first deliveries from "$QUEUE_q""#)?;
    let metrics = watch::get_text(&server, "/metrics")?;
    let series = r#"mainstem_limit_refusals_total{limit="delayed_retries"} "#;
    let count = metrics.lines().find_map(|line| line.strip_prefix(series));
    ensure!(count.is_some_and(|count| count != "0"), "{count:?}");
    Ok(())
}
