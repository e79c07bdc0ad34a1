//! Queues that are deleted between the routing of a message and its commit. A transaction holds that window open.

use anyhow::Result;
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::amqp10;
use mainstem_tests::server::Server;
use mainstem_tests::stomp::{self, start, start_cluster};
use wire_amqp10::Value;

use crate::amqp10::transactions::Transaction;

fn delete_queue(server: &Server, name: &str) -> Result<()> {
    let mut client = amqp10::Client::connect(address(server)?)?;
    client
        .manage("DELETE", &format!("/queues/{name}"), Value::Null)
        .map(drop)
}

#[tokio::test]
async fn a_fan_out_skips_a_bound_queue_that_was_deleted() -> Result<()> {
    for nodes in [vec![start("")?], start_cluster()?] {
        let server = &nodes[0];
        let mut amqp = Client::connect(address(server)?).await?;
        for queue in ["stays", "leaves"] {
            amqp.declare(queue).await?;
            amqp.bind(queue, "k").await?;
        }
        amqp.begin().await?;
        amqp.publish_to_exchange("amq.direct", "k", "m").await?;
        // The response shows that the message has been routed.
        amqp.declare("stays").await?;

        let mut jms = amqp10::Client::connect(address(server)?)?;
        let sender = jms.sender(Some("/exchanges/amq.direct/k"))?;
        let transaction = Transaction::declare(&mut jms)?;
        transaction.publish(&mut jms, sender, "m")?;

        let mut stomp = stomp::Client::connect(stomp::address(server)?)?;
        let in_transaction = ("transaction", "t");
        stomp.send_with_receipt("BEGIN", &[in_transaction], "")?;
        stomp.send_with_receipt(
            "SEND",
            &[("destination", "/exchange/amq.direct/k"), in_transaction],
            "m",
        )?;

        delete_queue(server, "leaves")?;
        // A new queue of the same name does not make the old one count as present.
        amqp.declare("leaves").await?;
        amqp.commit().await?;
        transaction.commit(&mut jms)?;
        stomp.send_with_receipt("COMMIT", &[in_transaction], "")?;
        assert_eq!(amqp.declare("stays").await?, 3);
    }
    Ok(())
}

#[tokio::test]
async fn a_publish_that_names_a_deleted_queue_fails() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?).await?;
    client.declare("q").await?;
    client.begin().await?;
    client.publish("q", "m").await?;
    client.declare("q").await?;
    delete_queue(&server, "q")?;
    assert!(client.commit().await.is_err());
    Ok(())
}
