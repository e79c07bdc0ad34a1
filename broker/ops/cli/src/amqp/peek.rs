//! `mainstem queue get` without `--ack`. The broker's side of the protocol is `front_jetstream::peek`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use mainstem_queues::{CONSUMER, stream_name_of};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::Server;
use crate::message::StoredMessage;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct ReadyMessage {
    message: StoredMessage,
    redelivered: bool,
}

impl Server {
    /// Prints the first `count` ready messages.
    pub(super) async fn peek(&self, queue: &str, count: usize) -> Result<()> {
        let subject = format!(
            "{}.CONSUMER.MSG.NEXT.{}.{CONSUMER}",
            self.api_prefix,
            stream_name_of(queue)
        );
        let inbox = self.client.new_inbox();
        let mut responses = self.client.subscribe(inbox.clone()).await?;
        let mut from = json!([0, 0]);
        let mut left = count;
        let mut deadline = Instant::now() + self.timeout;
        while left > 0 {
            let request = json!({"batch": {"peek": left, "from": from}}).to_string();
            self.client
                .publish_with_reply(subject.clone(), inbox.clone(), request.into())
                .await?;
            let (status, end) = loop {
                let response = timeout(self.timeout, responses.next()).await.ok().flatten();
                let response = response
                    .with_context(|| format!("request timed out after {:?} (--timeout)", self.timeout))?;
                if let Some(status) = response.status {
                    break (status, response);
                }
                let ReadyMessage { message, redelivered } = serde_json::from_slice(&response.payload)?;
                self.print_queued(&message, redelivered)?;
                left = left.saturating_sub(1);
            };
            match status.as_u16() {
                204 => {
                    from = serde_json::from_slice(&end.payload)?;
                    deadline = Instant::now() + self.timeout;
                }
                404 => break,
                503 if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                503 if end.description.is_none() => bail!("cannot read queue {queue}: it has no leader"),
                _ => bail!(
                    "cannot read queue {queue}: {status} {}",
                    end.description.unwrap_or_default()
                ),
            }
        }
        Ok(())
    }
}
