//! Who reads queues: what comes to consumers and to `basic.get` is written to their clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::{Conn, Picked, Run};
use mainstem_queues::{Held, Offset, Side, Word, inbox_of};
use mainstem_streams::{StreamRef, Streams};
use wire_amqp::{BasicDeliver, BasicGetOk, Method, ReplyCode, ShortBytes, encode};

use crate::channel::Channel;
use crate::client::Client;
use crate::connection::{Connection, WithClient};
use crate::encoder::Id;
use crate::error::{CloseReason, Refusal};
use crate::leave;
use crate::memo::Read;
use crate::tend::{self, Due};

/// With so much on its way to a client nothing more is asked for.
const AHEAD_BYTES: usize = 1 << 20;
/// When it is looked again whether the socket has taken what was on its way.
const LATER: Duration = Duration::from_millis(20);

pub(crate) struct Reader {
    pub(crate) channel: u16,
    pub(crate) kind: Kind,
    /// What it sends counts as acknowledged when the client's socket has taken it.
    pub(crate) no_ack: bool,
    /// A message that comes again says how often it came before, as from RabbitMQ's quorum queues.
    counts_deliveries: bool,
    /// The queue's name.
    pub(crate) queue: Box<str>,
    pub(crate) of_queue: mainstem_queues::Reader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// With what the client calls it.
    Consumer(Box<str>),
    /// It gets nothing more, and the client still has something of it.
    Cancelled,
    /// It asks for single messages.
    Getter,
}

/// How a queue is read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Manner {
    pub(crate) no_ack: bool,
    /// Messages that the client may have without acknowledging them.
    pub(crate) prefetch: u32,
    /// Consumers of a lower one get what this one has no room for.
    pub(crate) priority: i64,
    /// Where it begins, if the queue keeps what is read.
    pub(crate) offset: Option<Offset>,
}

