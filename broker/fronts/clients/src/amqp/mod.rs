//! An AMQP 0-9-1 client.

mod declare;
mod json;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Buf;
use front_common::embedded::Embedded;
use mainstem_core::auth::Principal;
use mainstem_core::telemetry::HttpContext;
use serde_json::{Map, Value};
use wire_amqp::{
    self as wire, Expected, Method, Parsed, Part, Properties, ProtocolError, ShortBytes, Table, encode,
};

pub use self::declare::{Binding, Counts, Exchange, Queue};
pub use self::json::{copy_properties, table};
use crate::link::{Link, MAX_UNCONFIRMED};
use crate::{Clients, Error, Inbox, Kind, Message, Result, Verdict, check_length, text, with_timeout};

/// Channel for everything except publishing. It is transactional, because only a commit confirms an acknowledgement.
const MAIN_CHANNEL: u16 = 1;
/// Channel for publishing, in confirm mode.
const PUBLISH_CHANNEL: u16 = 2;

#[derive(Clone, Copy, Default)]
pub struct Publish<'a> {
    pub exchange: &'a str,
    pub key: &'a str,
    /// Fail with [`Kind::NotFound`] if nothing receives it.
    pub mandatory: bool,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

pub struct Client {
    link: Link,
    pub inbox: Inbox,
    state: State,
}

#[derive(Default)]
struct State {
    /// Number of methods sent that still await a response.
    pending_responses: usize,
    frame_max: u32,
    published: u64,
    unconfirmed: BTreeSet<u64>,
    counts: Counts,
    /// The last `basic.get` found a message.
    has_fetched: bool,
    expected: Expected,
    incoming: Message,
    body: Vec<u8>,
}

/// Checks that a name or a property fits its field.
pub fn check_short_string(text: &str) -> Result<&str> {
    check_length(
        "an AMQP name or property",
        text.len(),
        wire::MAX_SHORT_STRING_BYTES,
    )
    .map(|()| text)
}

impl Client {
    #[crate::boxed]
    pub async fn connect(clients: &Clients, principal: &Principal, vhost: &str) -> Result<Self> {
        let virtual_host = check_short_string(vhost)?;
        let state = State {
            pending_responses: 1,
            ..State::default()
        };
        let mut client = Self {
            link: Link::open(&clients.amqp, Embedded::new(principal)),
            inbox: Inbox::new(clients.node.output_budget()),
            state,
        };
        client.link.pipe.write(wire::PROTOCOL_HEADER);
        let mut inner = Vec::new();
        let mut outer = Vec::new();
        let capabilities = Table::build(
            &mut inner,
            ["authentication_failure_close", "consumer_cancel_notify"]
                .map(|name| (name, wire::Value::Bool(true))),
        );
        let client_properties =
            Table::build(&mut outer, [("capabilities", wire::Value::Table(capabilities))]);
        client.send_request(
            0,
            wire::ConnectionStartOk {
                client_properties,
                mechanism: "PLAIN",
                response: b"\0\0",
                locale: "en_US",
            }
            .into(),
        );
        client.wait(0).await?;
        client.send(
            0,
            wire::ConnectionTuneOk {
                channel_max: PUBLISH_CHANNEL,
                frame_max: client.state.frame_max,
                heartbeat: 0,
            }
            .into(),
        );
        client.send_request(
            0,
            wire::ConnectionOpen {
                virtual_host,
                capabilities: "",
                insist: false,
            }
            .into(),
        );
        client.send_request(MAIN_CHANNEL, wire::ChannelOpen { out_of_band: "" }.into());
        client.call(wire::TxSelect {}.into()).await?;
        Ok(client)
    }

    /// See [`Embedded::set_message_id`].
    pub fn set_message_id(&self, id: &[u8]) {
        self.link.embedded.set_message_id(id);
    }

    /// See [`Embedded::set_http_context`].
    pub fn set_http_context(&self, context: HttpContext) {
        self.link.embedded.set_http_context(context);
    }

