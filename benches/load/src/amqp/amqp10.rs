//! Publishers and consumers for AMQP 1.0. Each has a connection with one session and one link, and a message is one frame.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use wire_amqp10::{
    AMQP_HEADER, Accepted, Attach, Begin, Body, Close, DeliveryState, Detach, Disposition, End, Field, Frame,
    FrameKind, Header, Open, Parsed, Performative, Role, SASL_HEADER, SaslInit, SaslOutcome,
    SenderSettleMode, Source, Symbol, Target, TargetKind, Transfer, write_frame, write_transfer,
};

use super::Flow;
use super::client::{MAX_FRAME_BYTES, credentials};
use super::consume::PREFETCH;
use super::send::BATCHES_PER_WINDOW;
use crate::address::Address;
use crate::batch::MAX_BATCH_BYTES;
use crate::connection::dial;
use crate::counters::RunCounters;
use crate::flow_runner::receive_all;
use crate::input::{Input, LARGE_INPUT_BYTES};
use crate::publish::Stop;
use crate::receive::ReceiverCounts;

/// Leaves room in a frame for the annotations that a broker adds.
const MAX_PAYLOAD_BYTES: usize = MAX_FRAME_BYTES - 4096;
const SESSION_WINDOW: u32 = 1 << 30;

struct Link {
    stream: TcpStream,
    input: Input,
    out: Vec<u8>,
}

impl Link {
    /// Logs in, and requests a session and the link without waiting for the answers.
    fn open(address: &Address, attach: &Attach<'_>) -> Result<Self> {
        let mut link = Self {
            stream: dial(address)?,
            input: Input::with_capacity(LARGE_INPUT_BYTES),
            out: SASL_HEADER.to_vec(),
        };
        let response = credentials(address);
        let init = SaslInit {
            mechanism: Symbol("PLAIN"),
            initial_response: Some(response.as_bytes()),
        };
        write_frame(&mut link.out, FrameKind::Sasl, 0, &init);
        link.flush()?;
        let mut outcome = None;
        while outcome.is_none() {
            link.read(|performative| {
                if let Performative::SaslOutcome(own) = performative {
                    outcome = Some(*own);
                }
                Ok(())
            })?;
        }
        ensure!(outcome == Some(SaslOutcome::OK), "authentication failed");
        link.out.extend_from_slice(AMQP_HEADER);
        link.push(&Open {
            container_id: "mainstem bench",
            max_frame_size: Some(MAX_FRAME_BYTES as u32),
            ..Open::default()
        });
        link.push(&Begin {
            incoming_window: SESSION_WINDOW,
            outgoing_window: SESSION_WINDOW,
            ..Begin::default()
        });
        link.push(attach);
        link.flush()?;
        Ok(link)
    }

    fn push<'a>(&mut self, performative: &impl Field<'a>) {
        write_frame(&mut self.out, FrameKind::Amqp, 0, performative);
    }

    fn flush(&mut self) -> Result<()> {
        self.stream.write_all(&self.out).context("connection lost")?;
        self.out.clear();
        Ok(())
    }

    /// Reads once, and calls `each` for every frame.
    fn read(&mut self, mut each: impl FnMut(&Performative<'_>) -> Result<()>) -> Result<()> {
        self.input.fill(&self.stream).context("waiting for the broker")?;
        let mut rest = self.input.buffered();
        while rest.len() >= AMQP_HEADER.len() {
            if rest.starts_with(b"AMQP") {
                rest = &rest[AMQP_HEADER.len()..];
                continue;
            }
            let Parsed::Frame(mut frame, len) = Frame::parse(rest, MAX_FRAME_BYTES)? else {
                break;
            };
            rest = &rest[len..];
            if frame.body.is_empty() {
                continue;
            }
            match Performative::parse(&mut frame.body)? {
                Performative::Detach(Detach { error, .. })
                | Performative::End(End { error })
                | Performative::Close(Close { error }) => {
                    bail!(
                        "the broker refused: {}",
                        error.and_then(|error| error.description).unwrap_or_default()
                    )
                }
                performative => each(&performative)?,
            }
        }
        let used = self.input.buffered().len() - rest.len();
        self.input.consume(used);
        Ok(())
    }
}

