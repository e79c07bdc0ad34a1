//! Clients that share a consumer: each pulls a batch, acknowledges every message, and pulls the next.

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::json;

use super::{CONSUMER, STREAM_NAME, connect_with_inbox};
use crate::Target;
use crate::connection::Connection;
use crate::counters::STALL_TIMEOUT;
use crate::frames::Frame;
use crate::jetstream::api::Api;
use crate::poll::{Interest, Poll};
use crate::progress::Progress;

/// Messages per pull request.
const PULL_BATCH_SIZE: usize = 100;

/// Creates the consumer.
pub fn create_consumer(api: &mut Api) -> Result<()> {
    let request = json!({
        "stream_name": STREAM_NAME,
        "config": {
            "durable_name": CONSUMER, "name": CONSUMER, "deliver_policy": "all", "ack_policy": "explicit",
            "ack_wait": 30_000_000_000_u64, "max_ack_pending": 10_000, "replay_policy": "instant",
        },
    });
    api.request(
        &format!("$JS.API.CONSUMER.CREATE.{STREAM_NAME}.{CONSUMER}"),
        &request,
    )?;
    Ok(())
}

/// Receives `messages` messages, and returns the time when the server had received all acknowledgements.
pub fn run(target: &Target, clients: usize, messages: u64, progress: &Progress) -> Result<Instant> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    ensure!(clients > 0, "at least one pull client is required");
    let mut poll = Poll::new()?;
    let mut pullers = Vec::with_capacity(clients);
    for index in 0..clients {
        let inbox = format!("_INBOX.pull.{}.{index}", std::process::id());
        let connection = connect_with_inbox(target, index, &inbox)?;
        connection.stream.set_nonblocking(true)?;
        poll.add(&connection.stream, index, Interest::Read)?;
        let mut puller = Puller::new(connection, &inbox);
        puller.pull()?;
        pullers.push(puller);
    }
    let mut seen = 0;
    let mut last = Instant::now();
    while seen < messages {
        let before = seen;
        for ready in poll.wait(POLL_INTERVAL)? {
            seen += pullers[ready.index].read()?;
        }
        if seen > before {
            last = Instant::now();
            progress.set_position(seen);
        } else if last.elapsed() > STALL_TIMEOUT {
            let statuses: Vec<_> = pullers.iter().map(|puller| &*puller.last_status).collect();
            bail!(
                "{} messages are missing and none arrived for {STALL_TIMEOUT:?}; server status: {statuses:?}",
                messages - seen
            );
        }
    }
    for puller in &mut pullers {
        puller.connection.stream.set_nonblocking(false)?;
        // The PONG shows that the server has read all earlier acknowledgements.
        puller.connection.round_trip()?;
    }
    Ok(Instant::now())
}

struct Puller {
    connection: Connection,
    request: Vec<u8>,
    /// Messages remaining in the current batch.
    remaining_in_batch: usize,
    out: Vec<u8>,
    /// The last status line received instead of a message.
    last_status: String,
}

impl Puller {
    fn new(connection: Connection, inbox: &str) -> Self {
        let body = json!({"batch": PULL_BATCH_SIZE, "expires": 30_000_000_000_u64}).to_string();
        let size = body.len();
        let request =
            format!("PUB $JS.API.CONSUMER.MSG.NEXT.{STREAM_NAME}.{CONSUMER} {inbox} {size}\r\n{body}\r\n");
        Self {
            connection,
            request: request.into_bytes(),
            remaining_in_batch: 0,
            out: Vec::new(),
            last_status: String::new(),
        }
    }

    fn pull(&mut self) -> Result<()> {
        self.remaining_in_batch = PULL_BATCH_SIZE;
        self.out.extend_from_slice(&self.request);
        self.write()
    }

    fn read(&mut self) -> Result<u64> {
        let Connection { stream, input } = &mut self.connection;
        match input.fill(&*stream) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(0);
            }
            Err(error) => return Err(anyhow!(error)).context("connection lost"),
        }
        let mut seen = 0;
        let mut is_over = false;
        let out = &mut self.out;
        let last_status = &mut self.last_status;
        input.drain(|frame| {
            match frame {
                Frame::Message(message) if message.header.starts_with(b"NATS/1.0 ") => {
                    is_over = true;
                    let line = message
                        .header
                        .split(|&byte| byte == b'\r')
                        .next()
                        .unwrap_or_default();
                    *last_status = String::from_utf8_lossy(line).into_owned();
                }
                Frame::Message(message) => {
                    seen += 1;
                    out.extend_from_slice(b"PUB ");
                    out.extend_from_slice(message.reply);
                    out.extend_from_slice(b" 4\r\n+ACK\r\n");
                }
                Frame::Ping => out.extend_from_slice(b"PONG\r\n"),
                _ => {}
            }
            Ok(())
        })?;
        self.remaining_in_batch = self.remaining_in_batch.saturating_sub(seen);
        if is_over || self.remaining_in_batch == 0 {
            self.pull()?;
        } else {
            self.write()?;
        }
        Ok(seen as u64)
    }

    /// Writes in blocking mode. This is brief: a batch of acknowledgements fits the socket buffer once the server has read the
    /// previous one.
    fn write(&mut self) -> Result<()> {
        let stream = &self.connection.stream;
        if self.out.is_empty() {
            return Ok(());
        }
        stream.set_nonblocking(false)?;
        (&*stream).write_all(&self.out).context("connection lost")?;
        stream.set_nonblocking(true)?;
        self.out.clear();
        Ok(())
    }
}
