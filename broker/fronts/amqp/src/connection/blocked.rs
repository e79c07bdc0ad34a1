//! Blocks a connection's publishes while the disk is full or a storage limit is reached.
//!
//! Acknowledgements may be what frees the storage, and they arrive behind the publishes. So a blocked connection is still read, up
//! to a limit: publishes and the later frames of their channels are held in order, and all other frames are handled at once.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::publish::Content;
use mainstem_core::Conn;
use mainstem_streams::{Headroom, Streams};
use wire_amqp::{ConnectionBlocked, ConnectionUnblocked, Frame, FrameKind, Method};

use crate::connection::dispatch::{self, with_streams};
use crate::connection::{Connection, WithClient, methods, send_method};
use crate::error::{CloseReason, Refusal};
use crate::publish::{self, route};
use crate::session::channel::{self, Mode};
use crate::session::client::Client;
use crate::session::queue::run_task;

/// Interval at which a waiting message is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of the held frames of a connection that has never consumed, and so has nothing to acknowledge.
const MAX_PUBLISHER_HELD_BYTES: usize = 64 << 10;
/// Maximum size of the held frames of other connections.
const MAX_CONSUMER_HELD_BYTES: usize = 16 << 20;
/// How long a message may wait if acknowledgements could be stuck behind the maximum of held frames.
const STUCK_ACKS_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a connection from the first message that waits, until nothing is held.
pub(crate) struct Blocked {
    /// `None` once the message has found room, while the held frames are handled.
    waiting: Option<WaitingMessage>,
    /// The time of the block, or of the latest message that found room.
    last_progress: Instant,
    retry_at: Instant,
    held: HeldFrames,
}

struct WaitingMessage {
    channel: u16,
    content: Content,
    /// The step of publishing at which the message has stopped.
    retry: fn(&Connection, &Rc<Conn>, u16, Content) -> Result<(), Refusal>,
}

/// Why a message waits.
#[derive(Clone, Copy)]
enum Cause {
    DiskFull,
    Limit(Headroom),
}

#[derive(Default)]
struct HeldFrames {
    frames: VecDeque<HeldFrame>,
    counts_by_channel: BTreeMap<u16, usize>,
    bytes: usize,
}

struct HeldFrame {
    kind: FrameKind,
    channel: u16,
    payload: Box<[u8]>,
}

impl HeldFrames {
    fn push(&mut self, frame: &Frame<'_>) {
        self.bytes += size_of::<HeldFrame>() + frame.payload.len();
        *self.counts_by_channel.entry(frame.channel).or_default() += 1;
        self.frames.push_back(HeldFrame {
            kind: frame.kind,
            channel: frame.channel,
            payload: frame.payload.into(),
        });
    }

    fn pop(&mut self) -> Option<HeldFrame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= size_of::<HeldFrame>() + frame.payload.len();
        *self.counts_by_channel.entry(frame.channel).or_default() -= 1;
        Some(frame)
    }
}

impl Blocked {
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.bytes
    }

    fn holds_channel(&self, number: u16) -> bool {
        let is_waiting = self
            .waiting
            .as_ref()
            .is_some_and(|waiting| waiting.channel == number);
        is_waiting || self.held.counts_by_channel.get(&number) > Some(&0)
    }
}

/// Whether the connection is blocked, and can hold no more frames.
pub(crate) fn stops_reading(client: &Client) -> bool {
    client.blocked.as_ref().is_some_and(|blocked| {
        let max_bytes = if client.readers.last_number() > 0 {
            MAX_CONSUMER_HELD_BYTES
        } else {
            MAX_PUBLISHER_HELD_BYTES
        };
        blocked.held.bytes >= max_bytes
    })
}

/// Routes a message once the disk has space. Routing itself may have to write, such as a delay queue.
pub(crate) fn route_when_disk_has_space(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: Content,
) -> Result<(), Refusal> {
    if !with_streams(connection, Streams::is_disk_full).unwrap_or_default() {
        return route::publish(connection, conn, number, content);
    }
    let waiting = WaitingMessage {
        channel: number,
        content,
        retry: route_when_disk_has_space,
    };
    block(connection, conn, waiting, Cause::DiskFull);
    Ok(())
}

