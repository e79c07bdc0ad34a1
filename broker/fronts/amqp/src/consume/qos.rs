//! `basic.qos`.
//!
//! RabbitMQ applies a per-consumer prefetch only to later consumers, and programs rely on that to give each its own. The
//! specification applies it to running ones, and Celery relies on that with any other broker. So running consumers take a new
//! prefetch unless a `basic.consume` follows it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers;
use mainstem_core::Conn;
use wire_amqp::{BasicQos, BasicQosOk};

use crate::connection::{Connection, WithClient, send_method};
use crate::error::Refusal;

/// Time to wait for a `basic.consume` before resizing the running consumers. If none came, further changes on the channel apply
/// immediately.
const CONSUME_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn on_basic_qos(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    qos: BasicQos,
) -> Result<(), Refusal> {
    if qos.prefetch_size != 0 {
        return Err(Refusal::not_implemented(&format!(
            "prefetch_size!=0 ({})",
            qos.prefetch_size
        )));
    }
    connection.with_client(|client| {
        let Some(channel) = client.channels.get_mut(&number) else {
            return;
        };
        if qos.global {
            channel.global_prefetch = qos.prefetch_count.into();
            return;
        }
        channel.prefetch = qos.prefetch_count.into();
        if !channel.consumers.is_empty() && channel.resize_at.is_none() {
            let at = *channel.resize_at.insert(Instant::now() + CONSUME_WAIT);
            connection.local.timers.schedule(at, conn.id());
        }
    });
    send_method(connection, conn, number, BasicQosOk {});
    resize_consumers(connection);
    consumers::pump(connection, conn);
    Ok(())
}

/// Applies each channel's prefetch to its running consumers, if that is due.
pub(crate) fn resize_consumers(connection: &Connection) {
    let max_prefetch = connection.local.front.config.load().max_prefetch;
    connection.with_client(|client| {
        for channel in client
            .channels
            .values()
            .filter(|channel| channel.resize_at.is_some_and(|at| at <= Instant::now()))
        {
            for number in channel.consumers.values() {
                if let Some(reader) = client.readers.get_mut(number).filter(|reader| !reader.no_ack) {
                    reader.queue_reader.set_prefetch(if channel.prefetch == 0 {
                        max_prefetch
                    } else {
                        channel.prefetch.min(max_prefetch)
                    });
                }
            }
        }
    });
}
