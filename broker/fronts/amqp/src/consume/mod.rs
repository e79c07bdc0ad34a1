//! Consumers: `basic.consume` and `basic.cancel`.

pub(crate) mod acks;
pub(crate) mod deliver;
pub(crate) mod encoder;
pub(crate) mod get;
pub(crate) mod qos;

use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use front_queues::MAX_PULL_BATCH;
use front_queues::amqp::declarations::check_consumable;
use front_queues::amqp::presence;
use front_queues::consumers::{self, ReaderOptions};
use front_queues::publish::replies::PSEUDO_QUEUE;
use mainstem_core::Conn;
use mainstem_queues::{OFFSET, Offset, StreamFilter, permissions};
use mainstem_streams::TrustedClock;
use wire_amqp::{
    BasicCancel, BasicCancelOk, BasicConsume, BasicConsumeOk, BasicGetEmpty, MethodId, ReplyCode, Table,
    Value,
};

use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver::DeliveryKind;
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;
use crate::publish::replies;
use crate::session::queue::{self, run_task};

pub(crate) fn consume(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    consume: &BasicConsume<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let tag: Box<str> = match consume.consumer_tag {
        "" => {
            let random: [u8; 16] = rand::random();
            format!("amq.ctag-{}", URL_SAFE_NO_PAD.encode(random)).into()
        }
        tag => tag.into(),
    };
    let is_known = connection.with_client(|client| {
        client.channels.get_mut(&number).is_some_and(|channel| {
            channel.resize_at = None;
            channel.consumers.contains_key(&tag)
        })
    });
    if is_known.unwrap_or_default() {
        let text = format!("attempt to reuse consumer tag '{tag}'");
        return Err(Refusal::new(ReplyCode::NOT_ALLOWED, text));
    }
    if consume.queue == PSEUDO_QUEUE {
        return replies::consume(connection, conn, number, (tag, consume.no_ack, consume.no_wait));
    }
    let offset = consume
        .arguments
        .get(OFFSET)
        .map(|value| parse_stream_offset(value, &connection.local.front.clock))
        .transpose()?;
    let filter = parse_stream_filter(&consume.arguments)?;
    let priority = match consume.arguments.get("x-priority") {
        None => 0,
        Some(value) => value
            .integer()
            .ok_or_else(|| Refusal::precondition("invalid arg 'x-priority': expected a number"))?,
    };
    let name = queue::resolve_queue_name(connection, number, consume.queue)?;
    let requester = queue::requester_of(connection, conn)?;
    requester.check_permission(|principal| permissions::read_queue(principal, &name))?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let queue_name = name.clone();
    let is_exclusive = consume.exclusive;
    let has_offset = offset.is_some();
    let work = async move {
        let stream = requester.find(&store, &queue_name).await?;
        check_consumable(&requester, &store, &stream, is_exclusive).await?;
        // An offset is refused below for any queue that can be auto-deleted.
        if !has_offset {
            store.queues.record_consumer(&stream).await;
        }
        let is_stream_queue = store.queues.is_stream_queue(&stream);
        Ok((stream, is_stream_queue))
    };
    let no_ack = consume.no_ack;
    let no_wait = consume.no_wait;
    run_task(
        connection,
        (number, method),
        work,
        move |connection, conn, (stream, is_stream_queue)| {
            let max_prefetch = connection.local.front.config.load().max_prefetch;
            let prefetch = connection.with_client(|client| Some(client.channels.get(&number)?.prefetch));
            if is_stream_queue {
                check_stream_consumer(connection, &name, (no_ack, prefetch.flatten()))?;
            } else if offset.is_some() {
                let text = format!("invalid arg '{OFFSET}' for queue '{name}', which is not a stream");
                return Err(Refusal::precondition(text));
            }
            let prefetch = match prefetch.flatten() {
                _ if no_ack => MAX_PULL_BATCH,
                None | Some(0) => max_prefetch,
                Some(prefetch) => prefetch.min(max_prefetch),
            };
            let kind = DeliveryKind::Consumer(tag.clone());
            let options = ReaderOptions {
                auto_ack: no_ack,
                prefetch,
                priority,
                offset: offset.unwrap_or_default(),
                selector: "",
                filter: Some(&filter),
            };
            let reader = deliver::start_queue_reader(
                connection,
                conn,
                (&name, stream.clone()),
                (number, kind),
                options,
            )
            .inspect_err(|_| consumers::on_refused(connection, &stream))?;
            if is_exclusive {
                let subject = presence::exclusive_consumer_subject(&name);
                let id = SubscriptionId::ExclusiveConsumer(reader).encode();
                presence::announce(&connection.local.worker, conn, &subject, &id)?;
            }
            if !no_wait {
                send_method(connection, conn, number, BasicConsumeOk { consumer_tag: &tag });
            }
            connection.with_client(|client| {
                if let Some(channel) = client.channels.get_mut(&number) {
                    channel.consumers.insert(tag, reader);
                }
            });
            consumers::pump(connection, conn);
            Ok(())
        },
    )
}

