//! `basic.get`: fetches one message, if the queue has any.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers::ReaderOptions;
use mainstem_core::Conn;
use mainstem_queues::permissions;
use wire_amqp::{BasicGet, BasicGetEmpty, MethodId};

use crate::connection::dispatch::with_streams;
use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver::{self, DeliveryKind};
use crate::error::Refusal;
use crate::session::queue::{self, run_task};

/// Time after which a get is repeated, since its response can be lost between nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a get that finds its queue empty retries, while messages may still be requeued.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A `basic.get` in progress. The connection's frames are paused until it is answered.
pub(crate) struct PendingGet {
    pub(crate) reader: u32,
    /// The time at which the request is repeated.
    retry_at: Instant,
}

pub(crate) fn get(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    get: &BasicGet<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = queue::resolve_queue_name(connection, number, get.queue)?;
    let requester = queue::requester_of(connection, conn)?;
    requester.check_permission(|principal| permissions::read_queue(principal, &name))?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let no_ack = get.no_ack;
    let queue_name = name.clone();
    let work = async move {
        let stream = requester.find(&store, &queue_name).await?;
        if store.queues.is_stream_queue(&stream) {
            return Err(requester
                .unsupported_by_stream_queue("basic.get", &queue_name)
                .into());
        }
        store
            .streams
            .publishing()
            .await_prior_publishes(stream.account(), stream.name())
            .await;
        Ok(stream)
    };
    run_task(
        connection,
        (number, method),
        work,
        move |connection, conn, stream| {
            let key = (name.clone(), no_ack);
            let known = connection.with_client(|client| {
                let reader = *client.channels.get(&number)?.getters.get(&key)?;
                let is_same = client.readers.get(&reader)?.queue_reader.stream().id() == stream.id();
                Some((reader, is_same))
            });
            let reader = match known.flatten() {
                Some((reader, true)) => reader,
                known => {
                    if let Some((stale, _)) = known {
                        deliver::stop_queue_reader(connection, conn, stale);
                    }
                    let max_prefetch = connection.local.front.config.load().max_prefetch;
                    deliver::start_queue_reader(
                        connection,
                        conn,
                        (&name, stream),
                        (number, DeliveryKind::Getter),
                        ReaderOptions {
                            auto_ack: no_ack,
                            prefetch: max_prefetch,
                            ..ReaderOptions::default()
                        },
                    )?
                }
            };
            connection.with_client(|client| {
                if let Some(channel) = client.channels.get_mut(&number) {
                    channel.getters.insert(key, reader);
                }
                client.pending_get = Some(PendingGet {
                    reader,
                    retry_at: Instant::now() + RESPONSE_TIMEOUT,
                });
            });
            request_message(connection, reader);
            Ok(())
        },
    )
}

fn request_message(connection: &Connection, reader: u32) {
    with_streams(connection, |streams| {
        connection.with_client(|client| {
            if let Some(reader) = client.readers.get_mut(&reader) {
                reader.queue_reader.pull_one(streams);
            }
        })
    });
}

/// Repeats the pending get if its retry time has passed. Called on each timer tick.
pub(crate) fn retry_if_due(connection: &Connection) {
    let late = connection.with_client(|client| {
        let pending = client.pending_get.as_mut()?;
        (Instant::now() >= pending.retry_at).then(|| {
            pending.retry_at = Instant::now() + RESPONSE_TIMEOUT;
            pending.reader
        })
    });
    if let Some(reader) = late.flatten() {
        request_message(connection, reader);
    }
}

/// Handles an empty queue: sends `basic.get-empty`, or retries if messages may still be requeued.
pub(crate) fn on_empty(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    let retry_at = Instant::now() + POLL_INTERVAL;
    let channel = connection.with_client(|client| {
        let reader = client.readers.get(&number)?;
        let may_requeue = connection
            .local
            .front
            .state
            .recent_requeues
            .contains(reader.queue_reader.stream());
        let pending = client
            .pending_get
            .as_mut()
            .filter(|pending| pending.reader == number)?;
        if may_requeue {
            pending.retry_at = retry_at;
            return Some(None);
        }
        client.pending_get = None;
        Some(Some(reader.channel))
    });
    match channel.flatten() {
        Some(Some(channel)) => {
            send_method(connection, conn, channel, BasicGetEmpty { cluster_id: "" });
            connection.wake();
        }
        Some(None) => connection.local.timers.schedule(retry_at, conn.id()),
        None => {}
    }
}

/// Ends a reader's pending get, and resumes the connection's frames. Returns the get's channel, or `None` if none was pending.
pub(crate) fn end_pending(connection: &Connection, reader: u32) -> Option<u16> {
    let channel = connection.with_client(|client| {
        client.pending_get.take_if(|pending| pending.reader == reader)?;
        Some(client.readers.get(&reader)?.channel)
    })??;
    connection.wake();
    Some(channel)
}
