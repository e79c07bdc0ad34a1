//! Large, incompressible messages, for slow links and small disks.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::jetstream::Api;
use crate::operator::until;
use crate::random::Random;

/// Timeout after which a publish is resent, because one that is in flight during a failover may get no response.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// The configuration of a stream that keeps the last `max_msgs` messages (-1: all).
#[must_use]
pub fn config(replicas: usize, max_msgs: i64) -> Value {
    json!({"num_replicas": replicas, "max_msgs": max_msgs, "allow_direct": true})
}

/// An acknowledged message.
pub struct StoredMessage {
    pub stream: &'static str,
    pub sequence: u64,
    pub payload: Vec<u8>,
}

/// Publishes `count` messages of `bytes` each, retrying each until it is acknowledged. Returns the last one.
///
/// # Errors
/// A message is never acknowledged.
pub async fn store(api: &mut Api, stream: &'static str, count: u64, bytes: usize) -> Result<StoredMessage> {
    let subject = format!("{stream}.a");
    let mut sequence = 0;
    let payload = Random::new(count).bytes(bytes);
    for number in 1..=count {
        sequence = until(&format!("message {number} of {count} is stored"), async || {
            let ack = timeout(RETRY_AFTER, api.put(&subject, &[], &payload)).await??;
            ensure!(ack["error"].is_null(), "{ack}");
            Ok(ack["seq"].as_u64())
        })
        .await?;
    }
    Ok(StoredMessage {
        stream,
        sequence,
        payload,
    })
}

impl StoredMessage {
    /// Waits until a direct get from the node returns the message.
    ///
    /// # Errors
    /// It never does, or returns another payload.
    pub async fn await_at(&self, node: SocketAddr) -> Result<()> {
        let subject = format!("$JS.API.DIRECT.GET.{}", self.stream);
        let request = json!({"seq": self.sequence}).to_string();
        let read = until("the replica has the message", async || {
            let mut api = Api::login_at(node, "").await?;
            let message = api.request(&subject, &[], request.as_bytes()).await?;
            ensure!(message.status().is_none(), "{message:?}");
            Ok(Some(message.payload))
        });
        let payload = read.await.with_context(|| format!("{request} at {node}"))?;
        ensure!(payload == self.payload, "{request} differs at {node}");
        Ok(())
    }
}
