//! Handles the frames received on a leaf link.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use front_common::Progress;
use mainstem_core::leaf::{InterestError, LeafLink, LinkPublisher};
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, Worker};
use mainstem_message::nats;
use mainstem_net::disconnects::{self, Level};
use wire_nats::leaf::{Frame, Limits, Message, Parsed, parse};
use wire_nats::{ProtocolError, encode};

use super::encoder::MAX_LINE_BYTES;
use super::end::{End, LOOP_ERROR};
use super::session::{Connection, Phase, front};
use super::{accept, dial, domains, timers};
use crate::error::CloseReason;
use crate::quote::quote;

/// How much of an `-ERR` or a subject is logged.
const MAX_LOGGED_BYTES: usize = 256;
/// As in nats-server, the control line limit of a leaf link is this multiple of the limit for clients.
const LINE_FACTOR: usize = 16;

/// Handles all complete frames in `data`. `shared` is the same buffer, if it is reference-counted.
pub(super) fn process(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    shared: Option<&Bytes>,
) -> Result<Progress, End> {
    let max_line = front(connection).config.load().max_control_line_bytes;
    let max_line = max_line.saturating_mul(LINE_FACTOR).max(MAX_LINE_BYTES);
    let mut used = 0;
    loop {
        let session = connection.session.borrow();
        let is_accepted = match &session.phase {
            Phase::Linked(linked) => {
                let link = Rc::clone(&linked.link);
                let max_payload = linked.terms.max_payload;
                drop(session);
                let limits = Limits {
                    max_line,
                    max_payload,
                };
                return process_linked(connection, conn, (&link, &limits), (data, shared), used);
            }
            Phase::LoggingIn(_) => return Ok(Progress { used, needs: 0 }),
            Phase::AwaitingConnect => true,
            Phase::AwaitingInfo => false,
        };
        drop(session);
        if is_accepted && data.get(used).is_some_and(|first| !matches!(first, b'C' | b'c')) {
            return Err(CloseReason::AuthenticationViolation.into());
        }
        let limits = Limits {
            max_line,
            max_payload: 0,
        };
        let frame = match parse(&data[used..], &limits).map_err(CloseReason::from)? {
            Parsed::Frame(frame, len) => {
                used += len;
                frame
            }
            Parsed::Incomplete { total } => return Ok(Progress { used, needs: total }),
        };
        match frame {
            Frame::Connect(json) if is_accepted => accept::on_connect(connection, conn, json)?,
            frame => handle_common(connection, conn, frame)?,
        }
    }
}

fn process_linked(
    connection: &Connection,
    conn: &Rc<Conn>,
    (link, limits): (&LeafLink, &Limits),
    (data, shared): (&[u8], Option<&Bytes>),
    mut used: usize,
) -> Result<Progress, End> {
    let worker = &*connection.local.worker;
    let mut publisher = LinkPublisher::new(worker, link, data, shared);
    let has_limits = conn.has_limits();
    used += skip(connection, 0, data.len() - used);
    while used < data.len() && !conn.is_closed() {
        let (frame, len) = match parse(&data[used..], limits).map_err(CloseReason::from)? {
            Parsed::Frame(frame, len) => (frame, len),
            Parsed::Incomplete { total } => return Ok(Progress { used, needs: total }),
        };
        if has_limits && matches!(frame, Frame::Message(_)) && !connection.admit_message(conn, len) {
            break;
        }
        used += len;
        match frame {
            Frame::Message(message) => {
                let Message { header_len, body, .. } = message;
                if header_len > 0 && nats::needs_encoding(&body[..header_len]) {
                    drop(publisher);
                    publish_converted(worker, link, message);
                    publisher = LinkPublisher::new(worker, link, data, shared);
                } else {
                    publisher.publish(message.subject, message.reply, message.queues, header_len, body);
                }
            }
            Frame::Oversized { subject, size } => {
                report_oversized(connection, conn, subject, size);
                used += skip(connection, size + 2, data.len() - used);
            }
            frame => {
                drop(publisher);
                handle_control(connection, conn, link, frame)?;
                publisher = LinkPublisher::new(worker, link, data, shared);
            }
        }
    }
    Ok(Progress { used, needs: 0 })
}

/// Adds `more` to the count of input bytes to discard, and returns how many of the `available` bytes to discard now.
fn skip(connection: &Connection, more: usize, available: usize) -> usize {
    let left = &mut connection.session.borrow_mut().skipped_bytes;
    let skipped = (*left + more).min(available);
    *left = *left + more - skipped;
    skipped
}

