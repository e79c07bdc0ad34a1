//! A minimal JetStream client that exposes the broker's raw responses.

mod body;
mod message;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::binaries;
use crate::deadline::Deadline;
use crate::server::{Launch, Server};
use crate::wire::{Frame, Message, WAIT_TIMEOUT, Wire};

pub use body::{consumer_config, encode_publish, stream_config};
pub use message::{numbered_payloads, payload_texts};

/// Subscription ID of the response inbox.
const RESPONSE_SID: &str = "1";

/// Counts connections, to give each a unique inbox prefix.
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// Starts the broker under test with JetStream and `config`.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start(config: &str) -> Result<Server> {
    Launch::jetstream(&binaries::broker()?, config)?.start()
}

/// A JetStream API connection. While it waits for one message, it buffers the others for later reads.
#[derive(Debug)]
pub struct Api {
    wire: Wire<TcpStream>,
    /// Prefix of this connection's inbox subjects.
    inbox: String,
    last_request: u64,
    last_sid: u64,
    buffered: VecDeque<Message>,
}

impl Api {
    /// # Errors
    /// The server refuses the connection.
    pub async fn open(server: &Server) -> Result<Self> {
        Self::login(server, "").await
    }

    /// Connects with `fields` added to CONNECT.
    ///
    /// # Errors
    /// The server refuses the connection.
    pub async fn login(server: &Server, fields: &str) -> Result<Self> {
        Self::login_at(server.nats_address()?, fields).await
    }

