//! `mainstem pub` and `mainstem sub`.

use std::io::{IsTerminal as _, Read as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use async_nats::connection::State;
use async_nats::{HeaderMap, HeaderName, HeaderValue, Message};
use clap::Args;
use futures_util::StreamExt as _;
use mainstem_core::subject;
use serde_json::{Value, json};

use crate::admin::warn_of_mqtt_filters;
use crate::args::Client;
use crate::lines::{FailedLine, Line};
use crate::message::{headers_of, put_bytes, put_headers};
use crate::{Server, errln, escape, print};

#[derive(Debug, Args)]
pub struct Pub {
    /// Such as sensors.kitchen, which is the MQTT topic sensors/kitchen
    subject: String,
    #[command(flatten)]
    content: Content,
    /// Print the reply. If a stream captures the subject, that is its acknowledgement
    #[arg(long, short)]
    request: bool,
    #[command(flatten)]
    pub client: Client,
}

#[derive(Debug, Args)]
pub struct Sub {
    /// A subject, with the wildcards * and >
    subject: String,
    /// Share the messages with other members of this queue group
    #[arg(long, value_name = "name")]
    queue: Option<String>,
    /// Exit after this many messages
    #[arg(long, short = 'n', value_name = "count")]
    count: Option<u64>,
    #[command(flatten)]
    pub client: Client,
}

#[derive(Debug, Args)]
pub struct Content {
    /// The payload [default: standard input]
    #[arg(allow_negative_numbers = true)]
    message: Option<String>,
    /// Send each line of standard input as a message
    #[arg(long, conflicts_with = "message")]
    pub(crate) lines: bool,
    /// Add a header
    #[arg(long = "header", short = 'H', value_name = "name:value", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
}

fn header(text: &str) -> Result<(String, String), String> {
    crate::message::split_header(text, ':')
}

impl Content {
    pub(crate) fn payload(&self, max_bytes: usize) -> Result<Vec<u8>> {
        let mut payload = self.message.clone().unwrap_or_default().into_bytes();
        if self.message.is_none() {
            ensure!(
                !std::io::stdin().is_terminal(),
                "give a message, or pipe one to standard input"
            );
            std::io::stdin()
                .take(max_bytes as u64 + 1)
                .read_to_end(&mut payload)?;
        }
        ensure!(
            payload.len() <= max_bytes,
            "the message exceeds {max_bytes} bytes"
        );
        Ok(payload)
    }
}

impl Server {
    pub(super) async fn publish(
        &self,
        Pub {
            subject,
            content,
            request,
            ..
        }: Pub,
    ) -> Result<()> {
        ensure!(
            subject::is_valid_literal(subject.as_bytes()),
            "{subject:?} is not a subject without wildcards"
        );
        let mut headers = HeaderMap::new();
        for (name, value) in &content.headers {
            headers.append(name.parse::<HeaderName>()?, value.parse::<HeaderValue>()?);
        }
        let max_bytes = self.client.server_info().max_payload;
        if content.lines && request {
            let send = async |lines| Ok(self.request_lines(&subject, &headers, lines).await);
            return self.send_lines(max_bytes, "answered", send).await.map(drop);
        }
        if content.lines {
            let send = async |lines| self.publish_lines(&subject, &headers, lines).await;
            let count = self.send_lines(max_bytes, "published", send).await?;
            return self.report_lines(count, "published");
        }
        let payload = content.payload(max_bytes)?;
        self.unless_refused(async {
            if request {
                return self.request(&subject, &headers, payload).await;
            }
            self.client
                .publish_with_headers(subject, headers, payload.into())
                .await?;
            self.await_round_trip().await
        })
        .await
    }

    pub(super) async fn subscribe(
        &self,
        Sub {
            subject,
            queue,
            count,
            ..
        }: Sub,
    ) -> Result<()> {
        ensure!(
            subject::is_valid_filter(subject.as_bytes()),
            "{subject:?} is not a subject"
        );
        warn_of_mqtt_filters([&subject]);
        self.unless_refused(async {
            let mut messages = match queue {
                Some(queue) => self.client.queue_subscribe(subject.clone(), queue).await?,
                None => self.client.subscribe(subject.clone()).await?,
            };
            self.await_round_trip().await?;
            errln!("subscribed to {}", escape::text(&subject));
            let mut disconnects = self.disconnects.clone();
            let mut left = count.unwrap_or(u64::MAX);
            while left > 0 {
                tokio::select! {
                    biased;
                    message = messages.next() => {
                        let message = message.context("the connection was closed")?;
                        self.print_live_message(&message, &format!("{}: ", message.subject))?;
                        left -= 1;
                    }
                    Ok(()) = disconnects.changed() => {
                        errln!("reconnecting, so messages may be missed: the connection failed, or a header was not UTF-8");
                    }
                }
            }
            Ok(())
        }).await
    }

    /// Publishes a batch, and waits until the server has received it.
    async fn publish_lines(
        &self,
        subject: &str,
        headers: &HeaderMap,
        lines: Vec<Line>,
    ) -> Result<Option<FailedLine>> {
        let mut disconnects = self.disconnects.clone();
        disconnects.mark_unchanged();
        if self.client.connection_state() != State::Connected {
            return Ok(Some(FailedLine::at(0, anyhow!("the connection failed"))));
        }
        let mut failed = None;
        for (index, line) in lines.into_iter().enumerate() {
            let sent = self
                .client
                .publish_with_headers(subject.to_owned(), headers.clone(), line.into());
            if let Err(error) = sent.await {
                failed = Some(FailedLine::at(index, error.into()));
                break;
            }
        }
        self.await_round_trip().await?;
        ensure!(
            !disconnects.has_changed().unwrap_or_default(),
            "the connection failed"
        );
        Ok(failed)
    }

    /// Sends each line after the reply to the one before.
    async fn request_lines(
        &self,
        subject: &str,
        headers: &HeaderMap,
        lines: Vec<Line>,
    ) -> Option<FailedLine> {
        for (index, line) in lines.into_iter().enumerate() {
            if let Err(error) = self.unless_refused(self.request(subject, headers, line)).await {
                return Some(FailedLine::at(index, error));
            }
        }
        None
    }

    async fn request(&self, subject: &str, headers: &HeaderMap, payload: Vec<u8>) -> Result<()> {
        let reply = self
            .client
            .request_with_headers(subject.to_owned(), headers.clone(), payload.into());
        self.print_live_message(&reply.await.map_err(|error| anyhow!("{}", error.kind()))?, "")
    }

    /// Waits until the server has processed all earlier commands. The NATS client's `flush` does not guarantee that, but
    /// draining a subscription sends a PING, and the PONG increases the received byte count.
    async fn await_round_trip(&self) -> Result<()> {
        let received = || self.client.statistics().in_bytes.load(Ordering::Relaxed);
        let before = received();
        self.client.subscribe(ROUND_TRIP_SUBJECT).await?.drain().await?;
        let answered = async {
            let mut is_answered = false;
            while !is_answered {
                is_answered = received() != before;
                // The sleep after the response gives a server error time to reach `unless_refused`.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(self.timeout, answered)
            .await
            .context("the server did not respond")
    }

    fn print_live_message(&self, message: &Message, prefix: &str) -> Result<()> {
        let mut fields = json!({"subject": message.subject.as_str(), "reply": message.reply.as_deref()});
        put_headers(&mut fields, &headers_of(message.headers.as_ref()));
        self.print_line(prefix, fields, Some(&message.payload))
    }

    /// Prints one line: the payload after `prefix`, or as JSON with `fields`.
    pub(super) fn print_line(&self, prefix: &str, mut fields: Value, payload: Option<&[u8]>) -> Result<()> {
        put_bytes(&mut fields, "payload", payload);
        let payload = String::from_utf8_lossy(payload.unwrap_or(b"(null)"));
        print::line(self.as_json, &fields, &format!("{prefix}{payload}"))
    }
}

/// Subject of the temporary subscription in `round_trip`. A permissions error for it is harmless, and also completes the round
/// trip.
pub(super) const ROUND_TRIP_SUBJECT: &str = "_INBOX.round-trip";
