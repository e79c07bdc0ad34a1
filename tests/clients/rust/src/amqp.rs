use anyhow::{Context, Result, ensure};
use futures_lite::StreamExt;
use lapin::options::{BasicNackOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ExchangeKind};

pub async fn work(url: &str) -> Result<()> {
    let connection = Connection::connect(url, Default::default()).await?;
    let channel = connection.create_channel().await?;
    let none = FieldTable::default;
    let queues = ["rs.a", "rs.b"];
    channel.confirm_select(Default::default()).await?;
    channel.basic_qos(1, Default::default()).await?;
    channel
        .exchange_declare("rs".into(), ExchangeKind::Topic, Default::default(), none())
        .await?;
    for queue in queues {
        channel
            .queue_declare(
                queue.into(),
                QueueDeclareOptions {
                    durable: true,
                    ..Default::default()
                },
                none(),
            )
            .await?;
        channel
            .queue_bind(
                queue.into(),
                "rs".into(),
                "a.*".into(),
                Default::default(),
                none(),
            )
            .await?;
    }
    let about = BasicProperties::default()
        .with_delivery_mode(2)
        .with_correlation_id("c".into());
    for number in 0..50 {
        let sent = channel
            .basic_publish(
                "rs".into(),
                "a.b".into(),
                Default::default(),
                &[number],
                about.clone(),
            )
            .await?;
        ensure!(sent.await?.is_ack(), "{number} is not confirmed");
    }
    for queue in queues {
        let mut reader = channel
            .basic_consume(queue.into(), "".into(), Default::default(), none())
            .await?;
        let first = reader.next().await.context("a message")??;
        first
            .nack(BasicNackOptions {
                requeue: true,
                ..Default::default()
            })
            .await?;
        for number in 0..50 {
            let got = reader.next().await.context("a message")??;
            ensure!(
                got.data == [number] && got.redelivered == (number == 0) && got.routing_key.as_str() == "a.b",
                "{got:?}"
            );
            ensure!(
                got.properties.correlation_id() == about.correlation_id(),
                "{got:?}"
            );
            got.ack(Default::default()).await?;
        }
    }
    Ok(connection.close(200, "done".into()).await?)
}