/// Begins to read a queue. Gives the reader's number.
pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    (queue, stream): (&str, StreamRef),
    (channel, kind): (u16, Kind),
    manner: Manner,
) -> Result<u32, Refusal> {
    let local = &connection.local;
    let store = local.front.store().ok_or_else(Refusal::no_queues)?;
    let most = local.front.config.load().max_consumers;
    let number = connection.with_client(|client| {
        client.last_reader += 1;
        (client.readers.len() < most).then_some(client.last_reader)
    });
    let too_many = || Refusal::new(ReplyCode::NOT_ALLOWED, "too many consumers (amqp.max_consumers)");
    let number = number.flatten().ok_or_else(too_many)?;
    let side = match kind {
        Kind::Getter => Side::AmqpGet,
        Kind::Consumer(_) | Kind::Cancelled => Side::Amqp,
    };
    let inbox = inbox_of(side, local.front.start, conn.id(), (number, manner.priority, ""));
    let id = Id::Queue(number).write();
    let subscribed = local.worker.subscribe(conn, inbox.as_bytes(), None, &id);
    subscribed.map_err(|error| {
        let text = format!("cannot consume from queue '{queue}': {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    local.own.readers.borrow_mut().insert(conn.id());
    let (inbox, prefetch) = (inbox.into(), manner.prefetch);
    let counts_deliveries = store.queues.is_quorum(&stream);
    let of_queue = match manner.offset {
        None => mainstem_queues::Reader::new(&store.streams, stream, inbox, prefetch),
        Some(offset) => {
            let parts = (&store.streams, &store.node);
            mainstem_queues::Reader::of_log(&store.runtime, parts, (stream, inbox, prefetch), offset)
        }
    };
    let reader = Reader {
        channel,
        kind,
        no_ack: manner.no_ack,
        counts_deliveries,
        queue: queue.into(),
        of_queue,
    };
    connection.with_client(|client| client.readers.insert(number, reader));
    Ok(number)
}

/// Something came to an inbox.
pub(crate) fn arrive(connection: &Connection, run: &Run<'_>, number: u32, out: &mut Vec<u8>) -> Picked {
    let Ok(mut session) = connection.session.try_borrow_mut() else {
        // It would be lost: so all that the client has comes back.
        connection.close(CloseReason::told(
            ReplyCode::INTERNAL_ERROR,
            "delivery failed: session is busy",
        ));
        return Picked::Written(0);
    };
    let (Some(client), Some(conn)) = (session.client.as_deref_mut(), connection.conn()) else {
        return Picked::Written(0);
    };
    let was_busy = client.is_busy();
    let mut written = 0;
    for entry in run.entries {
        match Word::read(run.reply(entry)) {
            Some(Word::Message { held, left, .. }) => {
                let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
                let message = (&connection.local.own.read, block, payload);
                let is_written = client.take(out, number, (held, left), message);
                written += usize::from(is_written);
            }
            Some(Word::Again) => {
                tend::due(&connection.local, Due::Nothing(conn.id(), number));
                if let Some(reader) = client.readers.get_mut(&number) {
                    reader.of_queue.request_ended();
                }
            }
            Some(Word::Gone) => {
                tend::due(&connection.local, Due::Nothing(conn.id(), number));
                if let Some(reader) = client.readers.get_mut(&number) {
                    reader.of_queue.has_no_consumer();
                    tend::due(&connection.local, Due::Gone(conn.id(), number));
                }
            }
            None => {}
        }
    }
    if was_busy && !client.is_busy() {
        connection.wake();
    }
    tend::due(&connection.local, Due::Pump(conn.id()));
    Picked::Written(written)
}

impl Client {
    /// A message came for a reader. False: the client does not get it.
    fn take(
        &mut self,
        out: &mut Vec<u8>,
        number: u32,
        (held, left): (Held, u64),
        message: (&RefCell<Read>, &[u8], &[u8]),
    ) -> bool {
        let Some(reader) = self.readers.get_mut(&number) else {
            return false;
        };
        let Some(channel) = self.channels.get_mut(&reader.channel) else {
            return false;
        };
        let is_wanted = match &reader.kind {
            Kind::Cancelled => false,
            Kind::Getter => self
                .getting
                .as_ref()
                .is_some_and(|getting| getting.reader == number),
            // Nobody would bring again what is read of a log.
            Kind::Consumer(_) => reader.no_ack || reader.of_queue.is_of_log() || channel.has_room(),
        };
        let is_done = self.unconfirmed.has(reader.of_queue.stream(), held.seq);
        let Some(of_reader) = reader.of_queue.arrived(held, is_done, is_wanted) else {
            return false;
        };
        channel.last_tag += 1;
        if !reader.no_ack {
            channel.unacked.insert(channel.last_tag, (number, of_reader));
        }
        let tag = channel.last_tag;
        let before = held.delivered.saturating_sub(1);
        let is_get = reader.kind == Kind::Getter;
        reader.write(out, (tag, before, left), message, self.max_frame_bytes);
        if is_get {
            self.getting = None;
        }
        true
    }
}

impl Reader {
    /// `before`: how often somebody may have got the message.
    fn write(
        &self,
        out: &mut Vec<u8>,
        (delivery_tag, before, left): (u64, u64, u64),
        (read, block, payload): (&RefCell<Read>, &[u8], &[u8]),
        max_frame_bytes: usize,
    ) {
        let stored = read.borrow_mut().stored(block, &self.queue);
        let redelivered = before > 0;
        let counted = (redelivered && self.counts_deliveries).then(|| stored.counted(before));
        let exchange = ShortBytes(&stored.exchange);
        let routing_key = ShortBytes(&stored.routing_key);
        let carrier: Method<'_> = match &self.kind {
            Kind::Consumer(consumer_tag) => BasicDeliver {
                consumer_tag,
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
            }
            .into(),
            Kind::Getter | Kind::Cancelled => BasicGetOk {
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
                message_count: u32::try_from(left).unwrap_or(u32::MAX),
            }
            .into(),
        };
        write_message(
            out,
            (self.channel, carrier),
            (counted.as_ref().unwrap_or(&stored.properties), payload),
            max_frame_bytes,
        );
    }
}

/// Writes a message with what carries it. `properties`: encoded ones.
pub(crate) fn write_message(
    out: &mut Vec<u8>,
    (channel, carrier): (u16, Method<'_>),
    (properties, payload): (&[u8], &[u8]),
    max_frame_bytes: usize,
) {
    encode::content(out, channel, carrier, properties, payload.len());
    for (head, piece) in encode::body(channel, payload, max_frame_bytes) {
        out.extend_from_slice(&head);
        out.extend_from_slice(piece);
        out.extend_from_slice(encode::END);
    }
}

/// Says what was left to say, and asks for what the client has room for. Call it where nothing waits to be flushed.
pub(crate) fn pump(connection: &Connection, conn: &Rc<Conn>) {
    let front = &connection.local.front;
    let Some(store) = front.store().filter(|_| !conn.is_closed()) else {
        return;
    };
    let on_its_way = conn.pending_bytes();
    let mut is_late = on_its_way > AHEAD_BYTES;
    let over = connection.with_client(|client| {
        let mut over = Vec::new();
        for (&number, reader) in &mut client.readers {
            let of_queue = &mut reader.of_queue;
            of_queue.say_passed(&store.streams);
            if reader.no_ack && on_its_way == 0 {
                of_queue.acknowledge_all(&store.streams);
            }
            let room = match reader.no_ack {
                true => usize::MAX,
                false => client.channels.get(&reader.channel).map_or(0, Channel::room),
            };
            match &reader.kind {
                Kind::Consumer(_) if on_its_way <= AHEAD_BYTES => of_queue.ask_up_to(&store.streams, room),
                Kind::Cancelled if of_queue.open_count() == 0 => over.push(number),
                _ => {}
            }
            is_late |= reader.no_ack && of_queue.open_count() > 0;
        }
        over
    });
    for number in over.unwrap_or_default() {
        end(connection, conn, number);
    }
    if is_late {
        connection
            .local
            .timers
            .schedule(Instant::now() + LATER, conn.id());
    }
}

/// Ends a reader. What the client has and did not acknowledge is another one's.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    stop_listening(connection, conn, Id::Queue(number));
    stop_listening(connection, conn, Id::Sole(number));
    stop_listening(connection, conn, Id::Keeps(number));
    let reader = connection.with_client(|client| client.readers.remove(&number));
    if let (Some(mut reader), Some(store)) = (reader.flatten(), connection.local.front.store()) {
        reader.let_go(conn, &store.streams);
        connection.local.front.returning.note(reader.of_queue.stream());
        leave::may_be_last(&store, &reader);
    }
}

/// It hears nothing more at this subscription, if it has it.
pub(crate) fn stop_listening(connection: &Connection, conn: &Conn, id: Id) {
    if let Some(subscription) = conn.subscription(&id.write()) {
        connection.local.worker.unsubscribe(&subscription);
    }
}

impl Reader {
    /// What the client has is somebody else's, or done with if it took it without acknowledgements.
    pub(crate) fn let_go(&mut self, conn: &Conn, streams: &Streams) {
        match self.no_ack && conn.pending_bytes() == 0 {
            true => self.of_queue.acknowledge_all(streams),
            false => self.of_queue.give_back(streams),
        }
    }
}