    /// # Errors
    /// The server at that address refuses the connection.
    pub async fn login_at(address: SocketAddr, fields: &str) -> Result<Self> {
        let mut wire = Wire::login(address, fields).await?;
        let inbox = format!("_INBOX.{}", CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        wire.send(format!("SUB {inbox}.answer.* {RESPONSE_SID}\r\n"))
            .await?;
        Ok(Self {
            wire,
            inbox,
            last_request: 0,
            last_sid: 1,
            buffered: VecDeque::new(),
        })
    }

    /// Connects and creates the memory stream `s`, filled with `count` messages of 1 KiB on `s.a`.
    ///
    /// # Errors
    /// The broker refuses a request or does not store the messages.
    pub async fn with_filled_stream(server: &Server, count: u64) -> Result<Self> {
        let mut api = Self::open(server).await?;
        api.stream("s", json!({"storage": "memory"})).await?;
        let mut publisher = Self::open(server).await?;
        for _ in 0..count {
            publisher.send_request("s.a", &[], &[b'x'; 1024]).await?;
        }
        api.until_state("s", |state| state["messages"] == count).await?;
        Ok(api)
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// The wait times out, or the server sends `-ERR`.
    pub async fn request(
        &mut self,
        subject: &str,
        headers: &[(&str, &str)],
        payload: &[u8],
    ) -> Result<Message> {
        let reply = self.send_request(subject, headers, payload).await?;
        self.await_response(&reply)
            .await
            .with_context(|| format!("no answer from {subject}"))
    }

    /// Sends a request without waiting, and returns its reply subject.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send_request(
        &mut self,
        subject: &str,
        headers: &[(&str, &str)],
        payload: &[u8],
    ) -> Result<String> {
        let reply = self.next_reply_subject();
        self.wire
            .send(encode_publish(subject, &reply, headers, payload))
            .await?;
        Ok(reply)
    }

    /// Sends one request per payload in a single write, and returns the responses in the order of the requests.
    ///
    /// # Errors
    /// A wait times out, or the server sends `-ERR`.
    pub async fn request_all(
        &mut self,
        subject: &str,
        payloads: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Message>> {
        let mut requests = Vec::new();
        let mut replies = Vec::new();
        for payload in payloads {
            let reply = self.next_reply_subject();
            requests.extend_from_slice(&encode_publish(subject, &reply, &[], payload.as_ref()));
            replies.push(reply);
        }
        self.wire.send(requests).await?;
        let mut responses = Vec::with_capacity(replies.len());
        for reply in replies {
            let response = self.await_response(&reply).await;
            responses.push(response.with_context(|| format!("no answer from {subject}"))?);
        }
        Ok(responses)
    }

    fn next_reply_subject(&mut self) -> String {
        self.last_request += 1;
        format!("{}.answer.{}", self.inbox, self.last_request)
    }

    /// Waits for the response on the subject `reply`.
    ///
    /// # Errors
    /// The wait times out, or the server sends `-ERR`.
    pub async fn await_response(&mut self, reply: &str) -> Result<Message> {
        self.receive_matching(
            |message| message.sid == RESPONSE_SID && message.subject == reply,
            WAIT_TIMEOUT,
        )
        .await?
        .context("nothing came")
    }

    /// Calls `$JS.API.<api>`. A `null` body is sent as an empty payload.
    ///
    /// # Errors
    /// The response is missing or is not JSON.
    pub async fn call(&mut self, api: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self
            .request(&format!("$JS.API.{api}"), &[], body.as_bytes())
            .await?;
        ensure!(response.status().is_none(), "{api}: {response:?}");
        response.json()
    }

    /// Like [`Api::call`], but requires success.
    ///
    /// # Errors
    /// The broker refuses the request.
    pub async fn call_ok(&mut self, api: &str, body: &Value) -> Result<Value> {
        let response = self.call(api, body).await?;
        ensure!(response["error"].is_null(), "{api} {body}: {}", response["error"]);
        Ok(response)
    }

    /// Like [`Api::call`], but requires a refusal with `err_code`. Returns the error object.
    ///
    /// # Errors
    /// The request succeeds or fails with another code.
    pub async fn call_refused(&mut self, err_code: u64, api: &str, body: &Value) -> Result<Value> {
        let response = self.call(api, body).await?;
        ensure!(
            response["error"]["err_code"] == err_code,
            "{api} {body} was not refused with {err_code}, but answered {response}"
        );
        Ok(response["error"].clone())
    }

    /// Creates a stream; `subjects` is `<name>.>` if missing.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn stream(&mut self, name: &str, config: Value) -> Result<Value> {
        let body = stream_config(name, config);
        self.call_ok(&format!("STREAM.CREATE.{name}"), &body).await
    }

    /// Creates the consumer `name` on `stream`.
    ///
    /// # Errors
    /// The broker refuses.
    pub async fn consumer(&mut self, stream: &str, name: &str, config: Value) -> Result<Value> {
        let body = consumer_config(stream, name, config);
        self.call_ok(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)
            .await
    }

    /// # Errors
    /// There is no such stream.
    pub async fn state(&mut self, stream: &str) -> Result<Value> {
        let info = self
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        Ok(info["state"].clone())
    }

    /// # Errors
    /// There is no such consumer.
    pub async fn consumer_info(&mut self, stream: &str, name: &str) -> Result<Value> {
        self.call_ok(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null)
            .await
    }

    /// Polls the stream's state until `holds` returns true, and returns that state.
    ///
    /// # Errors
    /// The wait times out.
    pub async fn until_state(&mut self, stream: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let state = self.state(stream).await?;
            if holds(&state) {
                return Ok(state);
            }
            ensure!(Instant::now() < deadline, "the state of {stream} stays {state}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Publishes a message and returns the PubAck, which may contain an error.
    ///
    /// # Errors
    /// No stream responds.
    pub async fn put(
        &mut self,
        subject: &str,
        headers: &[(&str, &str)],
        payload: impl AsRef<[u8]>,
    ) -> Result<Value> {
        let response = self.request(subject, headers, payload.as_ref()).await?;
        ensure!(response.status().is_none(), "{subject}: {response:?}");
        response.json()
    }

    /// Publishes a message that must be stored, and returns its sequence number.
    ///
    /// # Errors
    /// The stream refuses the message.
    pub async fn publish_stored(&mut self, subject: &str, payload: impl AsRef<[u8]>) -> Result<u64> {
        let ack = self.put(subject, &[], payload).await?;
        ack["seq"].as_u64().with_context(|| ack.to_string())
    }

    /// Publishes the payloads `1` to `count` without waiting in between, then waits for all PubAcks.
    ///
    /// # Errors
    /// A message is not acknowledged.
    pub async fn fill(&mut self, subject: &str, count: usize) -> Result<()> {
        let payloads = (1..=count).map(|number| number.to_string());
        for response in self.request_all(subject, payloads).await? {
            let ack = response.json()?;
            ensure!(ack["seq"].is_u64(), "{ack}");
        }
        Ok(())
    }

    /// Subscribes and returns the subscription ID.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn subscribe(&mut self, subject: &str) -> Result<String> {
        self.last_sid += 1;
        let sid = self.last_sid.to_string();
        self.wire.send(format!("SUB {subject} {sid}\r\n")).await?;
        self.round_trip().await?;
        Ok(sid)
    }

    /// # Errors
    /// The connection is closed.
    pub async fn unsubscribe(&mut self, sid: &str) -> Result<()> {
        self.wire.send(format!("UNSUB {sid}\r\n")).await
    }

    /// Sends a pull request, and returns the ID of the subscription that receives its messages.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn pull(&mut self, stream: &str, consumer: &str, request: Value) -> Result<String> {
        let inbox = format!("{}.pull.{}", self.inbox, self.last_sid + 1);
        let sid = self.subscribe(&inbox).await?;
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        let request = encode_publish(&subject, &inbox, &[], request.to_string().as_bytes());
        self.wire.send(request).await?;
        Ok(sid)
    }

    /// Sends a pull request and collects its messages. Also returns the status that ended it, or 200 if the full batch arrived.
    ///
    /// # Errors
    /// Neither a message nor a status arrives in time.
    pub async fn fetch(
        &mut self,
        stream: &str,
        consumer: &str,
        request: Value,
    ) -> Result<(Vec<Message>, u16)> {
        let wanted = request["batch"].as_u64().unwrap_or(1);
        let sid = self.pull(stream, consumer, request).await?;
        let mut messages: Vec<Message> = Vec::new();
        let deadline = Deadline::start();
        while (messages.len() as u64) < wanted {
            deadline.check()?;
            let message = self
                .next(&sid)
                .await
                .with_context(|| format!("after {messages:?}"))?;
            match message.status() {
                None => messages.push(message),
                Some(100) => {}
                Some(status) => return Ok((messages, status)),
            }
        }
        self.unsubscribe(&sid).await?;
        Ok((messages, 200))
    }

    /// Fetches `count` messages, acknowledges each and waits for the confirmation, and returns their payloads.
    ///
    /// # Errors
    /// Fewer messages arrive.
    pub async fn consume(&mut self, stream: &str, consumer: &str, count: u64) -> Result<Vec<String>> {
        let request = json!({"batch": count, "expires": 10_000_000_000_u64});
        let (messages, status) = self.fetch(stream, consumer, request).await?;
        ensure!(status == 200, "status {status} after {messages:?}");
        for message in &messages {
            self.request(&message.reply, &[], b"+ACK").await?;
        }
        Ok(payload_texts(&messages))
    }

    /// Publishes without a reply subject.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send(&mut self, subject: &str, payload: impl AsRef<[u8]>) -> Result<()> {
        self.wire.publish(subject, payload).await
    }

