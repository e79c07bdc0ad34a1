use anyhow::{Context, Result, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message};

use crate::TIMEOUT;

pub fn transactions(brokers: &str) -> Result<()> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers);
    let producer: BaseProducer = config.clone().set("transactional.id", "rs").create()?;
    producer.init_transactions(TIMEOUT)?;
    for value in ["no", "a", "no", "b"] {
        producer.begin_transaction()?;
        producer
            .send(BaseRecord::to("rs").key("k").payload(value))
            .map_err(|(error, _)| error)?;
        producer.flush(TIMEOUT)?;
        match value {
            "no" => producer.abort_transaction(TIMEOUT)?,
            _ => producer.commit_transaction(TIMEOUT)?,
        }
    }
    let reader: BaseConsumer = config
        .set("group.id", "rs")
        .set("auto.offset.reset", "earliest")
        .create()?;
    reader.subscribe(&["rs"])?;
    for value in [b"a", b"b"] {
        // `poll` returns without a message for each client event, so try several times.
        let got = (0..4)
            .find_map(|_| reader.poll(TIMEOUT / 2))
            .context("a record")??;
        ensure!(got.payload() == Some(value), "{got:?}");
    }
    Ok(())
}
