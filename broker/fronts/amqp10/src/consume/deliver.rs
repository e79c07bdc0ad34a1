//! Passes the deliveries and events of queue readers to their links.

use std::rc::Rc;

use front_queues::Reader;
use front_queues::consumers::{ConsumerHost, Delivery, Demand, Event, Maintenance, Readers};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_message::amqp10::{Acquisition, StoredMessage};
use mainstem_streams::AckKind;
use wire_amqp10::{Encoded, condition};

use super::QueueReader;
use super::outbound::QueueMessage;
use crate::connection::{Client, Connection, ConnectionState, Context, SubscriptionId, WorkerState};
use crate::error::{CloseReason, Refusal};
use crate::publish::outcomes;
use crate::session::{self, Link, LinkId, link};

/// Maximum capacity that the message encoding buffer retains between deliveries.
const MAX_CACHED_BYTES: usize = 256 << 10;

/// Caches the most recently decoded header block, because consecutive deliveries often differ only in their bodies.
#[derive(Default)]
pub(crate) struct DeliveryCache {
    queue: String,
    block: Vec<u8>,
    stored: StoredMessage,
    /// Reusable buffer for the AMQP 1.0 encoding of the message being delivered.
    encoded: Vec<u8>,
}

impl DeliveryCache {
    fn encode(&mut self, queue: &str, delivery: &Delivery<'_>) {
        if self.queue != queue || self.block != delivery.headers {
            queue.clone_into(&mut self.queue);
            delivery.headers.clone_into(&mut self.block);
            self.stored = StoredMessage::read(delivery.headers, queue);
        }
        let failed_deliveries = delivery.delivery_id.delivery_count.saturating_sub(1);
        let acquisition = Acquisition {
            is_first: !delivery.is_redelivery,
            failed_deliveries: failed_deliveries.try_into().unwrap_or(u32::MAX),
        };
        self.stored
            .write(&mut self.encoded, delivery.payload, acquisition);
    }

    fn clear_encoded(&mut self) {
        self.encoded.clear();
        self.encoded.shrink_to(MAX_CACHED_BYTES);
    }
}

impl ConsumerHost for ConnectionState {
    type Reader = QueueReader;

    fn maintenance(state: &WorkerState) -> &Maintenance {
        &state.consumer_maintenance
    }

    fn inbox_id(reader: u32) -> Vec<u8> {
        SubscriptionId::Queue(reader).encode()
    }

    fn readers(&mut self) -> Option<(&mut Readers<QueueReader>, &Principal)> {
        let client = self.client.as_deref_mut()?;
        Some((&mut client.readers, &client.principal))
    }

    fn for_each_reader(&mut self, mut visit: impl FnMut(u32, &mut Reader, Demand)) {
        let Some(client) = self.client.as_deref_mut() else {
            return;
        };
        for (&number, reader) in client.readers.iter_mut() {
            let session = client.sessions.get(&reader.link.channel);
            let demand = match session.and_then(|session| session.links.get(&reader.link.handle)) {
                Some(Link::Outgoing(link)) => link.demand(),
                _ => Demand::Manual,
            };
            visit(number, &mut reader.queue, demand);
        }
    }

    fn held_bytes(&self) -> usize {
        let sessions = self.client.iter().flat_map(|client| client.sessions.values());
        let held = sessions
            .flat_map(|session| session.links.values())
            .map(|link| match link {
                Link::Outgoing(link) => link.held_bytes,
                _ => 0,
            });
        held.sum()
    }

    fn deliver(
        &mut self,
        state: &WorkerState,
        reader: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut cache = state.delivery_cache.borrow_mut();
        let sent = self
            .client
            .as_mut()
            .and_then(|client| client.deliver(&mut cache, reader, delivery, out));
        cache.clear_encoded();
        sent.is_some()
    }

