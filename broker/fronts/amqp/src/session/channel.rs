//! Channels: independent sessions multiplexed on one connection.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::Instant;

use front_queues::count;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use wire_amqp::{
    ChannelClose, ChannelCloseOk, ChannelFlowOk, ChannelOpenOk, Expected, Frame, Method, MethodId, Part,
    ReplyCode,
};

use crate::connection::methods;
use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver;
use crate::error::{CloseReason, Refusal};
use crate::publish::confirms::Confirms;
use crate::publish::replies;
use crate::publish::{self, Incoming};
use crate::session::transactions::Transaction;

#[derive(Default)]
pub(crate) struct Channel {
    expected: Expected,
    /// The message whose frames are being received.
    pub(crate) incoming: Option<Incoming>,
    /// Whether the broker has sent `channel.close`. Frames are ignored until the client confirms it.
    pub(crate) is_closing: bool,
    pub(crate) mode: Mode,
    /// The operation ID of the publishes without confirms, from the first one on.
    pub(crate) unconfirmed_id: Option<u64>,
    /// The prefetch count for new consumers. 0 means unlimited.
    pub(crate) prefetch: u32,
    /// The time from which `prefetch` also applies to running consumers.
    pub(crate) resize_at: Option<Instant>,
    /// The prefetch count shared by all of the channel's consumers. 0 means unlimited.
    pub(crate) global_prefetch: u32,
    pub(crate) last_tag: u64,
    /// Unacknowledged deliveries by tag: the reader, and the delivery's number in that reader.
    pub(crate) unacked: BTreeMap<u64, (u32, u64)>,
    /// Readers by consumer tag.
    pub(crate) consumers: HashMap<Box<str>, u32>,
    /// Readers for `basic.get`, by queue and `no_ack`.
    pub(crate) getters: HashMap<(Box<str>, bool), u32>,
    /// The tag of the direct reply-to consumer.
    pub(crate) replies: Option<Box<str>>,
    /// The last declared queue, which an empty queue name refers to.
    pub(crate) last_queue: Box<str>,
}

/// Whether the channel uses publisher confirms, transactions, or neither.
#[derive(Default)]
pub(crate) enum Mode {
    #[default]
    Plain,
    Confirm(Confirms),
    Transaction(Transaction),
}

impl Channel {
    /// Whether the shared prefetch allows another unacknowledged delivery.
    pub(crate) fn has_capacity(&self) -> bool {
        self.free_capacity() > 0
    }

    /// Number of further deliveries that the shared prefetch allows.
    pub(crate) fn free_capacity(&self) -> usize {
        match self.global_prefetch {
            0 => usize::MAX,
            max => (max as usize).saturating_sub(self.unacked.len()),
        }
    }

    /// Returns the part of [`held_bytes`](Self::held_bytes) that was actually received, excluding the announced rest of a
    /// message's body.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.held_bytes() - self.incoming.as_ref().map_or(0, Incoming::missing_bytes)
    }

    /// Size of the partly received message and the open transaction.
    pub(crate) fn held_bytes(&self) -> usize {
        let incoming = self.incoming.as_ref().map_or(0, Incoming::total_bytes);
        match &self.mode {
            Mode::Transaction(transaction) => incoming + transaction.bytes(),
            _ => incoming,
        }
    }
}

/// The action that a frame requires, given its channel's state.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one at a time, and not for long"
)]
enum FrameAction<'a> {
    Part(Part<'a>),
    Open,
    /// The client confirmed the broker's `channel.close`.
    CloseConfirmed,
    /// The client's `channel.close` crossed the broker's.
    SimultaneousClose,
    Ignore,
}

/// Handles a frame of a channel other than 0.
pub(crate) fn handle_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<(), CloseReason> {
    let number = frame.channel;
    let action = connection.with_client(|client| classify(client.channels.get_mut(&number), frame));
    match action.unwrap_or(Ok(FrameAction::Ignore))? {
        FrameAction::Ignore => Ok(()),
        FrameAction::Open => open(connection, conn, number),
        FrameAction::CloseConfirmed => {
            connection.with_client(|client| client.channels.remove(&number));
            Ok(())
        }
        FrameAction::SimultaneousClose => {
            send_method(connection, conn, number, ChannelCloseOk {});
            Ok(())
        }
        FrameAction::Part(part) => {
            let method = match &part {
                Part::Method(method) => method.id(),
                _ => publish::BASIC_PUBLISH,
            };
            let result = match part {
                Part::Method(method) => methods::handle_method(connection, conn, number, &method),
                Part::Header(header) => publish::on_content_header(connection, conn, number, &header),
                Part::Body(chunk) => publish::on_content_body(connection, conn, number, chunk),
            };
            result.or_else(|refusal| refuse(connection, conn, number, refusal, method))
        }
    }
}

