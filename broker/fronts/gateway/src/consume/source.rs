//! The source of a subscription's messages: an in-process client of one protocol.

use std::time::Duration;

use front_clients::{Inbox, Message, Result, Verdict, amqp, mqtt, nats, stomp};
use serde_json::{Map, Value};

pub(crate) enum Source {
    Nats(Box<nats::Client>),
    Stream(Box<nats::Pull>),
    /// The client, and the filters to unsubscribe from after the last read.
    Mqtt(Box<mqtt::Client>, Vec<String>),
    Amqp {
        client: Box<amqp::Client>,
        queue: String,
        arguments: Map<String, Value>,
        is_paused: bool,
    },
    Stomp {
        client: Box<stomp::Client>,
        id: String,
        is_paused: bool,
    },
}

impl Source {
    pub(super) fn inbox(&self) -> &Inbox {
        match self {
            Self::Nats(client) => client.inbox(),
            Self::Stream(pull) => &pull.inbox,
            Self::Mqtt(client, _) => &client.inbox,
            Self::Amqp { client, .. } => &client.inbox,
            Self::Stomp { client, .. } => &client.inbox,
        }
    }

    /// Waits for the client's next frame, and adds any message in it to the inbox. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<()> {
        match self {
            Self::Nats(client) => client.receive().await,
            Self::Stream(pull) => pull.receive().await,
            Self::Mqtt(client, _) => client.receive().await,
            Self::Amqp { client, .. } => client.receive().await,
            Self::Stomp { client, .. } => client.receive().await,
        }
    }

    /// Resumes a paused source for a new reader, which takes `window` messages at a time.
    pub(super) async fn resume(&mut self, window: u16) -> Result<()> {
        match self {
            Self::Amqp {
                client,
                queue,
                arguments,
                is_paused: is_paused @ true,
            } => {
                *is_paused = false;
                client.consume(queue, window, arguments).await
            }
            Self::Stomp {
                client,
                id,
                is_paused: is_paused @ true,
            } => {
                *is_paused = false;
                client.set_paused(id, false).await
            }
            _ => Ok(()),
        }
    }

    /// Stops fetching from a queue or consumer, so that other readers get the messages.
    pub(super) async fn pause(&mut self) -> Result<()> {
        match self {
            Self::Stream(pull) => pull.pause().await,
            Self::Amqp {
                client,
                queue,
                is_paused: is_paused @ false,
                ..
            } => {
                *is_paused = true;
                client.cancel(queue).await
            }
            Self::Stomp {
                client,
                id,
                is_paused: is_paused @ false,
            } => {
                *is_paused = true;
                client.set_paused(id, true).await
            }
            _ => Ok(()),
        }
    }

    /// Ends a live subscription. Returns whether it was one.
    pub(super) async fn unsubscribe(&mut self) -> Result<bool> {
        match self {
            Self::Nats(client) => client.unsubscribe_all().await?,
            Self::Mqtt(client, filters) => {
                for filter in std::mem::take(filters) {
                    client.unsubscribe(&filter).await?;
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) async fn settle(&mut self, verdicts: &[(u64, Verdict)]) -> Result<()> {
        match self {
            _ if verdicts.is_empty() => Ok(()),
            Self::Nats(_) => Ok(()),
            Self::Stream(pull) => pull.settle(verdicts).await,
            Self::Mqtt(client, _) => client.settle(verdicts).await,
            Self::Amqp { client, .. } => client.settle(verdicts).await,
            Self::Stomp { client, .. } => client.settle(verdicts).await,
        }
    }

    /// Requeues unread messages to their queue or consumer. Does nothing for MQTT, where they stay with the session.
    pub(super) async fn requeue_unread(&mut self) -> Result<()> {
        if matches!(self, Self::Mqtt(..)) {
            return Ok(());
        }
        // Do not requeue messages from an AMQP stream queue, which never redelivers.
        let can_return = |message: &Message| message.tag.is_some() && position(message) == message.sequence;
        let unread: Vec<_> =
            std::iter::from_fn(|| Some((self.inbox().pop_if(can_return)?.tag?, Verdict::Release))).collect();
        self.settle(&unread).await
    }

    pub(super) fn progress_interval(&self) -> Option<Duration> {
        match self {
            Self::Stream(pull) => pull.progress_interval(),
            _ => None,
        }
    }

    /// Closes the source. `orderly` means that the client has asked for that. Otherwise an MQTT client's will is published, and
    /// a consumer's unsettled messages do not count as failed.
    pub(super) async fn close(&mut self, orderly: bool) {
        match self {
            Self::Stream(pull) if orderly => pull.close(Verdict::Requeue).await,
            Self::Stream(pull) => pull.close(Verdict::Release).await,
            Self::Mqtt(client, _) if orderly => client.disconnect().await,
            _ => {}
        }
    }
}

/// The sequence in a stream, or the offset in a stream queue.
pub(super) fn position(message: &Message) -> Option<u64> {
    message.sequence.or_else(|| {
        message
            .headers
            .iter()
            .find(|(name, _)| name == mainstem_message::OFFSET)?
            .1
            .parse()
            .ok()
    })
}