/// Sends a routed message once the storage limits of its destinations leave room for it.
pub(crate) fn send_when_within_limits(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
) -> Result<(), Refusal> {
    // An HTTP request must get a response, so its in-process client is refused instead.
    if connection.info.embedded.is_some() {
        return publish::on_routed(connection, conn, number, content);
    }
    let bytes = content.stored_bytes();
    let uncounted_bytes = connection
        .with_client(|client| client.uncounted_bytes)
        .unwrap_or(0);
    let headroom = content.headroom_below(connection, uncounted_bytes.saturating_add(bytes));
    content.has_room = headroom.is_none();
    // Waiting cannot help a message that is larger than the limit itself.
    let Some(headroom) = headroom.filter(|headroom| bytes as u64 <= headroom.max_bytes) else {
        let total_bytes = uncounted_bytes.saturating_add(bytes * content.outcome_count());
        connection.with_client(|client| client.uncounted_bytes = total_bytes);
        return publish::on_routed(connection, conn, number, content);
    };
    if headroom.free_bytes >= bytes as u64 {
        return send_after_refreshing_usage(connection, number, content);
    }
    let waiting = WaitingMessage {
        channel: number,
        content,
        retry: |connection, conn, number, content| {
            // The user's permissions may have changed during the wait.
            let permitted = content.check_permission(connection);
            permitted.map_err(|error| publish::to_refusal(connection, conn, error))?;
            send_when_within_limits(connection, conn, number, content)
        },
    };
    block(connection, conn, waiting, Cause::Limit(headroom));
    Ok(())
}

/// Pauses the connection until its earlier publishes are counted, because they may have used up the headroom. A queue's leader on
/// another node would then refuse this message.
fn send_after_refreshing_usage(
    connection: &Connection,
    number: u16,
    content: Content,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let destinations = content.destinations(connection);
    // This submits the earlier publishes to subjects.
    connection.local.worker.switch_collector(None);
    let work = async move {
        store.streams.refresh_usage(destinations).await;
        Ok(())
    };
    run_task(
        connection,
        (number, publish::BASIC_PUBLISH),
        work,
        move |connection, conn, ()| {
            connection.with_client(|client| client.uncounted_bytes = 0);
            send_when_within_limits(connection, conn, number, content)
        },
    )
}

/// Keeps a message for a retry. Unless the connection is already blocked, reports that and sends `connection.blocked`.
#[cold]
fn block(connection: &Connection, conn: &Rc<Conn>, waiting: WaitingMessage, cause: Cause) {
    let reason = connection.with_client(|client| {
        if let Some(blocked) = &mut client.blocked {
            blocked.waiting = Some(waiting);
            return None;
        }
        let now = Instant::now();
        connection.local.timers.schedule(now + RETRY_INTERVAL, conn.id());
        client.blocked = Some(Box::new(Blocked {
            waiting: Some(waiting),
            last_progress: now,
            retry_at: now + RETRY_INTERVAL,
            held: HeldFrames::default(),
        }));
        let reason = match cause {
            Cause::DiskFull => "low on disk".to_owned(),
            Cause::Limit(headroom) => {
                headroom.report_blocked(&client.principal.account().name);
                format!("storage limit reached ({})", headroom.limit.name())
            }
        };
        client.supports_blocked.then_some(reason)
    });
    if let Some(reason) = reason.flatten() {
        send_method(connection, conn, 0, ConnectionBlocked { reason: &reason });
    }
}

/// Handles or holds a frame of a blocked connection.
pub(crate) fn on_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<(), CloseReason> {
    let number = frame.channel;
    let method = match frame.kind {
        FrameKind::HeartBeat => return Ok(()),
        FrameKind::Method => Method::parse(frame.payload).ok(),
        _ => None,
    };
    // An acknowledgement overtakes its channel's held frames, unless it belongs to their transaction.
    if let Some(ack @ (Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_))) = &method
        && connection.with_client(|client| acknowledges_at_once(client, number)) == Some(true)
    {
        return methods::handle_method(connection, conn, number, ack)
            .or_else(|refusal| channel::refuse(connection, conn, number, refusal, ack.id()));
    }
    let must_wait = matches!(
        method,
        None | Some(Method::BasicPublish(_) | Method::ConnectionClose(_))
    );
    let held = connection.with_client(|client| {
        let blocked = client.blocked.as_mut()?;
        (must_wait || blocked.holds_channel(number)).then(|| blocked.held.push(frame))
    });
    if held.flatten().is_some() {
        return Ok(());
    }
    dispatch::handle_frame(connection, conn, frame)
}