    /// Sends a message without waiting for its [confirmation](Self::confirm).
    pub async fn publish(&mut self, message: &Publish<'_>) -> Result<()> {
        let exchange = ShortBytes(check_short_string(message.exchange)?.as_bytes());
        let routing_key = ShortBytes(check_short_string(message.key)?.as_bytes());
        self.wait(MAX_UNCONFIRMED).await?;
        self.link.writable().await?;
        if self.state.published == 0 {
            self.send_request(PUBLISH_CHANNEL, wire::ChannelOpen { out_of_band: "" }.into());
            self.send_request(PUBLISH_CHANNEL, wire::ConfirmSelect { no_wait: false }.into());
        }
        let mut out = Vec::new();
        let mut properties = Vec::new();
        encode::properties(&mut properties, &message.properties);
        let method = wire::BasicPublish {
            ticket: 0,
            exchange,
            routing_key,
            mandatory: message.mandatory,
            immediate: false,
        };
        encode::content(
            &mut out,
            PUBLISH_CHANNEL,
            method,
            &properties,
            message.payload.len(),
        );
        for (head, part) in encode::body(PUBLISH_CHANNEL, message.payload, self.state.frame_max as usize) {
            for bytes in [&head[..], part, encode::END] {
                out.extend_from_slice(bytes);
            }
        }
        self.link.pipe.write(&out);
        self.state.published += 1;
        self.state.unconfirmed.insert(self.state.published);
        Ok(())
    }

    /// Waits until everything published so far is stored.
    pub async fn confirm(&mut self) -> Result<()> {
        self.wait(0).await
    }

    #[crate::boxed]
    pub async fn consume(
        &mut self,
        queue: &str,
        prefetch_count: u16,
        arguments: &Map<String, Value>,
    ) -> Result<()> {
        let queue = check_short_string(queue)?;
        let arguments = table(arguments)?;
        self.send_request(
            MAIN_CHANNEL,
            wire::BasicQos {
                prefetch_size: 0,
                prefetch_count,
                global: false,
            }
            .into(),
        );
        self.call(
            wire::BasicConsume {
                ticket: 0,
                queue,
                consumer_tag: queue,
                no_local: false,
                no_ack: false,
                exclusive: false,
                no_wait: false,
                arguments: Table::new(&arguments)?,
            }
            .into(),
        )
        .await
    }