fn settle_mode(is_presettled: bool) -> SenderSettleMode {
    if is_presettled {
        SenderSettleMode::Settled
    } else {
        SenderSettleMode::Unsettled
    }
}

pub(super) struct Sender {
    link: Link,
    message: Vec<u8>,
    /// Maximum unsettled messages; 0 if they are presettled.
    window: u64,
    sent: u64,
    unsettled: u64,
    /// The serial numbers at which the session's window and the link's credit end.
    window_end: u32,
    credit_end: u32,
}

impl Sender {
    pub(super) fn connect(address: &Address, flow: &Flow, index: usize) -> Result<Self> {
        ensure!(
            flow.payload_bytes <= MAX_PAYLOAD_BYTES,
            "AMQP 1.0 is measured with up to {MAX_PAYLOAD_BYTES} bytes"
        );
        let node = if flow.is_fanout {
            format!("/exchanges/{}", flow.spec.exchange_name())
        } else {
            format!("/queues/{}", flow.spec.queue_name(index))
        };
        let target = Target {
            address: Some(&node),
            ..Target::default()
        };
        let attach = Attach {
            snd_settle_mode: settle_mode(flow.window == 0),
            source: Some(Source::default()),
            target: Some(TargetKind::Node(target)),
            initial_delivery_count: Some(0),
            ..Attach::default()
        };
        let header = Header {
            durable: !flow.spec.is_transient,
            ..Header::default()
        };
        let mut message = Vec::new();
        header.encode(&mut message);
        Body::data(&vec![b'x'; flow.payload_bytes]).write(&mut message);
        Ok(Self {
            link: Link::open(address, &attach)?,
            message,
            window: flow.window.into(),
            sent: 0,
            unsettled: 0,
            window_end: 0,
            credit_end: 0,
        })
    }

