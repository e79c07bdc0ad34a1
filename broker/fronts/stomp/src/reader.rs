//! Subscriptions to queues: what comes to them is written to their clients.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::{Conn, Picked, Run};
use mainstem_queues::headers::{self, Header};
use mainstem_queues::{MAX_ASKED, Offset, Side, Word, inbox_of, subject_of_exchange};
use mainstem_streams::StreamRef;
use wire_stomp::{AckMode, Version, encode};

use crate::client::Client;
use crate::connection::{Connection, WithClient};
use crate::destination::{self, Destination, Route};
use crate::encoder::Id;
use crate::error::{CloseReason, Refusal};
use crate::selection::Selection;
use crate::tend::{self, Due};

/// With so much on its way to a client nothing more is asked for.
const AHEAD_BYTES: usize = 1 << 20;
/// When it is looked again whether the socket has taken what was on its way.
const LATER: Duration = Duration::from_millis(20);

/// What a SUBSCRIBE asks for.
pub(crate) struct Wanted {
    /// The subscription's id; `None`: it has none.
    pub(crate) key: Option<Box<str>>,
    pub(crate) destination: Box<str>,
    pub(crate) mode: AckMode,
    /// Messages that the client takes without acknowledging them; 0: as many as it may.
    pub(crate) prefetch: u32,
    /// Clients of a lower one get what this one has no room for.
    pub(crate) priority: i64,
    /// Where it begins, if the queue keeps what is read.
    pub(crate) offset: Offset,
    pub(crate) selection: Option<Selection>,
}

pub(crate) struct Reader {
    number: u32,
    wanted: Wanted,
    /// Stands before the subjects of what came by topics.
    topics: String,
    /// Without acknowledgements it has what the client's socket has not taken yet.
    pub(crate) of_queue: mainstem_queues::Reader,
}

/// Begins to read a queue. Gives the reader's number.
pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    stream: StreamRef,
    wanted: Wanted,
) -> Result<u32, Refusal> {
    let local = &connection.local;
    let Some(store) = local.front.store() else {
        return Err(Refusal::no_queues());
    };
    let most = match wanted.mode {
        AckMode::Auto => MAX_ASKED,
        _ => local.front.config.load().max_prefetch,
    };
    let prefetch = match wanted.prefetch {
        0 => most,
        prefetch => prefetch.min(most),
    };
    let number = connection.with_client(|client| {
        client.last_reader += 1;
        client.last_reader
    });
    let number = number.unwrap_or_default();
    let selector = wanted.selection.as_ref().and_then(|of| of.for_leader.as_deref());
    let inbox = inbox_of(
        Side::Stomp,
        local.front.start,
        conn.id(),
        (number, wanted.priority, selector.unwrap_or_default()),
    );
    let subscribed = local
        .worker
        .subscribe(conn, inbox.as_bytes(), None, &Id::Queue(number).write());
    subscribed.map_err(|error| Refusal::session(format!("cannot create the subscription: {error:?}")))?;
    local.own.readers.borrow_mut().insert(conn.id());
    let topics = mainstem_queues::topics_of(&stream);
    let inbox = inbox.into();
    let of_queue = match store.queues.is_log(&stream) {
        false => mainstem_queues::Reader::new(&store.streams, stream, inbox, prefetch),
        true => {
            let (parts, offset) = ((&store.streams, &store.node), wanted.offset);
            mainstem_queues::Reader::of_log(&store.runtime, parts, (stream, inbox, prefetch), offset)
        }
    };
    let reader = Reader {
        number,
        wanted,
        topics,
        of_queue,
    };
    connection.with_client(|client| client.readers.insert(number, reader));
    Ok(number)
}

/// Something came to an inbox.
pub(crate) fn arrive(connection: &Connection, run: &Run<'_>, number: u32, out: &mut Vec<u8>) -> Picked {
    let Ok(mut session) = connection.session.try_borrow_mut() else {
        // It would be lost: so all that the client has comes back.
        connection.close(CloseReason::refused("delivery failed: session is busy"));
        return Picked::Written(0);
    };
    let (Some(client), Some(conn)) = (session.client.as_deref_mut(), connection.conn()) else {
        return Picked::Written(0);
    };
    let version = client.version;
    let Some(reader) = client.readers.get_mut(&number) else {
        return Picked::Written(0);
    };
    let mut written = 0;
    for entry in run.entries {
        match Word::read(run.reply(entry)) {
            Some(Word::Message { held, .. }) => {
                let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
                // The client may be done with it, and the leader before this one did not tell.
                let is_done = client.unconfirmed.has(reader.of_queue.stream(), held.seq);
                if let Some(kind) = reader.wanted.selection.as_ref().and_then(|of| of.refusal(block)) {
                    reader.of_queue.pass(held, kind);
                } else if let Some(of_client) = reader.of_queue.arrived(held, is_done, true) {
                    let delivery = (of_client, held.delivered);
                    reader.write(out, version, delivery, (run.subject, block, payload));
                    written += 1;
                }
            }
            Some(Word::Again) => reader.of_queue.request_ended(),
            Some(Word::Gone) => {
                reader.of_queue.has_no_consumer();
                tend::due(&connection.local, Due::Gone(conn.id(), number));
            }
            None => {}
        }
    }
    tend::due(&connection.local, Due::Pump(conn.id()));
    Picked::Written(written)
}