    /// Fetches the next message with `basic.get`; it must be settled. Use it only on a client without consumers. The message's
    /// properties also include `message_count`, and `amqp` with all AMQP properties and typed headers.
    #[crate::boxed]
    pub async fn get(&mut self, queue: &str) -> Result<Option<Arc<Message>>> {
        self.state.has_fetched = false;
        self.call(
            wire::BasicGet {
                ticket: 0,
                queue: check_short_string(queue)?,
                no_ack: false,
            }
            .into(),
        )
        .await?;
        if self.state.has_fetched {
            with_timeout(self.next()).await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Stops deliveries. Earlier ones can still be settled.
    #[crate::boxed]
    pub async fn cancel(&mut self, queue: &str) -> Result<()> {
        self.call(
            wire::BasicCancel {
                consumer_tag: queue,
                no_wait: false,
            }
            .into(),
        )
        .await
    }

    /// Acknowledges or rejects deliveries, and returns once the queues have committed that.
    pub async fn settle(&mut self, verdicts: &[(u64, Verdict)]) -> Result<()> {
        for &(delivery_tag, verdict) in verdicts {
            self.send(
                MAIN_CHANNEL,
                match verdict {
                    Verdict::Ack => wire::BasicAck {
                        delivery_tag,
                        multiple: false,
                    }
                    .into(),
                    // From an in-process client, the frontend takes `basic.nack` as a release.
                    Verdict::Release => wire::BasicNack {
                        delivery_tag,
                        multiple: false,
                        requeue: true,
                    }
                    .into(),
                    Verdict::Requeue | Verdict::Reject => wire::BasicReject {
                        delivery_tag,
                        requeue: verdict == Verdict::Requeue,
                    }
                    .into(),
                },
            );
        }
        self.call(wire::TxCommit {}.into()).await
    }

    /// Waits for the next message. Cancel safe.
    pub async fn next(&mut self) -> Result<Arc<Message>> {
        loop {
            match self.inbox.pop() {
                Some(message) => return Ok(Arc::new(message)),
                None => self.receive().await?,
            }
        }
    }

    /// Handles one frame. Cancel safe.
    pub async fn receive(&mut self) -> Result<()> {
        loop {
            if let Parsed::Frame(frame, length) =
                wire::parse(&self.link.input, usize::MAX).map_err(Error::malformed)?
            {
                self.state.handle(&frame, &self.inbox)?;
                self.link.input.advance(length);
                return Ok(());
            }
            self.link.fill().await?;
        }
    }

    fn send(&self, channel: u16, method: Method<'_>) {
        let mut out = Vec::new();
        encode::method(&mut out, channel, method);
        self.link.pipe.write(&out);
    }

    fn send_request(&mut self, channel: u16, method: Method<'_>) {
        self.send(channel, method);
        self.state.pending_responses += 1;
    }

    async fn call(&mut self, method: Method<'_>) -> Result<()> {
        self.send_request(MAIN_CHANNEL, method);
        self.wait(u64::MAX).await
    }

    /// Waits for all pending responses, and until at most `unconfirmed` publishes are in flight.
    async fn wait(&mut self, unconfirmed: u64) -> Result<()> {
        with_timeout(async {
            while self.state.pending_responses > 0 || self.state.unconfirmed.len() as u64 > unconfirmed {
                self.receive().await?;
            }
            Ok(())
        })
        .await
    }
}

impl State {
    fn handle(&mut self, frame: &wire::Frame<'_>, inbox: &Inbox) -> Result<()> {
        match self.expected.read(frame).map_err(Error::malformed)? {
            Part::Method(on_method) => return self.on_method(on_method),
            Part::Header(header) => {
                json::copy_properties(&mut self.incoming, &header.properties);
                self.incoming.set_property(
                    "amqp",
                    self.has_fetched.then(|| json::properties(&header.properties)),
                );
                self.body.reserve_exact(header.body_bytes as usize);
            }
            Part::Body(part) => self.body.extend_from_slice(part),
        }
        if self.expected == Expected::Method {
            self.incoming.payload = std::mem::take(&mut self.body).into();
            inbox.push(std::mem::take(&mut self.incoming));
        }
        Ok(())
    }

    fn on_method(&mut self, on_method: Method<'_>) -> Result<()> {
        match on_method {
            Method::ConnectionClose(wire::ConnectionClose {
                reply_code,
                reply_text,
                ..
            })
            | Method::ChannelClose(wire::ChannelClose {
                reply_code,
                reply_text,
                ..
            }) => return Err(close_to_error(reply_code, reply_text)),
            Method::BasicReturn(_) => {
                return Err(
                    Kind::NotFound.with_message("NO_ROUTE - no queue or subscriber receives the message")
                );
            }
            Method::BasicNack(_) => {
                return Err(Kind::Unavailable.with_message(
                    "the message was not confirmed: a destination is full, unavailable or refuses it",
                ));
            }
            Method::BasicCancel(_) => return Err(Kind::NotFound.with_message("the queue was deleted")),
            Method::BasicAck(ack) if ack.multiple => {
                self.unconfirmed = self.unconfirmed.split_off(&(ack.delivery_tag + 1))
            }
            Method::BasicAck(ack) => {
                self.unconfirmed.remove(&ack.delivery_tag);
            }
            Method::BasicDeliver(deliver) => {
                self.incoming = Message {
                    address: text(deliver.routing_key.0),
                    tag: Some(deliver.delivery_tag),
                    redelivered: deliver.redelivered,
                    ..Message::default()
                };
                self.incoming
                    .set_property("exchange", Some(text(deliver.exchange.0)));
            }
            response => {
                self.pending_responses = self.pending_responses.saturating_sub(1);
                match response {
                    Method::BasicGetOk(ok) => {
                        self.has_fetched = true;
                        (self.incoming.address, self.incoming.tag) =
                            (text(ok.routing_key.0), Some(ok.delivery_tag));
                        self.incoming.redelivered = ok.redelivered;
                        self.incoming.set_property("exchange", Some(text(ok.exchange.0)));
                        self.incoming
                            .set_property("message_count", Some(ok.message_count));
                    }
                    Method::ConnectionTune(tune) => self.frame_max = tune.frame_max,
                    Method::QueueDeclareOk(ok) => {
                        self.counts = Counts {
                            messages: ok.message_count,
                            consumers: ok.consumer_count,
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

impl From<ProtocolError> for Error {
    fn from(error: ProtocolError) -> Self {
        Kind::Invalid.with_message(error)
    }
}

fn close_to_error(code: u16, text: &str) -> Error {
    let reason = text.split_once(" - ").map_or(text, |(_, reason)| reason);
    let kind = match code {
        403 | 530 => Kind::Forbidden,
        404 => Kind::NotFound,
        406 if reason.starts_with("message size") => Kind::TooLarge,
        406 if reason.starts_with("invalid") || reason.starts_with("unknown") => Kind::Invalid,
        // Transactions contain only acknowledgements and rejections, and some of those may have taken effect.
        406 if reason == "partial tx completion" => Kind::Timeout,
        405 | 406 => Kind::Conflict,
        320 | 506 | 541 => Kind::Unavailable,
        _ => Kind::Invalid,
    };
    kind.with_message(text)
}