    /// Writes raw bytes to the connection.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.wire.send(bytes).await
    }

    /// Waits for the next message of a subscription.
    ///
    /// # Errors
    /// The wait times out, or the server sends `-ERR`.
    pub async fn next(&mut self, sid: &str) -> Result<Message> {
        let next = self.next_within(sid, WAIT_TIMEOUT).await?;
        next.context("nothing came")
    }

    /// Waits for the next message of a subscription; `None` if `limit` elapses first.
    ///
    /// # Errors
    /// The server sends `-ERR` or closes the connection.
    pub async fn next_within(&mut self, sid: &str, limit: Duration) -> Result<Option<Message>> {
        self.receive_matching(|message| message.sid == sid, limit).await
    }

    /// Waits until the server has processed everything sent so far.
    ///
    /// # Errors
    /// The server sends `-ERR` or closes the connection.
    pub async fn round_trip(&mut self) -> Result<()> {
        let received = self.wire.round_trip().await?;
        self.buffered.extend(received);
        Ok(())
    }

    async fn receive_matching(
        &mut self,
        wanted: impl Fn(&Message) -> bool,
        limit: Duration,
    ) -> Result<Option<Message>> {
        if let Some(position) = self.buffered.iter().position(&wanted) {
            return Ok(self.buffered.remove(position));
        }
        let deadline = Instant::now() + limit;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(frame) = timeout(left, self.wire.frame()).await else {
                return Ok(None);
            };
            match frame? {
                Frame::Message(message) if wanted(&message) => return Ok(Some(message)),
                Frame::Message(message) => self.buffered.push_back(message),
                Frame::Error(text) => bail!("-ERR {text}"),
                Frame::Info(_) | Frame::Ok | Frame::Pong => {}
            }
        }
    }
}
