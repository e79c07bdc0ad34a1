//! `basic.get`: fetches one message, if the queue has any.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers::Options;
use mainstem_core::Conn;
use mainstem_queues::{Backend, permissions};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Place, StreamRef};
use parking_lot::Mutex;
use wire_amqp::{BasicGet, BasicGetEmpty, MethodId};

use crate::connection::dispatch::with_streams;
use crate::connection::{Connection, WithClient, say};
use crate::consume::deliver::{self, Kind};
use crate::error::Refusal;
use crate::session::queue::{self, task};

/// Time after which a get is repeated, since its response can be lost between nodes. Also limits [`RecentRequeues::wait`].
const PATIENCE: Duration = Duration::from_secs(2);

/// Time for the in-flight messages of an ended reader to return to their queue. A get that finds the queue empty meanwhile
/// retries.
const RETURNING: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_millis(50);
/// Number of entries at which the expired ones are pruned.
const MAX_RETURNING: usize = 1_024;

/// The queues for which a reader on this node has recently ended, and whose messages may still be requeued.
#[derive(Default)]
pub(crate) struct Returning(Mutex<HashMap<StreamId, Instant>>);

impl Returning {
    /// Records that a reader of the queue has ended.
    pub(crate) fn note(&self, store: &Backend, queue: &StreamRef) {
        // A local leader requeues the messages before it handles any later request.
        if store.streams.place_of(queue) == Place::Here {
            return;
        }
        let mut ended = self.0.lock();
        if ended.len() >= MAX_RETURNING {
            ended.retain(|_, at| at.elapsed() < RETURNING);
        }
        ended.insert(queue.id(), Instant::now());
    }

    /// Waits until the in-flight messages of recently ended readers are back in the queue, or until the timeout.
    pub(crate) async fn wait(&self, store: &Backend, queue: &StreamRef) {
        if !self.is_one(queue) {
            return;
        }
        // A publish that is still committing may yet be delivered to the reader that has ended.
        store.streams.settle(queue.account(), queue.name()).await;
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until
            && store
                .queues
                .counts(queue)
                .await
                .is_ok_and(|counts| counts.held > 0)
        {
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn is_one(&self, queue: &StreamRef) -> bool {
        let ended = self.0.lock();
        ended.get(&queue.id()).is_some_and(|at| at.elapsed() < RETURNING)
    }
}

/// A `basic.get` in progress. The connection's frames are paused until it is answered.
pub(crate) struct Getting {
    pub(crate) reader: u32,
    /// The time at which the request is repeated.
    again_at: Instant,
}

pub(crate) fn get(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    get: &BasicGet<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = queue::name_of(connection, number, get.queue)?;
    let asker = queue::requester(connection, conn)?;
    asker.check(|who| permissions::read_queue(who, &name))?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let (no_ack, of_work) = (get.no_ack, name.clone());
    let work = async move {
        let stream = asker.find(&store, &of_work).await?;
        if store.queues.is_log(&stream) {
            return Err(asker.not_of_logs("basic.get", &of_work).into());
        }
        store.streams.settle(stream.account(), stream.name()).await;
        Ok(stream)
    };
    task(
        connection,
        (number, method),
        work,
        move |connection, conn, stream| {
            let key = (name.clone(), no_ack);
            let known = connection.with_client(|client| {
                let reader = *client.channels.get(&number)?.getters.get(&key)?;
                let is_same = client.readers.get(&reader)?.of_queue.stream().id() == stream.id();
                Some((reader, is_same))
            });
            let reader = match known.flatten() {
                Some((reader, true)) => reader,
                known => {
                    if let Some((gone, _)) = known {
                        deliver::end(connection, conn, gone);
                    }
                    let most = connection.local.front.config.load().max_prefetch;
                    deliver::begin(
                        connection,
                        conn,
                        (&name, stream),
                        (number, Kind::Getter),
                        Options {
                            auto_ack: no_ack,
                            prefetch: most,
                            ..Options::default()
                        },
                    )?
                }
            };
            connection.with_client(|client| {
                if let Some(channel) = client.channels.get_mut(&number) {
                    channel.getters.insert(key, reader);
                }
                client.getting = Some(Getting {
                    reader,
                    again_at: Instant::now() + PATIENCE,
                });
            });
            ask(connection, reader);
            Ok(())
        },
    )
}

fn ask(connection: &Connection, reader: u32) {
    with_streams(connection, |streams| {
        connection.with_client(|client| {
            if let Some(reader) = client.readers.get_mut(&reader) {
                reader.of_queue.ask_once(streams);
            }
        })
    });
}

/// Repeats the pending get if its retry time has passed. Called on each timer tick.
pub(crate) fn ask_again(connection: &Connection) {
    let late = connection.with_client(|client| {
        let getting = client.getting.as_mut()?;
        (Instant::now() >= getting.again_at).then(|| {
            getting.again_at = Instant::now() + PATIENCE;
            getting.reader
        })
    });
    if let Some(reader) = late.flatten() {
        ask(connection, reader);
    }
}

/// Handles an empty queue: sends `basic.get-empty`, or retries if messages may still be requeued.
pub(crate) fn nothing(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    let again_at = Instant::now() + PAUSE;
    let channel = connection.with_client(|client| {
        let reader = client.readers.get(&number)?;
        let is_returning = connection
            .local
            .front
            .state
            .returning
            .is_one(reader.of_queue.stream());
        let getting = client
            .getting
            .as_mut()
            .filter(|getting| getting.reader == number)?;
        if is_returning {
            getting.again_at = again_at;
            return Some(None);
        }
        client.getting = None;
        Some(Some(reader.channel))
    });
    match channel.flatten() {
        Some(Some(channel)) => {
            say(connection, conn, channel, BasicGetEmpty { cluster_id: "" });
            connection.wake();
        }
        Some(None) => connection.local.timers.schedule(again_at, conn.id()),
        None => {}
    }
}