fn classify<'a>(channel: Option<&mut Channel>, frame: &Frame<'a>) -> Result<FrameAction<'a>, CloseReason> {
    let Some(channel) = channel else {
        return match Expected::Method.read(frame)? {
            Part::Method(Method::ChannelOpen(_)) => Ok(FrameAction::Open),
            // A late confirmation after both sides closed the channel at once.
            Part::Method(Method::ChannelCloseOk(_)) => Ok(FrameAction::Ignore),
            Part::Method(method) => {
                let refusal = Refusal::new(ReplyCode::CHANNEL_ERROR, "expected 'channel.open'");
                Err(refusal.close_connection(method.id()))
            }
            _ => Ok(FrameAction::Ignore),
        };
    };
    if !channel.is_closing {
        return Ok(FrameAction::Part(channel.expected.read(frame)?));
    }
    match Expected::Method.read(frame) {
        Ok(Part::Method(Method::ChannelCloseOk(_))) => Ok(FrameAction::CloseConfirmed),
        Ok(Part::Method(Method::ChannelClose(_))) => Ok(FrameAction::SimultaneousClose),
        _ => Ok(FrameAction::Ignore),
    }
}

fn open(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), CloseReason> {
    let refused = connection.with_client(|client| {
        if number > client.max_channels {
            Limit::AmqpChannels.report("refused a channel");
            let text = format!(
                "number of channels opened ({number}) has reached the negotiated channel_max ({})",
                client.max_channels
            );
            return Some(Refusal::new(ReplyCode::NOT_ALLOWED, text));
        }
        client.channels.insert(number, Channel::default());
        None
    });
    match refused.flatten() {
        Some(refusal) => Err(refusal.close_connection(MethodId {
            class: 20,
            method: 10,
        })),
        None => {
            send_method(connection, conn, number, ChannelOpenOk { channel_id: b"" });
            Ok(())
        }
    }
}

pub(crate) fn on_channel_flow(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    active: bool,
) -> Result<(), Refusal> {
    if active {
        send_method(connection, conn, number, ChannelFlowOk { active });
    } else {
        return Err(Refusal::not_implemented("active=false"));
    }
    Ok(())
}

/// Handles `channel.close`.
pub(crate) fn close(connection: &Connection, conn: &Rc<Conn>, number: u16) {
    release(connection, conn, number);
    connection.with_client(|client| client.channels.remove(&number));
    send_method(connection, conn, number, ChannelCloseOk {});
}

/// Closes the channel, or returns a connection error, depending on the refusal's code.
pub(crate) fn refuse(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    refusal: Refusal,
    method: MethodId,
) -> Result<(), CloseReason> {
    if refusal.code.closes() != Some(wire_amqp::Scope::Channel) {
        return Err(refusal.close_connection(method));
    }
    count(&connection.local.front.state.channel_errors);
    tracing::info!("{} - channel {number} closed: {refusal}", connection.label(conn));
    release(connection, conn, number);
    connection.with_client(|client| {
        let channel = Channel {
            is_closing: true,
            ..Channel::default()
        };
        client.channels.insert(number, channel);
    });
    // An in-process client maps the reply code to an HTTP status, so a transient error gets a code that maps to a retryable one.
    let code = if refusal.is_transient && connection.info.embedded.is_some() {
        ReplyCode::RESOURCE_ERROR
    } else {
        refusal.code
    };
    let close = ChannelClose {
        reply_code: code as u16,
        reply_text: &refusal.to_string(),
        class_id: method.class,
        method_id: method.method,
    };
    send_method(connection, conn, number, close);
    Ok(())
}

/// Requeues the channel's unacknowledged messages, ends its readers and drops its pending operations.
fn release(connection: &Connection, conn: &Rc<Conn>, number: u16) {
    let readers = connection.with_client(|client| {
        client.pending.remove_channel(number);
        client.failed_channels.remove(&number);
        let mut out = Vec::new();
        if let Some(channel) = client.channels.get_mut(&number)
            && let Mode::Confirm(confirms) = &mut channel.mode
        {
            // Send the known confirms before the channel closes.
            confirms.write(&mut out, number);
        }
        let channel_readers = client
            .readers
            .iter()
            .filter(|(_, reader)| reader.channel == number);
        (
            channel_readers.map(|(&reader, _)| reader).collect::<Vec<_>>(),
            out,
        )
    });
    let (readers, out) = readers.unwrap_or_default();
    if !out.is_empty() {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |to| to.extend_from_slice(&out));
    }
    replies::unsubscribe_replies(connection, conn, number);
    for reader in readers {
        deliver::stop_queue_reader(connection, conn, reader);
    }
}

/// Sends the due publisher confirms of all channels.
pub(crate) fn flush_confirms(connection: &Connection, conn: &Rc<Conn>) {
    let frames = connection.with_client(|client| {
        let mut out = Vec::new();
        for (&number, channel) in &mut client.channels {
            if let Mode::Confirm(confirms) = &mut channel.mode {
                confirms.write(&mut out, number);
            }
        }
        out
    });
    if let Some(frames) = frames.filter(|frames| !frames.is_empty()) {
        connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(&frames));
    }
}
