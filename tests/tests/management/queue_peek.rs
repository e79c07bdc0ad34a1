//! `mainstem queue get` without `--ack`.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::operator::until;
use mainstem_tests::stomp::{start, start_cluster};

use crate::management::commands::{run_failing, run_json, run_ok};

#[test]
fn a_peek_is_not_a_delivery() -> Result<()> {
    let server = start("")?;
    run_ok(
        &server,
        "queue declare q -a x-queue-type=quorum -a x-delivery-limit=1",
    )?;
    run_ok(&server, "queue publish q only -H color=red")?;
    let peeked = run_json(&server, "queue get q")?;
    for _ in 0..3 {
        assert_eq!(run_ok(&server, "queue get q -n 5")?, "only\n");
    }
    assert_eq!(peeked["redelivered"], false);
    assert_eq!(run_json(&server, "queue get q --ack")?, peeked);
    assert_eq!(run_ok(&server, "queue get q")?, "");
    Ok(())
}

#[tokio::test]
async fn a_peek_follows_priorities_and_skips_expired_messages() -> Result<()> {
    let server = start("")?;
    run_ok(&server, "queue declare q -a x-max-priority=9")?;
    for message in ["c", "expired -H expiration=1", "d"] {
        run_ok(&server, &format!("queue publish q {message}"))?;
    }
    let mut client = Client::connect(address(&server)?).await?;
    client.begin().await?;
    for (body, priority) in [("b", 2), ("a", 7)] {
        client.publish_with("", "q", &[0x08, 0, priority], body).await?;
    }
    client.commit().await?;
    assert_eq!(run_ok(&server, "queue get q -n 3")?, "a\nb\nc\n");
    assert_eq!(run_ok(&server, "queue get q -n 9")?, "a\nb\nc\nd\n");
    Ok(())
}

#[tokio::test]
async fn every_node_shows_only_ready_messages() -> Result<()> {
    const UNACKED: usize = 300;
    const STORED: usize = 600;
    let nodes = start_cluster()?;
    let mut client = until("the queue is declared", async || {
        let mut client = Client::connect(address(&nodes[0])?).await?;
        client.declare("q").await?;
        Ok(Some(client))
    })
    .await?;
    for number in 0..STORED {
        client.publish("q", &number.to_string()).await?;
    }
    until("all messages are stored", async || {
        Ok((client.declare("q").await? as usize == STORED).then_some(()))
    })
    .await?;
    client.consume("q", UNACKED as u16).await?;
    for _ in 0..UNACKED {
        client.next_delivery().await?;
    }
    let ready: String = (UNACKED..STORED).map(|number| format!("{number}\n")).collect();
    for node in &nodes {
        assert_eq!(run_ok(node, "queue get q -n 1000")?, ready);
    }
    drop(client);
    until("the held messages are requeued", async || {
        Ok((run_ok(&nodes[1], "queue get q")? == "0 (redelivered)\n").then_some(()))
    })
    .await
}

#[test]
fn a_peek_needs_the_permissions_of_a_pull() -> Result<()> {
    let server = start(
        r#"
auth:
  users:
    - {name: admin, password: p}
    - name: reader
      password: p
      permissions:
        publish:
          allow: ["$JS.API.STREAM.INFO.*", "$JS.API.CONSUMER.INFO.>", "$JS.API.CONSUMER.MSG.NEXT.>"]
        subscribe: {allow: ["_INBOX.>", "$QUEUE.open"]}
"#,
    )?;
    for queue in ["open", "closed"] {
        run_ok(
            &server,
            &format!("queue declare {queue} --user admin --password p"),
        )?;
        run_ok(
            &server,
            &format!("queue publish {queue} job --user admin --password p"),
        )?;
    }
    assert_eq!(
        run_ok(&server, "queue get open --user reader --password p")?,
        "job\n"
    );
    let error = run_failing(&server, "queue get closed --user reader --password p")?;
    ensure!(error.to_lowercase().contains("permissions violation"), "{error}");
    Ok(())
}
