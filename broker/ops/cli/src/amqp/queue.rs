//! `mainstem queue`.

use std::io::Read as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use async_nats::HeaderMap;
use async_nats::jetstream::consumer::PullConsumer;
use async_nats::jetstream::context::PublishError;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use mainstem_admin_api::verbs::amqp::{
    Arguments, DeclareQueue, DeleteQueue, ListQueues, PurgeQueue, QueueRow,
};
use mainstem_queues::{CONSUMER, stream_name_of, subject_of};
use serde::Serialize;
use serde_json::json;

use super::args::{Queue, QueueVerb};
use super::{arguments_cell, flags_cell};
use crate::lines::{FailedLine, Line};
use crate::message::{Delivery, StoredMessage, put_headers, put_text_and_bytes};
use crate::{Server, confirm, errln, escape, output, print};

/// Maximum wait for a queue to deliver its ready messages.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

fn kind(queue: &QueueRow) -> String {
    flags_cell(&[
        ("durable", queue.durable),
        ("transient", !queue.durable),
        ("exclusive", queue.exclusive),
        ("auto-delete", queue.auto_delete),
    ])
}

impl Server {
    pub(crate) async fn queue(&self, command: Queue) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            QueueVerb::Ls => self.list_queues(&self.find_queues(account, None).await?),
            QueueVerb::Info { name } => {
                let queues = self.find_queues(account, Some(&name)).await?;
                ensure!(!queues.is_empty(), "queue {} not found", escape::text(&name));
                queues.iter().try_for_each(|queue| self.show_queue(queue))
            }
            QueueVerb::Create {
                name,
                transient,
                auto_delete,
                arguments,
            } => {
                let verb = DeclareQueue {
                    name,
                    durable: Some(!transient),
                    auto_delete,
                    arguments: Arguments::from_iter(arguments),
                };
                let declared = self.call(account, &verb).await?;
                declared
                    .queues
                    .iter()
                    .try_for_each(|queue| self.show_queue(queue))
            }
            QueueVerb::Purge { name, force } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete all messages of queue {shown}"))?;
                let done = self.call(account, &PurgeQueue { name }).await?;
                self.report_success(&done, &format!("deleted {} messages from {shown}", done.messages))
            }
            QueueVerb::Rm {
                name,
                if_unused,
                if_empty,
                force,
            } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete queue {shown} and all its messages"))?;
                let done = self
                    .call(
                        account,
                        &DeleteQueue {
                            name,
                            if_unused,
                            if_empty,
                        },
                    )
                    .await?;
                self.report_success(&done, &format!("deleted {shown} with {} messages", done.messages))
            }
            QueueVerb::Get { name, count, ack } => {
                self.in_own_account(account, &name, self.get_messages(&name, count, ack))
                    .await
            }
            QueueVerb::Publish {
                name,
                payload,
                lines,
                headers,
            } => {
                self.in_own_account(account, &name, self.publish_to(&name, payload, lines, headers))
                    .await
            }
        }
    }

    /// All queues, or those with this name: a system account user sees one in each account.
    pub(super) async fn find_queues(
        &self,
        account: Option<&str>,
        name: Option<&str>,
    ) -> Result<Vec<QueueRow>> {
        let mut verb = ListQueues {
            name: name.map(str::to_owned),
            after: None,
        };
        let mut all = Vec::new();
        loop {
            let page = self.call(account, &verb).await?;
            all.extend(page.queues);
            verb.after = page.next;
            if verb.after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Runs a JetStream-based command, which always acts on the user's own account. Fails if `--account` names another account.
    async fn in_own_account(
        &self,
        account: Option<&str>,
        queue: &str,
        command: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let Some(name) = account else { return command.await };
        // This request fails for another account unless the user belongs to the system account, which has no queues of its own.
        self.find_queues(account, Some(queue)).await?;
        let result = command.await;
        let has_jetstream = async { Ok(self.context.query_account().await?) };
        if result.is_err() && self.unless_denied("", has_jetstream).await.is_err() {
            return result.with_context(|| {
                format!("this command requires a user of account {name:?} with JetStream access")
            });
        }
        result
    }

    fn list_queues(&self, queues: &[QueueRow]) -> Result<()> {
        if self.as_json {
            return print::json(&queues);
        }
        let row = |queue: &QueueRow| -> Vec<String> {
            let counts = [
                queue.messages_ready,
                queue.messages_unacknowledged,
                queue.consumers,
            ];
            let counts = counts.map(|count| count.map_or_else(|| "?".to_owned(), |count| count.to_string()));
            let names = [queue.name.clone(), queue.account.clone()];
            let details = [kind(queue), arguments_cell(&queue.arguments)];
            names.into_iter().chain(counts).chain(details).collect()
        };
        let titles = [
            "QUEUE",
            "ACCOUNT",
            "READY",
            "UNACKED",
            "CONSUMERS",
            "KIND",
            "ARGUMENTS",
        ];
        let rows = queues.iter().map(row).collect();
        print::table(&mut output::stdout(), &titles, rows)
    }

    fn show_queue(&self, queue: &QueueRow) -> Result<()> {
        if self.as_json {
            return print::json(queue);
        }
        let mut pairs = vec![
            ("Name", queue.name.clone()),
            ("Account", queue.account.clone()),
            ("Kind", kind(queue)),
            ("Arguments", arguments_cell(&queue.arguments)),
            ("Policy", print::or_dash(queue.policy.as_ref())),
            ("Ready", print::or_dash(queue.messages_ready)),
            ("Unacknowledged", print::or_dash(queue.messages_unacknowledged)),
            ("Consumers", print::or_dash(queue.consumers)),
        ];
        if !queue.ignored_arguments.is_empty() {
            pairs.push(("Ignored arguments", queue.ignored_arguments.join(", ")));
        }
        print::pairs(&pairs)
    }

    pub(crate) fn report_success(&self, response: &impl Serialize, line: &str) -> Result<()> {
        if self.as_json {
            return print::json(response);
        }
        errln!("{}", escape::text(line));
        Ok(())
    }

    async fn get_messages(&self, name: &str, count: usize, ack: bool) -> Result<()> {
        let shown = escape::text(name);
        let stream = self.context.get_stream(stream_name_of(name)).await;
        let stream = stream.with_context(|| format!("queue {shown} not found"))?;
        let consumer: Result<PullConsumer, _> = stream.get_consumer(CONSUMER).await;
        let consumer = consumer.map_err(|error| anyhow::anyhow!("cannot read queue {shown}: {error}"))?;
        if !ack {
            return self.unless_refused(self.peek(name, count)).await;
        }
        let batch = consumer
            .fetch()
            .max_messages(count)
            .expires(FETCH_TIMEOUT.min(self.timeout));
        let mut batch = batch.messages().await?;
        let unknown = |error| anyhow::anyhow!("message acknowledgement was not confirmed: {error}");
        while let Some(message) = batch.next().await {
            // The NATS client's error type does not convert to `anyhow::Error`.
            let message = message.map_err(|error| anyhow::anyhow!("{error}"))?;
            let delivery = Delivery::from_message(&message)?;
            self.print_queued(&delivery.message, delivery.redelivered)?;
            // Acknowledge immediately: once the fetch ends, unacknowledged messages are redelivered to other consumers.
            message.ack().await.map_err(unknown)?;
        }
        ensure!(
            !self.disconnects.has_changed().unwrap_or_default(),
            "the connection failed, or a message has a header that is not UTF-8: `queue get` without --ack shows it"
        );
        // The consumer info request returns only after the acknowledgements are on disk.
        let info = consumer.get_info().await;
        info.map(drop)
            .with_context(|| format!("acknowledgement of messages from {shown} was not confirmed"))
    }

    pub(super) fn print_queued(&self, message: &StoredMessage, redelivered: bool) -> Result<()> {
        let mut fields = json!({"time_rfc3339": message.time_rfc3339, "redelivered": redelivered});
        put_headers(&mut fields, &message.headers);
        put_text_and_bytes(&mut fields, "payload", &message.payload);
        let payload = String::from_utf8_lossy(&message.payload);
        let mark = if redelivered { " (redelivered)" } else { "" };
        print::line(self.as_json, &fields, &format!("{payload}{mark}"))
    }

    async fn publish_to(
        &self,
        name: &str,
        payload: Option<String>,
        lines: bool,
        headers: Vec<(String, String)>,
    ) -> Result<()> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            // Map these two to AMQP properties; under their own names they would be ordinary user headers.
            let name = match &*name {
                "expiration" => "AMQP-Expiration",
                "priority" => "AMQP-Priority",
                name => name,
            };
            let name: async_nats::HeaderName = name
                .parse()
                .with_context(|| format!("invalid header name {name:?}"))?;
            let value: async_nats::HeaderValue = value
                .parse()
                .with_context(|| format!("invalid header value {value:?}"))?;
            map.append(name, value);
        }
        if lines {
            let send = async |lines| Ok(self.enqueue_lines(name, &map, lines).await);
            let count = self
                .send_lines(self.client.server_info().max_payload, "stored", send)
                .await?;
            return self.report_lines(count, "stored");
        }
        let payload = match payload {
            Some(text) => text.into_bytes(),
            None => {
                let mut bytes = Vec::new();
                std::io::stdin().lock().read_to_end(&mut bytes)?;
                bytes
            }
        };
        let sent = self
            .context
            .publish_with_headers(subject_of(name), map, payload.into());
        let stored = async { sent.await?.await }.await;
        let stored = stored.map_err(|error| cannot_publish(name, &error))?;
        self.report_success(&json!({ "stored": stored.sequence > 0 }), "stored")
    }

    /// Sends a batch without waiting, and then collects the acknowledgements.
    async fn enqueue_lines(&self, name: &str, headers: &HeaderMap, lines: Vec<Line>) -> Option<FailedLine> {
        let mut acks = Vec::new();
        let mut unsent = None;
        for line in lines {
            let sent = self
                .context
                .publish_with_headers(subject_of(name), headers.clone(), line.into());
            match sent.await {
                Ok(ack) => acks.push(ack.into_future()),
                Err(error) => {
                    unsent = Some(FailedLine::at(acks.len(), cannot_publish(name, &error)));
                    break;
                }
            }
        }
        // Waiting for one at a time gives each its own timeout, so that a throttled client does not fail.
        let mut acks = acks.into_iter().enumerate();
        while let Some((index, ack)) = acks.next() {
            if let Err(error) = ack.await {
                let later = join_all(acks.map(|(_, ack)| ack)).await;
                return Some(FailedLine {
                    index,
                    error: cannot_publish(name, &error),
                    later_sent: later.len(),
                    later_confirmed: later.iter().flatten().count(),
                });
            }
        }
        unsent
    }
}

fn cannot_publish(queue: &str, error: &PublishError) -> anyhow::Error {
    anyhow::anyhow!("cannot publish to queue {}: {error}", escape::text(queue))
}