    fn notify(connection: &Connection, conn: &Rc<Conn>, event: Event) {
        let cx = Context { connection, conn };
        let fail = |condition, text| connection.close(CloseReason::error(condition, text));
        match event {
            Event::CreditDrained(reader) => {
                cx.write(|client, out| {
                    let id = client.readers.get(&reader)?.link;
                    let (link, sender) = client.sessions.get_mut(&id.channel)?.outgoing(
                        id.handle,
                        &mut client.readers,
                        out,
                    )?;
                    link.end_drain(sender.windows, sender.out);
                    Some(())
                });
            }
            Event::Deleted(reader) => {
                fail_reader(
                    cx,
                    reader,
                    &Refusal::new(condition::RESOURCE_DELETED, "the link's queue was deleted"),
                );
            }
            Event::TimedOut(reader, timeout) => {
                let text = format!(
                    "a delivery was not settled within {} ms (the queue's consumer timeout, by default amqp.consumer_timeout)",
                    timeout.as_millis()
                );
                fail_reader(cx, reader, &Refusal::new(condition::PRECONDITION_FAILED, text));
            }
            Event::Confirmed(id) => {
                outcomes::record(cx, id, None);
                session::flush_accepted(cx);
                connection.wake();
            }
            Event::Unconfirmed(_) => fail(
                condition::INTERNAL_ERROR,
                "the outcome of a settlement is unknown: its message may be redelivered",
            ),
            Event::Undeliverable => fail(
                condition::INTERNAL_ERROR,
                "delivery failed: the connection is busy",
            ),
            Event::Denied => fail(
                condition::UNAUTHORIZED_ACCESS,
                "permission denied: the queue holds a denied topic",
            ),
            Event::Tick => fail_oversized(cx),
            Event::Empty(_) | Event::Drained(_) => {}
        }
    }
}

impl Client {
    /// Sends a queue reader's delivery on the reader's link. Returns `None` if the message is not delivered to the client.
    fn deliver(
        &mut self,
        cache: &mut DeliveryCache,
        number: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let id = self.readers.get(&number)?.link;
        let (link, mut sender) =
            self.sessions
                .get_mut(&id.channel)?
                .outgoing(id.handle, &mut self.readers, out)?;
        let reader = sender.readers.get_mut(&number)?;
        if reader
            .selector
            .as_ref()
            .is_some_and(|selector| !selector.selects(delivery.headers))
        {
            reader.queue.withhold(delivery.delivery_id, AckKind::Ack);
            return None;
        }
        cache.encode(&reader.queue.declaration().name, delivery);
        if cache.encoded.len() > link.max_message_bytes {
            link.oversized_bytes = Some(cache.encoded.len());
        }
        // A stream queue does not redeliver, so the link buffers a stream queue's messages even when it has no credit.
        let is_wanted =
            link.has_credit() || (reader.queue.is_stream_queue() && link.oversized_bytes.is_none());
        let message = QueueMessage {
            reader: number,
            number: reader.queue.on_delivery(delivery, is_wanted)?,
            annotations: cache
                .stored
                .consumer_annotations()
                .map(|map| Box::new(Encoded::new(&map))),
        };
        let account = self.principal.account();
        account.exchanges.count_consumed(cache.stored.exchange(), 1);
        if delivery.is_redelivery {
            account
                .redeliveries
                .count_consumed(&*reader.queue.declaration().name, 1);
        }
        link.send(&mut sender, &cache.encoded, Some(message));
        Some(())
    }
}

fn fail_reader(cx: Context<'_>, reader: u32, refusal: &Refusal) {
    if let Some(id) = cx.with_client(|client| Some(client.readers.get(&reader)?.link)) {
        link::fail(cx, id, refusal);
    }
}

/// Detaches each link whose next message exceeds the link's `max-message-size`. The oversized message stays in its queue.
fn fail_oversized(cx: Context<'_>) {
    let links = cx.with_client(|client| {
        Some(
            client
                .readers
                .values()
                .map(|reader| reader.link)
                .collect::<Vec<LinkId>>(),
        )
    });
    for id in links.unwrap_or_default() {
        let oversized = cx.with_client(|client| match client.link(id)? {
            Link::Outgoing(link) => link.oversized_bytes,
            _ => None,
        });
        if let Some(bytes) = oversized {
            let text =
                format!("the next message has {bytes} bytes, which exceeds the link's max-message-size");
            link::fail(cx, id, &Refusal::new(condition::MESSAGE_SIZE_EXCEEDED, text));
        }
    }
}
