//! Checks a broker with lapin or rdkafka; see ../../README.md.

mod amqp;
mod kafka;

use std::time::Duration;

use anyhow::{Result, bail};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (client, check) = match &*arguments {
        [what, url] if what == "amqp" => tokio::time::timeout(TIMEOUT, amqp::work(url))
            .await?
            .map(|()| ("lapin", "work"))?,
        [what, brokers] if what == "kafka" => {
            kafka::transactions(brokers).map(|()| ("rdkafka", "transactions"))?
        }
        _ => bail!("amqp URL, or kafka BROKERS"),
    };
    println!(
        "{}",
        serde_json::json!({"client": client, "passed": [check], "failed": {}})
    );
    Ok(())
}
