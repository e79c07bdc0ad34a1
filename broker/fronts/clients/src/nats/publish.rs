//! Publishing, with or without a confirmation.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_core::imports::{Mapped, seed_of, seed_of_message};
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::{Arrival, HttpContext, Receive};
use mainstem_core::{Publisher, subject};
use mainstem_message::reply::CorrelatedReply;
use mainstem_message::{nats, with_reply};
use mainstem_routing::{Message, Sender, publish_live};

use super::{API_TIMEOUT, Client, check_filter, parse_response};
use crate::{Error, Kind, Result, text, with_timeout};

const STALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Default)]
pub struct Publish<'a> {
    pub subject: &'a str,
    /// Reply subject; empty for none.
    pub reply: &'a str,
    pub headers: &'a [(String, String)],
    /// If not empty, a header block in the broker's internal encoding, sent instead of `headers`. It is not validated.
    pub block: &'a [u8],
    pub payload: &'a [u8],
    /// If not empty, a deduplication ID: each destination stores only one message with this ID.
    pub id: &'a str,
}

#[derive(Clone, Debug, Default)]
pub struct Receipt {
    /// The stream that captures the subject, and the message's sequence there.
    pub position: Option<(String, u64)>,
    pub duplicate: bool,
}

pub type PendingReceipt = BoxFuture<'static, Result<Receipt>>;

fn denied(subject: &[u8]) -> Error {
    Kind::Forbidden.with_message(format!("permission denied to publish to {:?}", text(subject)))
}

impl Client {
    /// Names the HTTP request that the following publishes come from.
    pub fn set_http_context(&self, context: HttpContext) {
        *self.shared.http_context.lock() = Some(context);
    }

    /// Sends a core NATS publish. Durable destinations receive it, but nothing is confirmed.
    pub async fn send(&self, message: &Publish<'_>) -> Result<()> {
        self.send_to(message, None).await
    }

    /// Sends to the `mapped` subject if there is one. Otherwise the core applies the account's mappings.
    pub(super) async fn send_to(&self, message: &Publish<'_>, mapped: Option<Vec<u8>>) -> Result<()> {
        let (subject, block) = self.encode(message)?;
        let is_mapped = mapped.is_some();
        let subject = mapped.unwrap_or(subject);
        let buffer = [message.reply.as_bytes(), &block, message.payload].concat();
        let reply_len = message.reply.len();
        let published = message.subject.as_bytes().to_vec();
        let mut is_stalled = self
            .on_worker(move |worker, conn| {
                let (reply, body) = buffer.split_at(reply_len);
                let payload = &body[block.len()..];
                let mut receive = Receive::begin(worker, conn, Arrival::new(&block, payload), || published);
                let (header_len, buffer) = match receive.extended(&block) {
                    Some(block) => (block.len(), [reply, &block, payload].concat()),
                    None => (block.len(), buffer),
                };
                let (reply, body) = buffer.split_at(reply_len);
                let mut publisher = Publisher::new(worker, conn, &buffer, None).already_received();
                if is_mapped {
                    publisher = publisher.already_mapped();
                }
                let result = publisher.publish_received(&mut receive, &subject, reply, header_len, body);
                result.map_err(|_| denied(&subject))?;
                drop(publisher);
                Ok(worker.is_stalled(conn))
            })
            .await?;
        with_timeout(async {
            while is_stalled {
                tokio::time::sleep(STALL_POLL_INTERVAL).await;
                is_stalled = self.on_worker(|worker, conn| Ok(worker.is_stalled(conn))).await?;
            }
            Ok(())
        })
        .await
    }