impl Reader {
    pub(crate) fn mode(&self) -> AckMode {
        self.wanted.mode
    }

    /// What its client has to have a right to.
    pub(crate) fn filters(&self) -> Vec<Vec<u8>> {
        match Destination::parse(&self.wanted.destination) {
            Ok(Destination::Topic(name)) => destination::filters_of(&name).unwrap_or_default(),
            Ok(Destination::Exchange(route)) => vec![subject_of_exchange(&route.exchange).into_bytes()],
            _ => vec![mainstem_queues::subject_of_stream(self.of_queue.stream()).into_bytes()],
        }
    }

    /// Where a message was sent, for who subscribes to an exchange.
    fn route_of(&self, headers: &[Header<'_>]) -> Option<String> {
        if !self.wanted.destination.starts_with("/exchange/") {
            return None;
        }
        let text = |wanted| Some((&*headers.iter().rfind(|(name, _)| name == wanted)?.1).into());
        let route = Route {
            exchange: text(headers::EXCHANGE)?,
            key: text(headers::ROUTING_KEY).unwrap_or_default(),
        };
        Some(route.to_string())
    }

    /// Writes a message to the client.
    fn write(
        &self,
        out: &mut Vec<u8>,
        version: Version,
        (number, delivered): (u64, u64),
        (subject, block, payload): (&[u8], &[u8], &[u8]),
    ) {
        let id = format!("{}.{number}", self.number);
        let delivery = encode::Delivery {
            subscription: self.wanted.key.as_deref(),
            message_id: &id,
            ack: (self.wanted.mode != AckMode::Auto).then_some(&*id),
        };
        encode::delivery(out, version, &delivery);
        let headers = headers::read(block);
        let before = delivered.saturating_sub(1).to_string();
        let again = [("redelivered", "true"), ("x-delivery-count", &*before)];
        let own = headers.iter().map(|(name, value)| (&**name, &**value));
        let own = own.filter(|(name, _)| again.iter().all(|(of, _)| of != name));
        let all = own.chain(again.into_iter().filter(|_| delivered > 1));
        let topic = subject.strip_prefix(self.topics.as_bytes());
        let came_by = topic
            .map(destination::of_subject)
            .or_else(|| self.route_of(&headers));
        let destination = came_by.as_deref().unwrap_or(&self.wanted.destination);
        encode::message(out, version, destination, all, payload.len());
        out.extend_from_slice(payload);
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
    connection.with_client(|client| {
        for reader in client.readers.values_mut() {
            let is_auto = reader.mode() == AckMode::Auto;
            let of_queue = &mut reader.of_queue;
            of_queue.say_passed(&store.streams);
            if is_auto && on_its_way == 0 {
                of_queue.acknowledge_all(&store.streams);
            }
            if on_its_way <= AHEAD_BYTES {
                of_queue.ask(&store.streams);
            }
            is_late |= is_auto && of_queue.open_count() > 0;
        }
    });
    if is_late {
        connection
            .local
            .timers
            .schedule(Instant::now() + LATER, conn.id());
    }
}

/// Ends a subscription. What the client has and did not acknowledge is another one's.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, number: u32) -> Option<StreamRef> {
    if let Some(subscription) = conn.subscription(&Id::Queue(number).write()) {
        connection.local.worker.unsubscribe(&subscription);
    }
    let reader = connection.with_client(|client| client.readers.remove(&number))??;
    if let Some(store) = connection.local.front.store() {
        reader.of_queue.give_back(&store.streams);
    }
    Some(reader.of_queue.stream().clone())
}

/// The client is gone: all that it has is others' at once.
pub(crate) fn give_all_back(connection: &Connection, conn: &Rc<Conn>, client: &Client) {
    connection.local.own.readers.borrow_mut().remove(&conn.id());
    if let Some(store) = connection.local.front.store() {
        let readers = client.readers.values();
        readers.for_each(|reader| reader.of_queue.give_back(&store.streams));
    }
}
