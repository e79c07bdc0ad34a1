//! `mainstem queue get` without `--ack`. The broker's side of the protocol is `front_jetstream::peek`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_nats::jetstream::consumer::Info;
use futures_util::StreamExt as _;
use mainstem_queues::{CONSUMER, priority_subjects, stream_name_of};
use mainstem_streams_model::config::StreamConfig;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::message::StoredMessage;
use crate::{Server, errln};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct ReadyMessage {
    message: StoredMessage,
    redelivered: bool,
}

impl Server {
    /// Prints the first `count` ready messages. `consumer` is the queue's shared consumer.
    pub(super) async fn peek(&self, queue: &str, consumer: &Info, count: usize) -> Result<()> {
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
                400 if left == count => return self.peek_at_older_leader(queue, consumer, count).await,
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

    /// Fallback for a leader that does not support peek: reads the queue's stream directly. Such a leader does not report which
    /// delivered messages were requeued, so they are shown only if no message is unacknowledged.
    async fn peek_at_older_leader(&self, queue: &str, consumer: &Info, count: usize) -> Result<()> {
        let stream = stream_name_of(queue);
        let metadata = self.stream_info(&stream).await?.typed.config.metadata;
        let mut subjects = priority_subjects(&StreamConfig {
            name: stream.as_str().into(),
            metadata: serde_json::from_value(json!(metadata)).unwrap_or_default(),
            ..StreamConfig::default()
        });
        subjects.push(">".into());
        let delivered = consumer.delivered.stream_sequence;
        let has_delivered = consumer.num_ack_pending > 0;
        let mut first = 1;
        if has_delivered && self.has_unacknowledged(queue).await? {
            errln!("warning: the queue's leader runs an older version: some ready messages may be omitted");
            first = delivered + 1;
        }
        let mut left = count;
        for (rank, subject) in subjects.iter().enumerate() {
            let mut seq = first;
            while left > 0
                && let Some(message) = self.next_stored(&stream, subject, seq).await?
            {
                seq = message.seq + 1;
                if !subjects[..rank].iter().any(|higher| **higher == message.subject) {
                    self.print_queued(&message, has_delivered && message.seq <= delivered)?;
                    left -= 1;
                }
            }
        }
        Ok(())
    }

    async fn has_unacknowledged(&self, queue: &str) -> Result<bool> {
        let found = self.find_queues(None, Some(queue)).await?;
        Ok(found.first().and_then(|queue| queue.messages_unacknowledged) != Some(0))
    }
}