    /// Publishes a message, in order with earlier ones. The returned future completes when every durable destination has
    /// committed it.
    pub async fn publish(&self, message: &Publish<'_>) -> Result<PendingReceipt> {
        let (subject, block) = self.encode(message)?;
        let seed = match message.id {
            "" => seed_of_message(b"", &block),
            id => Some(seed_of(id.as_bytes())),
        };
        let subject = match self.principal.account().map(&subject, seed) {
            Mapped::Same => subject,
            Mapped::To(mapped) => mapped,
            Mapped::Dropped => return Ok(Box::pin(std::future::ready(Ok(Receipt::default())))),
            Mapped::Refused => return Err(denied(&subject)),
        };
        let is_imported = self.principal.account().imports_service(&subject);
        let account = &self.principal.account().name;
        let routes = self
            .clients
            .router
            .load_full()
            .map(|router| router.routes(account));
        match &routes {
            Some(routes) if !routes.is_captured(&subject) => routes.ready_with_streams().await?,
            None if self
                .clients
                .client_only
                .load()
                .as_ref()
                .is_some_and(|client_only| {
                    is_imported || !client_only.has_no_durable_destination(account)
                }) =>
            {
                return Err(
                    Kind::Unavailable.with_message("cannot confirm the message: use a node that has streams")
                );
            }
            _ => {}
        }
        if message.reply.is_empty()
            && !is_imported
            && routes
                .as_ref()
                .is_some_and(|routes| routes.sends_pub_ack(&subject))
        {
            return self.publish_to_stream(message, subject).await;
        }
        let headers = with_reply(&block, message.reply.as_bytes()).into_owned();
        let payload = message.payload.to_vec();
        let id = message.id.to_owned();
        let published = message.subject.as_bytes().to_vec();
        let outcome = self
            .on_worker(move |worker, conn| {
                let mut receive =
                    Receive::begin(worker, conn, Arrival::new(&headers, &payload), || published);
                let headers = receive.extend(headers);
                let sender = Sender::new(worker, conn, routes.as_ref());
                let message = Message {
                    subject: &subject,
                    headers: &headers,
                    payload: &payload,
                    id: id.as_bytes(),
                    at_least_once: true,
                    bypasses_taps: true,
                    ..Message::default()
                };
                sender.trace_unroutable(&mut receive, &subject, true);
                let authorized = publish_live(sender, &message);
                receive.authorize(authorized.is_ok());
                Ok(authorized
                    .map_err(|_| denied(&subject))?
                    .store_awaited(sender, &message))
            })
            .await?;
        Ok(Box::pin(with_timeout(async move {
            let duplicate = match outcome {
                Some(outcome) => outcome.await??.duplicate,
                None => false,
            };
            Ok(Receipt {
                position: None,
                duplicate,
            })
        })))
    }

    /// Sends a JetStream publish, so that the stream applies the `Nats-*` headers.
    async fn publish_to_stream(&self, message: &Publish<'_>, mapped: Vec<u8>) -> Result<PendingReceipt> {
        let mut headers = message.headers.to_vec();
        if !message.id.is_empty() {
            headers.push(("Nats-Msg-Id".to_owned(), message.id.to_owned()));
        }
        let response = self
            .begin_request(
                &Publish {
                    headers: &headers,
                    ..*message
                },
                Some(mapped),
            )
            .await?;
        Ok(Box::pin(async move {
            let ack = parse_response(&response.wait(API_TIMEOUT).await?)?;
            Ok(Receipt {
                position: ack["stream"].as_str().map(str::to_owned).zip(ack["seq"].as_u64()),
                duplicate: ack["duplicate"] == true,
            })
        }))
    }

    /// Validates a message, and returns its subject and encoded header block. A correlated reply subject is split into the real
    /// subject and a correlation ID header.
    fn encode(&self, message: &Publish<'_>) -> Result<(Vec<u8>, Vec<u8>)> {
        for name in [message.subject]
            .into_iter()
            .chain(Some(message.reply).filter(|reply| !reply.is_empty()))
        {
            check_filter(name)?;
            // An API subject may end in a filter.
            if !subject::is_literal(name.as_bytes()) && !name.starts_with("$JS.") {
                return Err(Kind::Invalid.with_message(format!("cannot publish to the wildcard {name:?}")));
            }
        }
        let correlated = CorrelatedReply::from_subject(message.subject.as_bytes());
        let subject = correlated
            .as_ref()
            .map_or(message.subject.as_bytes(), |correlated| &correlated.subject);
        if subject::is_between_servers(subject) || subject::is_reserved_reply(message.reply.as_bytes()) {
            return Err(denied(subject));
        }
        let mut block = match message.block {
            [] => header_block(message.headers)?,
            encoded => encoded.to_vec(),
        };
        let bytes = block.len() + message.payload.len();
        let limit = self
            .principal
            .max_payload()
            .min((self.clients.nats_max_payload)());
        if bytes > limit {
            if self.principal.check_payload(bytes).is_ok() {
                Limit::NatsPayload.report(format_args!("refused {bytes} bytes"));
            }
            return Err(Kind::TooLarge.with_message(format!(
                "message size {bytes} exceeds max_payload of {limit} bytes"
            )));
        }
        if message.block.is_empty() && nats::needs_encoding(&block) {
            block = if subject.starts_with(b"$QUEUE.") {
                nats::encode_for_queue(&block)
            } else {
                nats::encode(&block)
            };
        }
        if let Some(correlated) = &correlated {
            block = correlated.apply(&block);
        }
        Ok((subject.to_vec(), block))
    }
}

fn header_block(headers: &[(String, String)]) -> Result<Vec<u8>> {
    if headers.is_empty() {
        return Ok(Vec::new());
    }
    let mut block = "NATS/1.0\r\n".to_owned();
    for (name, value) in headers {
        if name.is_empty()
            || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':')
            || value.contains(['\r', '\n'])
        {
            return Err(Kind::Invalid.with_message(format!("invalid NATS header {name:?}: a name is printable ASCII without a colon, and a value is one line")));
        }
        block.extend([name, ": ", value, "\r\n"]);
    }
    Ok((block + "\r\n").into_bytes())
}