/// Publishes a message whose headers must be converted to the internal tagged form.
#[cold]
fn publish_converted(worker: &Worker, link: &LeafLink, message: Message<'_>) {
    let (headers, payload) = message.body.split_at(message.header_len);
    let block = if link.has_tap() && !message.reply.starts_with(b"$JS.ACK.") {
        nats::encode_with_qos(headers)
    } else {
        nats::encode(headers)
    };
    let buffer = [message.subject, message.queues, message.reply, &block, payload].concat();
    let (subject, rest) = buffer.split_at(message.subject.len());
    let (queues, rest) = rest.split_at(message.queues.len());
    let (reply, body) = rest.split_at(message.reply.len());
    LinkPublisher::new(worker, link, &buffer, None).publish(subject, reply, queues, block.len(), body);
}

#[cold]
fn report_oversized(connection: &Connection, conn: &Conn, subject: &[u8], size: usize) {
    let front = front(connection);
    front
        .leaf
        .counters
        .dropped_oversized
        .fetch_add(1, Ordering::Relaxed);
    let label = connection.label(conn);
    let detail = format!(
        "{label} - dropped {size} bytes on {} from a leaf link",
        excerpt(subject)
    );
    match front.node.accounts.get(conn.account()) {
        Some(account) if size <= front.config.load().max_payload_bytes => {
            Limit::AccountPayload.report_in(&account.name, detail);
        }
        _ => Limit::NatsPayload.report(detail),
    }
}

fn excerpt(text: &[u8]) -> String {
    quote(&text[..text.len().min(MAX_LOGGED_BYTES)])
}

#[cold]
fn handle_control(
    connection: &Connection,
    conn: &Rc<Conn>,
    link: &LeafLink,
    frame: Frame<'_>,
) -> Result<(), End> {
    let (subject, queue, weight) = match frame {
        Frame::Subscribe {
            subject,
            queue,
            weight,
        } => (subject, queue, weight.max(1)),
        Frame::Unsubscribe { subject, queue } => (subject, queue, 0),
        frame => return handle_common(connection, conn, frame),
    };
    domains::on_interest(connection, conn, subject, weight > 0);
    match link.set_remote_interest(&connection.local.worker, subject, queue, weight) {
        Ok(()) => Ok(()),
        Err(InterestError::Invalid) => {
            let text = format!(
                "ignored a leaf link's invalid subscription to {}",
                excerpt(subject)
            );
            disconnects::log_as(Level::WARN, connection.label(conn), text);
            Ok(())
        }
        Err(InterestError::Loop) => Err(loop_detected(connection, conn)),
        Err(InterestError::Limit) => Err(CloseReason::MaxSubscriptions.into()),
    }
}

fn loop_detected(connection: &Connection, conn: &Conn) -> End {
    let account = front(connection).node.accounts.get(conn.account());
    End::Loop(account.map(|account| account.name.clone()).unwrap_or_default())
}

/// Handles the frames that may also arrive while this node waits for the answer to its CONNECT.
fn handle_common(connection: &Connection, conn: &Rc<Conn>, frame: Frame<'_>) -> Result<(), End> {
    match frame {
        Frame::Ping => connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(encode::PONG)),
        Frame::Pong => timers::on_pong(connection, conn),
        Frame::Ok => {}
        Frame::Info(json) => return dial::on_info(connection, conn, json),
        Frame::Error(text) => return on_error(connection, conn, text),
        _ => return Err(CloseReason::Protocol(ProtocolError::UnknownOperation).into()),
    }
    Ok(())
}

/// Handles `-ERR`. Except for a loop error, an established link stays open: the peer closes it if the error is fatal.
fn on_error(connection: &Connection, conn: &Conn, text: &[u8]) -> Result<(), End> {
    if text.starts_with(LOOP_ERROR.as_bytes()) {
        return Err(loop_detected(connection, conn));
    }
    let label = connection.label(conn);
    let session = &mut *connection.session.borrow_mut();
    session.last_error = Some((Instant::now(), excerpt(text)));
    let Some(linked) = session.linked() else {
        return Err(End::Refused);
    };
    let mut line = format!("Leafnode Error {}", excerpt(text));
    if text == b"Maximum Payload Violation" {
        let front = front(connection);
        let exceeded = linked.far_max_payload.min(front.config.load().max_payload_bytes);
        let limit = front
            .leaf
            .learn_limit(conn.account(), &linked.server_key, exceeded);
        line += &format!(
            ": its next link gets no messages above {limit} bytes; give both sides the same max_payload"
        );
    }
    disconnects::log_as(Level::ERROR, label, line);
    Ok(())
}