fn parse_stream_filter(arguments: &Table<'_>) -> Result<StreamFilter, Refusal> {
    let values = match arguments.get(StreamFilter::VALUES) {
        None => Some(Vec::new()),
        Some(Value::Array(values)) => values.iter().map(|value| value.text().map(Box::from)).collect(),
        Some(value) => value.text().map(|text| vec![text.into()]),
    };
    Ok(StreamFilter {
        values: values
            .ok_or_else(|| Refusal::precondition("invalid arg 'x-stream-filter': expected strings"))?,
        match_unfiltered: arguments.get(StreamFilter::MATCH_UNFILTERED) == Some(Value::Bool(true)),
        condition: None,
    })
}

/// Parses the start offset of a stream queue's consumer.
fn parse_stream_offset(value: Value<'_>, clock: &TrustedClock) -> Result<Offset, Refusal> {
    let offset = match value {
        Value::Timestamp(seconds) => Some(Offset::since_seconds(seconds)),
        value => match value.integer() {
            Some(offset) => u64::try_from(offset).ok().map(Offset::At),
            None => value.text().and_then(|text| Offset::parse(text, clock)),
        },
    };
    let expected = "first, last, next, an offset, a timestamp or an interval such as 7D";
    offset.ok_or_else(|| Refusal::precondition(format!("invalid arg '{OFFSET}': expected {expected}")))
}

/// Checks RabbitMQ's requirements for a stream queue's consumer: a prefetch count and manual acknowledgement.
fn check_stream_consumer(
    connection: &Connection,
    queue: &str,
    (no_ack, prefetch): (bool, Option<u32>),
) -> Result<(), Refusal> {
    let vhost = connection.with_client(|client| client.vhost.clone());
    let queue = format!("queue '{queue}' in vhost '{}'", vhost.unwrap_or_default());
    if prefetch.is_none_or(|prefetch| prefetch == 0) {
        let text = format!("consumer prefetch count is not set for stream {queue}");
        return Err(Refusal::precondition(text));
    }
    if no_ack {
        let text = format!("automatic acknowledgement not supported by stream {queue}");
        Err(Refusal::not_implemented(&text))
    } else {
        Ok(())
    }
}

/// Handles `basic.cancel`. Deliveries stop, but the client can still acknowledge those it has.
pub(crate) fn cancel(connection: &Connection, conn: &Rc<Conn>, number: u16, cancel: &BasicCancel<'_>) {
    let consumer_tag = cancel.consumer_tag;
    let reader_number = connection.with_client(|client| {
        let reader = client.channels.get_mut(&number)?.consumers.remove(consumer_tag)?;
        if let Some(reader) = client.readers.get_mut(&reader) {
            reader.kind = DeliveryKind::Cancelled;
        }
        Some(reader)
    });
    if !cancel.no_wait {
        send_method(connection, conn, number, BasicCancelOk { consumer_tag });
    }
    match reader_number.flatten() {
        Some(reader) => {
            deliver::unsubscribe(connection, conn, SubscriptionId::ExclusiveConsumer(reader));
            // This ends the reader if it has no unacknowledged messages.
            consumers::pump(connection, conn);
        }
        None => replies::cancel(connection, conn, number, consumer_tag),
    }
}

/// Ends the reader of a deleted queue, and sends `basic.cancel` if the client supports it. A pending get finds no message.
pub(crate) fn on_queue_deleted(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    if let Some(channel) = get::end_pending(connection, number) {
        send_method(connection, conn, channel, BasicGetEmpty { cluster_id: "" });
    }
    let to_notify = connection.with_client(|client| {
        let reader = client.readers.get(&number)?;
        let channel_number = reader.channel;
        let kind = reader.kind.clone();
        let channel = client.channels.get_mut(&channel_number)?;
        channel.getters.retain(|_, reader| *reader != number);
        match kind {
            DeliveryKind::Consumer(tag) => {
                channel.consumers.remove(&tag);
                client.supports_cancel.then_some((channel_number, tag))
            }
            _ => None,
        }
    });
    deliver::stop_queue_reader(connection, conn, number);
    if let Some((channel, tag)) = to_notify.flatten() {
        let cancel = BasicCancel {
            consumer_tag: &tag,
            no_wait: true,
        };
        send_method(connection, conn, channel, cancel);
    }
}
