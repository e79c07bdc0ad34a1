//! Consumer work outside the delivery path: deferred tasks, and recovery after a queue's leader changes.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use front_common::{ConnectionPair, Local};
use mainstem_queues::Backend;

use super::{ConsumerHost, Demand, Event, interrupt, pump, with_readers};

/// Interval of the maintenance tick. Shorter than the time that a new leader waits for consumers to claim their unacknowledged
/// messages.
const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// A frontend's consumer maintenance state on one worker.
#[derive(Default)]
pub struct Maintenance {
    /// Connections with readers or unconfirmed acknowledgements. A timer task runs while there are any.
    watched: RefCell<HashSet<u64, foldhash::fast::RandomState>>,
    deferred: RefCell<Vec<(u64, DeferredTask)>>,
    /// Connections to pump after their next socket write.
    pub(super) blocked: RefCell<HashSet<u64, foldhash::fast::RandomState>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeferredTask {
    Pump,
    Empty(u32),
    /// The queue's leader has ended the reader's drain.
    EndDrain(u32),
    /// The reader's queue has no consumer, or was deleted.
    Restore(u32),
    Confirm(u64),
}

/// Runs a task after the current deliveries have been flushed.
pub(super) fn defer<H: ConsumerHost>(local: &Local<H>, conn: u64, task: DeferredTask) {
    let mut deferred = H::maintenance(&local.state).deferred.borrow_mut();
    if deferred.is_empty() {
        local.worker.node().call(local.worker.index(), |worker| {
            worker.finish_batch();
            if let Some(local) = Local::<H>::current() {
                run_deferred(&local);
            }
            worker.finish_batch();
        });
    }
    if deferred.last() != Some(&(conn, task)) {
        deferred.push((conn, task));
    }
}

fn run_deferred<H: ConsumerHost>(local: &Local<H>) {
    for (conn, task) in H::maintenance(&local.state).deferred.take() {
        let Some(pair) = local.pair(conn) else { continue };
        let ConnectionPair { connection, conn } = &pair;
        match task {
            DeferredTask::Pump => pump(connection, conn),
            DeferredTask::Empty(number) => H::notify(connection, conn, Event::Empty(number)),
            DeferredTask::EndDrain(number) => {
                let is_for_client = with_readers(connection, |readers| {
                    Some(readers.get_mut(&number)?.as_mut().on_drained())
                });
                if is_for_client == Some(true) {
                    H::notify(connection, conn, Event::CreditDrained(number));
                }
            }
            DeferredTask::Restore(number) => restore(&pair, number),
            DeferredTask::Confirm(number) => {
                if let Some(frame) = with_readers(connection, |readers| readers.unconfirmed.confirmed(number))
                {
                    H::notify(connection, conn, Event::Confirmed(frame));
                }
            }
        }
    }
}

/// Recreates a queue's consumer, or reports that the queue was deleted.
fn restore<H: ConsumerHost>(ConnectionPair { connection, conn }: &ConnectionPair<H>, number: u32) {
    let queue = with_readers(connection, |readers| {
        Some(readers.get_mut(&number)?.as_mut().stream().clone())
    });
    let (Some(queue), Some(store)) = (queue, connection.local.front.store()) else {
        return;
    };
    let backend = Backend::clone(&store);
    let worker = connection.local.worker.index();
    let conn = conn.id();
    store.runtime.spawn(async move {
        let exists = backend.queues.restore_consumer(&queue).await;
        backend.node.call(worker, move |worker| {
            let Some(ConnectionPair { connection, conn }) =
                Local::<H>::current().and_then(|local| local.pair(conn))
            else {
                return;
            };
            let is_reading = with_readers(&connection, |readers| {
                readers
                    .get_mut(&number)
                    .map(|reader| reader.as_mut().request_ended())
            })
            .is_some();
            if is_reading && !exists {
                H::notify(&connection, &conn, Event::Deleted(number));
            }
            if !connection.is_closing() {
                pump(&connection, &conn);
            }
            worker.finish_batch();
        });
    });
}

pub(super) fn watch<H: ConsumerHost>(local: &Rc<Local<H>>, conn: u64) {
    let mut watched = H::maintenance(&local.state).watched.borrow_mut();
    if watched.is_empty() {
        tokio::task::spawn_local(tick(Rc::clone(local)));
    }
    watched.insert(conn);
}

async fn tick<H: ConsumerHost>(local: Rc<Local<H>>) {
    let watched = &H::maintenance(&local.state).watched;
    while !watched.borrow().is_empty() {
        tokio::time::sleep(TICK_INTERVAL).await;
        let conns: Vec<u64> = watched.borrow().iter().copied().collect();
        for conn in conns {
            if !local.pair(conn).is_some_and(|pair| resync_with_leaders(&pair)) {
                watched.borrow_mut().remove(&conn);
                H::maintenance(&local.state).blocked.borrow_mut().remove(&conn);
            }
        }
        local.worker.finish_batch();
    }
}

/// Resends claims, requests and acknowledgements that a new leader does not know of. Returns whether to keep watching the
/// connection.
fn resync_with_leaders<H: ConsumerHost>(ConnectionPair { connection, conn }: &ConnectionPair<H>) -> bool {
    let local = &connection.local;
    let Some(store) = local.front.store() else {
        return true;
    };
    let mut needs_pump = false;
    let mut overdue = None;
    connection
        .session
        .borrow_mut()
        .for_each_reader(|number, reader, demand| {
            needs_pump |= reader.sync_with_leader(&store.streams);
            if let Some(timeout) = reader.exceeded_consumer_timeout(&store.queues) {
                overdue = Some(Event::TimedOut(number, timeout));
            }
            if matches!(demand, Demand::UpTo(_) | Demand::Credit { .. })
                && reader.is_queue_gone(&store.streams)
            {
                defer(local, conn.id(), DeferredTask::Restore(number));
            }
        });
    let timed_out = with_readers(connection, |readers| {
        for number in readers.unconfirmed.for_deleted_queues(&store.streams) {
            defer(local, conn.id(), DeferredTask::Confirm(number));
        }
        readers.unconfirmed.resend(&store.streams)
    });
    match timed_out {
        Some(frame) => {
            interrupt(connection);
            H::notify(connection, conn, Event::Unconfirmed(frame));
        }
        None if needs_pump => pump(connection, conn),
        None => {}
    }
    if let Some(event) = overdue {
        H::notify(connection, conn, event);
    }
    H::notify(connection, conn, Event::Tick);
    with_readers(connection, |readers| {
        Some(!readers.is_empty() || !readers.unconfirmed.is_empty())
    })
    .unwrap_or(false)
}
