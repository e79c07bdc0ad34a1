//! A blocking AMQP 1.0 client with one session, which exposes every frame.
#![expect(
    clippy::missing_errors_doc,
    reason = "every method fails if the broker refuses, disconnects or times out"
)]

use std::collections::{HashMap, VecDeque};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use wire_amqp10::{
    AMQP_HEADER, Attach, Begin, Close, DeliveryState, Detach, Disposition, Encoded, End, Field, Flow, Frame,
    FrameKind, MIN_MAX_FRAME_BYTES, Map, Message, Open, Parsed, Performative, Properties, Role, SASL_HEADER,
    SaslInit, SaslOutcome, Section, Source, Symbol, Target, TargetKind, Transfer, Value, write_frame,
    write_transfer,
};

use crate::server::WAIT_TIMEOUT;

/// The body of a frame from the broker.
#[derive(Clone)]
pub struct Received(Vec<u8>);

impl Received {
    pub fn performative(&self) -> Result<Performative<'_>> {
        Ok(Performative::parse(&mut &self.0[..])?)
    }
}

/// A whole message from the broker.
#[derive(Debug)]
pub struct Delivery {
    pub id: u32,
    pub encoded: Vec<u8>,
}

impl Delivery {
    pub fn message(&self) -> Result<Message<'_>> {
        Ok(Message::parse(&self.encoded)?)
    }

    /// The body of a message with one data section, or with a string or binary value.
    pub fn text(&self) -> Result<String> {
        match self.message()?.body {
            wire_amqp10::Body::Plain { bytes, .. } => Ok(String::from_utf8_lossy(bytes).into_owned()),
            body => bail!("the body is {body:?}"),
        }
    }
}

pub struct Client {
    stream: TcpStream,
    input: Vec<u8>,
    /// The frames that have arrived while another one was awaited.
    skipped: VecDeque<Received>,
    /// The largest frame that the broker may send.
    max_frame_bytes: usize,
    /// The window that the next flow frame announces.
    pub window: u32,
    next_handle: u32,
    next_delivery_id: u32,
    sent_frames: u32,
    received_frames: u32,
    /// The delivery count of each receiving link.
    delivery_counts: HashMap<u32, u32>,
    /// The deliveries whose last frame has yet to arrive, by link.
    partial: HashMap<u32, Delivery>,
}

/// Encodes a message whose body is the string `text`.
#[must_use]
pub fn text_message(text: &str) -> Vec<u8> {
    let mut encoded = Vec::new();
    Section::Value.write(&mut encoded, Value::String(text));
    encoded
}

fn describe(error: Option<wire_amqp10::Error<'_>>) -> String {
    error.map_or_else(
        || "no error".to_owned(),
        |error| format!("{}: {}", error.condition.0, error.description.unwrap_or_default()),
    )
}

