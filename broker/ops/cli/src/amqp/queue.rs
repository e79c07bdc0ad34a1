//! `mainstem queue`.

use std::io::Read as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::HeaderMap;
use async_nats::jetstream::consumer::PullConsumer;
use futures_util::StreamExt as _;
use mainstem_queues::{CONSUMER, stream_name_of, subject_of};
use serde_json::{Value, json};

use super::args::{Queue, QueueVerb};
use super::{arguments_cell, arguments_table, flags_cell};
use crate::admin_request::print_json;
use crate::message::{Delivery, StoredMessage, put_headers, put_text_and_bytes};
use crate::{Server, confirm, escape, print};

/// Maximum wait for a queue to deliver its ready messages.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    pub(crate) async fn queue(&self, command: Queue) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            QueueVerb::Ls => {
                let queues = self
                    .list_all_pages("QUEUE.LIST", account, json!({}), "queues")
                    .await?;
                self.list_queues(&Value::Array(queues))
            }
            QueueVerb::Info { name } => {
                let found = self
                    .amqp_request("QUEUE.LIST", account, json!({ "name": name }))
                    .await?;
                let queues = found["queues"].as_array().cloned().unwrap_or_default();
                if queues.is_empty() {
                    bail!("queue {} not found", escape::text(&name));
                }
                queues.iter().try_for_each(|queue| self.show_queue(queue))
            }
            QueueVerb::Declare {
                name,
                transient,
                auto_delete,
                arguments,
            } => {
                let request = json!({
                    "name": name, "durable": !transient, "auto_delete": auto_delete, "arguments": arguments_table(arguments),
                });
                let declared = self.amqp_request("QUEUE.DECLARE", account, request).await?;
                self.show_queue(&declared["queues"][0])
            }
            QueueVerb::Purge { name, force } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete all messages of queue {shown}"))?;
                let done = self
                    .amqp_request("QUEUE.PURGE", account, json!({ "name": name }))
                    .await?;
                self.report_success(
                    &done,
                    &format!("deleted {} messages from {shown}", done["messages"]),
                )
            }
            QueueVerb::Delete {
                name,
                if_unused,
                if_empty,
                force,
            } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete queue {shown} and all its messages"))?;
                let request = json!({ "name": name, "if_unused": if_unused, "if_empty": if_empty });
                let done = self.amqp_request("QUEUE.DELETE", account, request).await?;
                self.report_success(
                    &done,
                    &format!("deleted {shown} with {} messages", done["messages"]),
                )
            }
            QueueVerb::Get { name, count, ack } => {
                self.in_own_account(account, &name, self.get_messages(&name, count, ack))
                    .await
            }
            QueueVerb::Publish {
                name,
                payload,
                headers,
            } => {
                self.in_own_account(account, &name, self.publish_to(&name, payload, headers))
                    .await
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
        self.amqp_request("QUEUE.LIST", account, json!({ "name": queue }))
            .await?;
        let result = command.await;
        if result.is_err() && self.context.query_account().await.is_err() {
            return result.with_context(|| {
                format!("this command requires a user of account {name:?} with JetStream access")
            });
        }
        result
    }

    fn list_queues(&self, queues: &Value) -> Result<()> {
        if self.as_json {
            return print_json(queues);
        }
        let row = |queue: &Value| -> Vec<String> {
            let counts = ["messages_ready", "messages_unacknowledged", "consumers"];
            // The counts are null while the queue has no leader.
            let counts = counts.map(|count| match &queue[count] {
                Value::Null => "?".to_owned(),
                count => count.to_string(),
            });
            let names = ["name", "account"].map(|name| escape::cell(&queue[name]));
            let details = [kind_cell(queue), arguments_cell(&queue["arguments"])];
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
        let rows = queues.as_array().into_iter().flatten().map(row).collect();
        print::table(&mut std::io::stdout().lock(), &titles, rows)
    }

    fn show_queue(&self, queue: &Value) -> Result<()> {
        if self.as_json {
            return print_json(queue);
        }
        let text = |name: &str| escape::cell(&queue[name]);
        print::pairs(&[
            ("Name", text("name")),
            ("Account", text("account")),
            ("Kind", kind_cell(queue)),
            ("Arguments", arguments_cell(&queue["arguments"])),
            ("Policy", text("policy")),
            ("Ready", text("messages_ready")),
            ("Unacknowledged", text("messages_unacknowledged")),
            ("Consumers", text("consumers")),
        ])
    }

    pub(crate) fn report_success(&self, response: &Value, line: &str) -> Result<()> {
        if self.as_json {
            return print_json(response);
        }
        eprintln!("{}", escape::text(line));
        Ok(())
    }

    async fn get_messages(&self, name: &str, count: usize, ack: bool) -> Result<()> {
        let shown = escape::text(name);
        let stream = self.context.get_stream(stream_name_of(name)).await;
        let stream = stream.with_context(|| format!("queue {shown} not found"))?;
        let consumer: Result<PullConsumer, _> = stream.get_consumer(CONSUMER).await;
        let consumer = consumer.map_err(|error| anyhow::anyhow!("cannot read queue {shown}: {error}"))?;
        if !ack {
            return self
                .unless_refused(self.peek(name, consumer.cached_info(), count))
                .await;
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
        let mut fields = json!({"time": message.time, "redelivered": redelivered});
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
        headers: Vec<(String, String)>,
    ) -> Result<()> {
        let payload = match payload {
            Some(text) => text.into_bytes(),
            None => {
                let mut bytes = Vec::new();
                std::io::stdin().lock().read_to_end(&mut bytes)?;
                bytes
            }
        };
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
        let sent = self
            .context
            .publish_with_headers(subject_of(name), map, payload.into());
        let stored = async { sent.await?.await }.await;
        let refused = |error| anyhow::anyhow!("cannot publish to queue {}: {error}", escape::text(name));
        let stored = stored.map_err(refused)?;
        self.report_success(&json!({ "stored": stored.sequence > 0 }), "stored")
    }
}

fn kind_cell(queue: &Value) -> String {
    let durability = if queue["durable"] == true {
        "durable"
    } else {
        "transient"
    };
    let rest = flags_cell(queue, &["exclusive", "auto_delete"]);
    [durability, &rest]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join(", ")
}