fn acknowledges_at_once(client: &Client, number: u16) -> bool {
    let channel = client.channels.get(&number);
    channel.is_some_and(|channel| !channel.is_closing && !matches!(channel.mode, Mode::Transaction(_)))
}

/// Tries the waiting message again, if that is due, and continues with the held frames.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let is_due = connection.with_client(|client| {
        let blocked = client
            .blocked
            .as_mut()
            .filter(|blocked| blocked.retry_at <= now)?;
        blocked.retry_at = now + RETRY_INTERVAL;
        connection.local.timers.schedule(blocked.retry_at, conn.id());
        Some(())
    });
    if is_due.flatten().is_none() || !can_proceed(connection) {
        return;
    }
    if let Err(reason) = retry(connection, conn, now) {
        connection.close(reason);
    }
    handle_held_frames(connection, conn);
    dispatch::flush(connection, conn);
    connection.wake();
}

/// Whether no other method is in progress, which must finish first.
fn can_proceed(connection: &Connection) -> bool {
    !connection.is_closing() && !connection.session.borrow().has_work_in_progress()
}

fn retry(connection: &Connection, conn: &Rc<Conn>, now: Instant) -> Result<(), CloseReason> {
    let mut are_acks_stuck = false;
    let waiting = connection.with_client(|client| {
        let may_hide_acks = stops_reading(client)
            && client
                .channels
                .values()
                .any(|channel| !channel.unacked.is_empty());
        let blocked = client.blocked.as_mut()?;
        are_acks_stuck = may_hide_acks && now >= blocked.last_progress + STUCK_ACKS_TIMEOUT;
        let waiting = blocked.waiting.take()?;
        // If the broker has closed the channel meanwhile, that has told the client.
        let channel = client.channels.get(&waiting.channel)?;
        (!channel.is_closing).then_some(waiting)
    });
    let Some(WaitingMessage {
        channel: number,
        content,
        retry,
    }) = waiting.flatten()
    else {
        return Ok(());
    };
    let mut result = retry(connection, conn, number, content);
    connection.with_client(|client| {
        let blocked = client.blocked.as_mut()?;
        if are_acks_stuck && blocked.waiting.take().is_some() {
            let text = "messages published on this channel were not stored: the storage is full, and they held up acknowledgements";
            connection.local.front.state.record_unconfirmed_failure(conn.id(), &text);
            result = Err(Refusal::precondition(text));
        }
        blocked.waiting.is_none().then(|| blocked.last_progress = now)
    });
    result.or_else(|refusal| channel::refuse(connection, conn, number, refusal, publish::BASIC_PUBLISH))
}

/// Handles the held frames until a message has to wait again. After the last one, the connection is unblocked.
pub(crate) fn handle_held_frames(connection: &Connection, conn: &Rc<Conn>) {
    while can_proceed(connection) {
        let next = connection.with_client(|client| {
            let blocked = client
                .blocked
                .as_mut()
                .filter(|blocked| blocked.waiting.is_none())?;
            Some(blocked.held.pop())
        });
        let held = match next.flatten() {
            None => return,
            Some(None) => return unblock(connection, conn),
            Some(Some(held)) => held,
        };
        let frame = Frame {
            kind: held.kind,
            channel: held.channel,
            payload: &held.payload,
        };
        if let Err(reason) = dispatch::handle_frame(connection, conn, &frame) {
            connection.close(reason);
        }
    }
}

fn unblock(connection: &Connection, conn: &Rc<Conn>) {
    let was_told =
        connection.with_client(|client| client.blocked.take().is_some() && client.supports_blocked);
    if was_told == Some(true) {
        send_method(connection, conn, 0, ConnectionUnblocked {});
    }
}

/// Counts and logs the messages that a connection still holds when it ends.
pub(crate) fn report_discarded(connection: &Connection, conn: &Conn, blocked: &Blocked) {
    let headers = blocked
        .held
        .frames
        .iter()
        .filter(|frame| frame.kind == FrameKind::Header);
    for _ in 0..usize::from(blocked.waiting.is_some()) + headers.count() {
        let state = &connection.local.front.state;
        state.record_unconfirmed_failure(conn.id(), &"the connection ended while it was blocked");
    }
}
