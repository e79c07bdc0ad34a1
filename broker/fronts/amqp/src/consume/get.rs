//! `basic.get`: fetches one message, if the queue has any.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers::ReaderOptions;
use mainstem_core::Conn;
use mainstem_queues::{Backend, permissions};
use mainstem_streams::command::StreamId;
use mainstem_streams::{LeaderLocation, StreamRef};
use parking_lot::Mutex;
use wire_amqp::{BasicGet, BasicGetEmpty, MethodId};

use crate::connection::dispatch::with_streams;
use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver::{self, DeliveryKind};
use crate::error::Refusal;
use crate::session::queue::{self, run_task};

/// Time after which a get is repeated, since its response can be lost between nodes. Also limits [`RecentRequeues::wait`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for the in-flight messages of an ended reader to return to their queue. A get that finds the queue empty meanwhile
/// retries.
const REQUEUE_WINDOW: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of entries at which the expired ones are pruned.
const PRUNE_THRESHOLD: usize = 1_024;

/// The queues for which a reader on this node has recently ended, and whose messages may still be requeued.
#[derive(Default)]
pub(crate) struct RecentRequeues(Mutex<HashMap<StreamId, Instant>>);

impl RecentRequeues {
    /// Records that a reader of the queue has ended.
    pub(crate) fn record(&self, store: &Backend, queue: &StreamRef) {
        // A local leader requeues the messages before it handles any later request.
        if store.streams.cluster().leader_location(queue) == LeaderLocation::Local {
            return;
        }
        let mut ended = self.0.lock();
        if ended.len() >= PRUNE_THRESHOLD {
            ended.retain(|_, at| at.elapsed() < REQUEUE_WINDOW);
        }
        ended.insert(queue.id(), Instant::now());
    }

    /// Waits until the in-flight messages of recently ended readers are back in the queue, or until the timeout.
    pub(crate) async fn wait(&self, store: &Backend, queue: &StreamRef) {
        if !self.contains(queue) {
            return;
        }
        // A publish that is still committing may yet be delivered to the reader that has ended.
        store
            .streams
            .publishing()
            .await_prior_publishes(queue.account(), queue.name())
            .await;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while Instant::now() < deadline
            && store
                .queues
                .counts(queue)
                .await
                .is_ok_and(|counts| counts.unacked > 0)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn contains(&self, queue: &StreamRef) -> bool {
        let ended = self.0.lock();
        ended
            .get(&queue.id())
            .is_some_and(|at| at.elapsed() < REQUEUE_WINDOW)
    }
}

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