impl Client {
    /// Opens a socket, and sends nothing.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Self {
            stream,
            input: Vec::new(),
            skipped: VecDeque::new(),
            max_frame_bytes: usize::MAX,
            window: 1 << 30,
            next_handle: 0,
            next_delivery_id: 0,
            sent_frames: 0,
            received_frames: 0,
            delivery_counts: HashMap::new(),
            partial: HashMap::new(),
        })
    }

    /// Connects without SASL, and begins the session.
    pub fn connect(address: SocketAddr) -> Result<Self> {
        let mut client = Self::open(address)?;
        client.begin(&Open::default())?;
        Ok(client)
    }

    #[must_use]
    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    pub fn set_timeout(&self, timeout: Duration) -> Result<()> {
        Ok(self
            .stream
            .set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?)
    }

    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(bytes)?)
    }

    pub fn send<'a>(&mut self, performative: &impl Field<'a>) -> Result<()> {
        let mut frame = Vec::new();
        write_frame(&mut frame, FrameKind::Amqp, 0, performative);
        self.send_raw(&frame)
    }

    fn read_more(&mut self) -> Result<()> {
        let mut buffer = [0; 16 << 10];
        let count = self.stream.read(&mut buffer)?;
        ensure!(count > 0, "the broker has closed the socket");
        self.input.extend_from_slice(&buffer[..count]);
        Ok(())
    }

    /// Sends a protocol header, and returns the broker's.
    pub fn exchange_headers(&mut self, header: &[u8]) -> Result<Vec<u8>> {
        self.send_raw(header)?;
        while self.input.len() < AMQP_HEADER.len() {
            self.read_more()?;
        }
        Ok(self.input.drain(..AMQP_HEADER.len()).collect())
    }

    /// Reads the next frame from the socket. An empty one is a heartbeat.
    pub fn read_frame(&mut self) -> Result<Received> {
        loop {
            if let Parsed::Frame(frame, len) = Frame::parse(&self.input, self.max_frame_bytes)? {
                let received = Received(frame.body.to_vec());
                self.input.drain(..len);
                self.received_frames +=
                    u32::from(matches!(received.performative(), Ok(Performative::Transfer(_))));
                return Ok(received);
            }
            self.read_more()?;
        }
    }

    /// Returns the first frame that `is_wanted`. Fails if the link `handle`, its session or the connection ends before it.
    pub fn wait(
        &mut self,
        handle: Option<u32>,
        is_wanted: impl Fn(&Performative<'_>) -> bool,
    ) -> Result<Received> {
        let mut index = 0;
        loop {
            while index == self.skipped.len() {
                let frame = self.read_frame()?;
                self.skipped.extend((!frame.0.is_empty()).then_some(frame));
            }
            match self.skipped[index].performative()? {
                performative if is_wanted(&performative) => {
                    return self.skipped.remove(index).context("no frame");
                }
                Performative::Detach(detach) if Some(detach.handle) == handle => {
                    bail!("detach: {}", describe(detach.error))
                }
                Performative::End(End { error }) => bail!("end: {}", describe(error)),
                Performative::Close(Close { error }) => bail!("close: {}", describe(error)),
                _ => index += 1,
            }
        }
    }

    /// Waits until the link, its session or the connection ends, and describes how.
    pub fn ending(&mut self, handle: Option<u32>) -> String {
        let ended = self.wait(handle, |_| false);
        ended.err().map(|error| format!("{error:#}")).unwrap_or_default()
    }

    /// Authenticates with SASL PLAIN.
    pub fn log_in(&mut self, user: &str, password: &str) -> Result<()> {
        ensure!(self.exchange_headers(SASL_HEADER)? == SASL_HEADER);
        let response = format!("\0{user}\0{password}");
        let init = SaslInit {
            mechanism: Symbol("PLAIN"),
            initial_response: Some(response.as_bytes()),
        };
        let mut frame = Vec::new();
        write_frame(&mut frame, FrameKind::Sasl, 0, &init);
        self.send_raw(&frame)?;
        self.wait(None, |frame| matches!(frame, Performative::SaslMechanisms(_)))?;
        match self.read_frame()?.performative()? {
            Performative::SaslOutcome(SaslOutcome::OK) => Ok(()),
            other => bail!("login refused: {other:?}"),
        }
    }

    /// Opens the connection and begins the session. Returns the broker's `open`.
    pub fn begin(&mut self, open: &Open<'_>) -> Result<Received> {
        let header = self.exchange_headers(AMQP_HEADER)?;
        ensure!(header == AMQP_HEADER, "the broker's header is {header:?}");
        self.max_frame_bytes = open.max_frame_size.unwrap_or(u32::MAX) as usize;
        self.send(open)?;
        self.send(&Begin {
            incoming_window: self.window,
            outgoing_window: u32::MAX,
            ..Begin::default()
        })?;
        let answer = self.wait(None, |frame| matches!(frame, Performative::Open(_)))?;
        self.wait(None, |frame| matches!(frame, Performative::Begin(_)))?;
        Ok(answer)
    }

    /// Attaches a link with the next handle. Returns the handle, and the address that the broker has answered with.
    pub fn attach(&mut self, attach: Attach<'_>) -> Result<(u32, String)> {
        let handle = self.next_handle;
        self.next_handle += 1;
        self.send(&Attach { handle, ..attach })?;
        let answer = self.wait(
            None,
            |frame| matches!(frame, Performative::Attach(own) if own.handle == handle),
        )?;
        let Performative::Attach(answer) = answer.performative()? else {
            bail!("not an attach");
        };
        let address = match (attach.role, answer.source, answer.target) {
            (Role::Receiver, Some(source), _) => source.address,
            (Role::Sender, _, Some(TargetKind::Node(target))) => target.address,
            (Role::Sender, _, Some(TargetKind::Coordinator(_))) => None,
            _ => {
                return self
                    .wait(Some(handle), |_| false)
                    .map(|_| (handle, String::new()));
            }
        };
        Ok((handle, address.unwrap_or_default().to_owned()))
    }

    /// Attaches a sending link; without an address, to the anonymous terminus.
    pub fn sender(&mut self, address: Option<&str>) -> Result<u32> {
        let target = Target {
            address,
            ..Target::default()
        };
        self.attach_sender(TargetKind::Node(target))
    }

    pub fn attach_sender(&mut self, target: TargetKind<'_>) -> Result<u32> {
        let attach = Attach {
            target: Some(target),
            initial_delivery_count: Some(0),
            ..Attach::default()
        };
        Ok(self.attach(attach)?.0)
    }

    /// Attaches a receiving link, and grants no credit.
    pub fn receiver(&mut self, address: &str) -> Result<u32> {
        let source = Source {
            address: Some(address),
            ..Source::default()
        };
        Ok(self.attach_receiver(source)?.0)
    }

    pub fn attach_receiver(&mut self, source: Source<'_>) -> Result<(u32, String)> {
        self.attach(Attach {
            role: Role::Receiver,
            source: Some(source),
            ..Attach::default()
        })
    }

    /// Closes a link, and waits for the answer.
    pub fn detach(&mut self, handle: u32) -> Result<()> {
        self.send(&Detach {
            handle,
            closed: true,
            error: None,
        })?;
        let is_answer = |frame: &Performative<'_>| matches!(frame, Performative::Detach(own) if own.handle == handle && own.error.is_none());
        self.wait(Some(handle), is_answer).map(drop)
    }

    /// Sends a flow frame with the session's state, and with the link's state in `link`.
    pub fn flow(&mut self, link: Flow<'_>) -> Result<()> {
        self.send(&Flow {
            next_incoming_id: Some(self.received_frames),
            incoming_window: self.window,
            next_outgoing_id: self.sent_frames,
            outgoing_window: u32::MAX,
            delivery_count: link
                .handle
                .map(|handle| self.delivery_counts.get(&handle).copied().unwrap_or(0)),
            ..link
        })
    }

    /// Sets a link's credit, counted from the deliveries that [`receive`](Self::receive) has returned.
    pub fn grant(&mut self, handle: u32, credit: u32) -> Result<()> {
        self.flow(Flow {
            handle: Some(handle),
            link_credit: Some(credit),
            ..Flow::default()
        })
    }

    /// Waits until the broker has handled all earlier frames, and returns the number of transfers that have yet to be received.
    pub fn synchronize(&mut self) -> Result<usize> {
        self.flow(Flow {
            echo: true,
            ..Flow::default()
        })?;
        self.wait(
            None,
            |frame| matches!(frame, Performative::Flow(flow) if flow.handle.is_none()),
        )?;
        let is_transfer = |frame: &&Received| matches!(frame.performative(), Ok(Performative::Transfer(_)));
        Ok(self.skipped.iter().filter(is_transfer).count())
    }

    /// Waits until the session has had this many transfer frames, and keeps them for [`receive`](Self::receive).
    pub fn wait_for_transfers(&mut self, count: u32) -> Result<()> {
        while self.received_frames < count {
            let frame = self.read_frame()?;
            self.skipped.push_back(frame);
        }
        Ok(())
    }

    /// Returns the messages that the link's source has ready, up to `credit`.
    pub fn drain(&mut self, handle: u32, credit: u32) -> Result<Vec<Delivery>> {
        let end = self.delivery_counts.get(&handle).unwrap_or(&0) + credit;
        self.flow(Flow {
            handle: Some(handle),
            link_credit: Some(credit),
            drain: true,
            ..Flow::default()
        })?;
        let is_end = |flow: &Flow<'_>| {
            (flow.handle, flow.delivery_count, flow.link_credit) == (Some(handle), Some(end), Some(0))
        };
        self.wait(
            Some(handle),
            |frame| matches!(frame, Performative::Flow(flow) if is_end(flow)),
        )?;
        let mut deliveries = Vec::new();
        let is_own = |frame: &Received| matches!(frame.performative(), Ok(Performative::Transfer(own)) if own.handle == handle);
        while self.skipped.iter().any(is_own) {
            deliveries.push(self.receive(Some(handle))?);
        }
        self.delivery_counts.insert(handle, end);
        Ok(deliveries)
    }

    /// Returns the next message of a link, or else of any link. Without a link, it fails once any link has ended with an error.
    pub fn receive(&mut self, handle: Option<u32>) -> Result<Delivery> {
        loop {
            let frame = self.wait(handle, |frame| match frame {
                Performative::Transfer(transfer) => handle.is_none_or(|handle| handle == transfer.handle),
                Performative::Detach(detach) => handle.is_none() && detach.error.is_some(),
                _ => false,
            })?;
            let mut payload = &frame.0[..];
            let transfer = match Performative::parse(&mut payload)? {
                Performative::Transfer(transfer) => transfer,
                other => bail!("{other:?}"),
            };
            let mut delivery = match self.partial.remove(&transfer.handle) {
                Some(delivery) => delivery,
                None => Delivery {
                    id: transfer.delivery_id.context("no delivery ID")?,
                    encoded: Vec::new(),
                },
            };
            delivery.encoded.extend_from_slice(payload);
            if !transfer.more {
                *self.delivery_counts.entry(transfer.handle).or_default() += 1;
                return Ok(delivery);
            }
            self.partial.insert(transfer.handle, delivery);
        }
    }

    pub fn settle(&mut self, id: u32, state: DeliveryState<'_>) -> Result<()> {
        self.send(&Disposition {
            role: Role::Receiver,
            first: id,
            last: None,
            settled: true,
            state: Some(state),
        })
    }

    /// The first frame of the next delivery on a link.
    pub fn next_transfer(&mut self, handle: u32) -> Transfer<'static> {
        self.next_delivery_id += 1;
        Transfer {
            handle,
            delivery_id: Some(self.next_delivery_id - 1),
            delivery_tag: Some(b"tag"),
            message_format: Some(0),
            ..Transfer::default()
        }
    }

    /// Sends a message in small frames, and returns its delivery ID.
    pub fn transfer(&mut self, transfer: Transfer<'_>, mut encoded: &[u8]) -> Result<u32> {
        let mut frames = Vec::new();
        while frames.is_empty() || !encoded.is_empty() {
            encoded = &encoded[write_transfer(&mut frames, 0, transfer, encoded, 8 * MIN_MAX_FRAME_BYTES)..];
            self.sent_frames += 1;
        }
        self.send_raw(&frames)?;
        Ok(transfer.delivery_id.unwrap_or_default())
    }

    /// Waits for the state of a delivery, and fails if that is `rejected` or `released`. Returns the ID of a declared
    /// transaction, and otherwise nothing.
    pub fn outcome(&mut self, handle: u32, id: u32) -> Result<Vec<u8>> {
        let covers = |own: &Disposition<'_>| {
            own.role == Role::Receiver && (own.first..=own.last.unwrap_or(own.first)).contains(&id)
        };
        let frame = self.wait(
            Some(handle),
            |frame| matches!(frame, Performative::Disposition(own) if covers(own)),
        )?;
        let Performative::Disposition(disposition) = frame.performative()? else {
            bail!("not a disposition");
        };
        if disposition.last > Some(id) {
            self.skipped.push_front(frame.clone());
        }
        let outcome = match disposition.state {
            Some(DeliveryState::Transactional(state)) => Option::decode(state.outcome)?,
            state => state,
        };
        match outcome {
            Some(DeliveryState::Accepted(_)) => Ok(Vec::new()),
            Some(DeliveryState::Declared(declared)) => Ok(declared.txn_id.to_vec()),
            Some(DeliveryState::Rejected(rejected)) => bail!("rejected: {}", describe(rejected.error)),
            Some(DeliveryState::Released(_)) => bail!("released"),
            other => bail!("the outcome is {other:?}"),
        }
    }

    /// Sends a message, and waits for its [outcome](Self::outcome).
    pub fn publish(&mut self, handle: u32, encoded: &[u8]) -> Result<Vec<u8>> {
        let transfer = self.next_transfer(handle);
        let id = self.transfer(transfer, encoded)?;
        self.outcome(handle, id)
    }

    /// Makes a request on a new management link. Returns the response, whose status must be a success.
    pub fn manage(&mut self, method: &str, path: &str, body: Value<'_>) -> Result<Delivery> {
        let sender = self.sender(Some("/management"))?;
        let receiver = self.receiver("/management")?;
        self.grant(receiver, 1)?;
        let properties = Properties {
            message_id: Value::ULong(1),
            to: Some(path),
            subject: Some(method),
            reply_to: Some("$me"),
            ..Properties::default()
        };
        let mut request = Vec::new();
        properties.encode(&mut request);
        Section::Value.write(&mut request, body);
        self.publish(sender, &request)?;
        let response = self.receive(Some(receiver))?;
        self.detach(sender)?;
        self.detach(receiver)?;
        let message = response.message()?;
        let status = message.properties.subject.unwrap_or_default();
        ensure!(status.starts_with('2'), "{status}: {}", response.text()?);
        Ok(response)
    }

    /// Declares a durable queue, and returns its number of ready messages.
    pub fn declare_queue(&mut self, name: &str, arguments: &[(&str, Value<'_>)]) -> Result<u64> {
        let arguments = Encoded::fields(arguments.iter().copied());
        let body = Encoded::fields([("arguments", arguments.value())]);
        let response = self.manage("PUT", &format!("/queues/{name}"), body.value())?;
        let queue = Map::decode(response.message()?.body.value()?)?;
        Ok(u64::decode(queue.get("message_count"))?)
    }

    pub fn bind_queue(&mut self, queue: &str, exchange: &str, key: &str) -> Result<()> {
        let fields = [
            ("source", exchange),
            ("destination_queue", queue),
            ("binding_key", key),
        ];
        let body = Encoded::fields(fields.map(|(name, text)| (name, Value::String(text))));
        self.manage("POST", "/bindings", body.value()).map(drop)
    }
}