    /// Publishes until `stop`, waits for the outcomes, and returns the number of messages sent.
    pub(super) fn run(&mut self, stop: Stop, counters: &RunCounters) -> Result<u64> {
        let (total, time) = match stop {
            Stop::AfterMessages(total) => (total, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let mut max_batch = (MAX_BATCH_BYTES / self.message.len()).max(1) as u64;
        if self.window > 0 {
            max_batch = max_batch.min(self.window.div_ceil(BATCHES_PER_WINDOW));
        }
        let started = Instant::now();
        while !counters.is_aborted() {
            let is_over = self.sent >= total || started.elapsed() >= time;
            let room = |end: u32| u64::from(end.wrapping_sub(self.sent as u32));
            let mut count = max_batch.min(room(self.window_end)).min(room(self.credit_end));
            if self.window > 0 {
                count = count.min(self.window - self.unsettled);
            }
            if is_over && self.unsettled == 0 {
                break;
            } else if is_over || count == 0 {
                self.read_outcomes().context("publishing")?;
            } else if counters.is_window_full() {
                counters.await_capacity()?;
            } else {
                count = count.min(total - self.sent);
                self.publish(count)?;
                counters.add_published(count);
            }
        }
        Ok(self.sent)
    }

    fn publish(&mut self, count: u64) -> Result<()> {
        for number in self.sent..self.sent + count {
            let transfer = Transfer {
                delivery_id: Some(number as u32),
                delivery_tag: Some(&number.to_be_bytes()),
                message_format: Some(0),
                settled: Some(self.window == 0),
                ..Transfer::default()
            };
            write_transfer(&mut self.link.out, 0, transfer, &self.message, MAX_FRAME_BYTES);
        }
        self.sent += count;
        if self.window > 0 {
            self.unsettled += count;
        }
        self.link.flush()
    }

    fn read_outcomes(&mut self) -> Result<()> {
        self.link.read(|performative| {
            match performative {
                Performative::Disposition(disposition) => {
                    let state = disposition.state;
                    ensure!(
                        matches!(state, Some(DeliveryState::Accepted(_))),
                        "a message's outcome is {state:?}"
                    );
                    let count = disposition
                        .last
                        .unwrap_or(disposition.first)
                        .wrapping_sub(disposition.first);
                    let left = self.unsettled.checked_sub(u64::from(count) + 1);
                    self.unsettled = left.context("the broker settled an unknown delivery")?;
                }
                Performative::Flow(flow) => {
                    self.window_end = flow
                        .next_incoming_id
                        .unwrap_or(0)
                        .wrapping_add(flow.incoming_window);
                    if let Some(credit) = flow.link_credit {
                        self.credit_end = flow.delivery_count.unwrap_or(0).wrapping_add(credit);
                    }
                }
                _ => {}
            }
            Ok(())
        })
    }
}

pub(super) struct Consumer {
    link: Link,
    is_presettled: bool,
    next_transfer_id: u32,
    delivery_count: u32,
}

impl Consumer {
    pub(super) fn connect(address: &Address, queue: &str, is_presettled: bool) -> Result<Self> {
        let node = format!("/queues/{queue}");
        let source = Source {
            address: Some(&node),
            ..Source::default()
        };
        let attach = Attach {
            role: Role::Receiver,
            snd_settle_mode: settle_mode(is_presettled),
            source: Some(source),
            ..Attach::default()
        };
        let mut link = Link::open(address, &attach)?;
        let mut first_transfer_id = 0;
        let mut delivery_count = None;
        while delivery_count.is_none() {
            link.read(|performative| {
                match performative {
                    Performative::Begin(begin) => first_transfer_id = begin.next_outgoing_id,
                    Performative::Attach(attach) => {
                        delivery_count = Some(attach.initial_delivery_count.unwrap_or(0))
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        let mut consumer = Self {
            link,
            is_presettled,
            next_transfer_id: first_transfer_id,
            delivery_count: delivery_count.unwrap_or(0),
        };
        consumer.grant_credit()?;
        Ok(consumer)
    }

    fn grant_credit(&mut self) -> Result<()> {
        self.link.push(&wire_amqp10::Flow {
            next_incoming_id: Some(self.next_transfer_id),
            incoming_window: SESSION_WINDOW,
            outgoing_window: SESSION_WINDOW,
            handle: Some(0),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(PREFETCH.into()),
            ..Default::default()
        });
        self.link.flush()
    }

    /// Reads once, accepts all deliveries with one frame, renews their credit, and returns their number.
    fn read_and_accept(&mut self) -> Result<u64> {
        let mut count = 0;
        let mut last = None;
        self.link.read(|performative| {
            if let Performative::Transfer(transfer) = performative {
                count += 1;
                last = transfer.delivery_id;
            }
            Ok(())
        })?;
        let Some(last) = last else { return Ok(0) };
        if !self.is_presettled {
            self.link.push(&Disposition {
                role: Role::Receiver,
                first: last.wrapping_sub(count - 1),
                last: Some(last),
                settled: true,
                state: Some(DeliveryState::Accepted(Accepted {})),
            });
        }
        self.next_transfer_id = self.next_transfer_id.wrapping_add(count);
        self.delivery_count = self.delivery_count.wrapping_add(count);
        self.grant_credit()?;
        Ok(count.into())
    }
}

pub(super) fn receive(consumers: &mut [Consumer], counters: &RunCounters) -> Result<ReceiverCounts> {
    receive_all(
        consumers,
        ("consumer", PREFETCH.into()),
        counters,
        |consumer| &consumer.link.stream,
        Consumer::read_and_accept,
    )
}
