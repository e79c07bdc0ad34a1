//! What is done for subscriptions to queues between deliveries, and behind a change of who leads the queue.

use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use mainstem_core::Run;

use crate::connection::{Connection, Local, WithClient};
use crate::error::{CloseReason, Kind, Refusal};
use crate::store::Store;
use crate::{reader, session};

/// Time between two looks at who leads, and at what clients have. A new leader waits longer than that for those who have
/// something of the queue.
const LOOK: Duration = Duration::from_millis(500);

/// What a delivery leaves to do, for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Pump(u64),
    /// The queue of this reader has no consumer.
    Gone(u64, u32),
    /// An acknowledgement is stored that the client waits for.
    Confirmed(u64, u64),
}

/// Has something done when the deliveries that are at work are over.
pub(crate) fn due(local: &Local, what: Due) {
    let mut due = local.own.due.borrow_mut();
    if due.is_empty() {
        local.front.node.call(local.worker.index(), |worker| {
            // What was delivered is on its way then.
            worker.finish_batch();
            if let Some(local) = Local::current() {
                take_due(&local);
            }
            worker.finish_batch();
        });
    }
    if due.last() != Some(&what) {
        due.push(what);
    }
}

fn take_due(local: &Rc<Local>) {
    for what in local.own.due.take() {
        let (Due::Pump(conn) | Due::Gone(conn, _) | Due::Confirmed(conn, _)) = what;
        let Some(pair) = local.pair(conn) else { continue };
        match what {
            Due::Pump(_) => reader::pump(&pair.connection, &pair.conn),
            Due::Gone(_, number) => look_for_queue(&pair.connection, conn, number),
            Due::Confirmed(_, number) => {
                let frame = pair
                    .connection
                    .with_client(|client| client.unconfirmed.confirmed(number));
                if let Some(frame) = frame.flatten() {
                    session::answered(&pair.connection, &pair.conn, frame);
                }
            }
        }
    }
}

/// Something is confirmed: its subject ends with the connection, the reader and a number.
pub(crate) fn confirmed(connection: &Connection, run: &Run<'_>) {
    if let Some((conn, number)) = mainstem_queues::confirmed(run) {
        due(&connection.local, Due::Confirmed(conn, number));
    }
}

/// A queue has no consumer: it is made if the queue is still there, and otherwise its readers are told.
fn look_for_queue(connection: &Connection, conn: u64, number: u32) {
    let stream =
        connection.with_client(|client| Some(client.readers.get(&number)?.of_queue.stream().clone()));
    let (Some(stream), Some(store)) = (stream.flatten(), connection.local.front.store()) else {
        return;
    };
    let worker = connection.local.worker.index();
    store.runtime.clone().spawn(async move {
        let is_there = store.queues.restore_consumer(&stream).await;
        store.node.call(worker, move |worker| {
            let Some(pair) = Local::current().and_then(|local| local.pair(conn)) else {
                return;
            };
            let reads = pair.connection.with_client(|client| {
                client.readers.get_mut(&number)?.of_queue.request_ended();
                Some(())
            });
            if is_there || reads.flatten().is_none() {
                reader::pump(&pair.connection, &pair.conn);
            } else {
                let why = Refusal::Deleted(mainstem_queues::name_of(&stream));
                pair.connection
                    .close(CloseReason::told(Kind::Refused, why.to_string(), None));
            }
            worker.finish_batch();
        });
    });
}

/// Looks who leads the queues that clients of this node read, for as long as there is a store.
pub(crate) async fn run(store: Weak<Store>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(store) = store.upgrade() else { return };
        for worker in 0..store.node.worker_count() {
            store.node.call(worker, |worker| {
                if let Some(local) = Local::current() {
                    tend(&local);
                }
                worker.finish_batch();
            });
        }
    }
}

/// Tells a new leader what clients have: it knows of no owner and no request.
fn tend(local: &Rc<Local>) {
    let Some(store) = local.front.store() else { return };
    let conns: Vec<u64> = local.own.readers.borrow().iter().copied().collect();
    for pair in conns.into_iter().filter_map(|conn| local.pair(conn)) {
        let looked = pair.connection.with_client(|client| {
            let mut is_new = false;
            for (&number, reader) in &mut client.readers {
                is_new |= reader.of_queue.follow(&store.streams);
                if reader.of_queue.is_of_deleted(&store.streams) {
                    due(local, Due::Gone(pair.conn.id(), number));
                }
            }
            for number in client.unconfirmed.of_deleted(&store.streams) {
                due(local, Due::Confirmed(pair.conn.id(), number));
            }
            let late = client.unconfirmed.say_again(&store.streams);
            (is_new, late.map(|frame| client.receipts.failed(frame)))
        });
        let (is_new, late) = looked.unwrap_or_default();
        if let Some(receipt) = late {
            let why = "acknowledgement outcome is unknown: the message may be redelivered";
            pair.connection
                .close(CloseReason::told(Kind::Refused, why, receipt));
        } else if is_new {
            reader::pump(&pair.connection, &pair.conn);
        }
    }
}
