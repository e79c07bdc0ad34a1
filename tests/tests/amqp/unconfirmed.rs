//! Failures of publishes without confirms.

use anyhow::{Context, Result};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::stomp::{start, start_cluster};
use mainstem_tests::watch;

#[tokio::test]
async fn a_publish_that_is_given_up_closes_its_channel() -> Result<()> {
    let nodes = start_cluster()?;
    let node = &nodes[0];
    let mut client = Client::connect(address(node)?).await?;
    client.declare("jobs").await?;
    nodes[1].pause()?;
    nodes[2].pause()?;
    client.publish("jobs", "lost").await?;
    let closed = client.next().await.err().context("the channel is open")?;
    assert!(
        format!("{closed:#}").contains("may not have been stored"),
        "{closed:#}"
    );
    node.await_log("published without confirms")?;
    watch::until_metric(node, "mainstem_amqp_unconfirmed_failures_total 1").await
}

#[tokio::test]
async fn the_refusal_of_a_full_queue_is_counted_and_closes_no_channel() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    client
        .declare_with("jobs", &[("x-max-length", "1"), ("x-overflow", "reject-publish")])
        .await?;
    client.publish("jobs", "stored").await?;
    client.publish("jobs", "refused").await?;
    watch::until_metric(&server, "mainstem_amqp_unconfirmed_failures_total 1").await?;
    client.consume("jobs", 1).await?;
    assert_eq!(client.next_delivery().await?.body, "stored");
    Ok(())
}
