//! Credit for stored messages. They stay on disk until the connection's output, and the node's output budget, have room for them.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::store::Store;
use mainstem_routing::is_transient;
use mainstem_streams::Error;

use crate::connection::dispatch::{Continuation, Step};
use crate::connection::{Connection, WithClient};
use crate::consume::outbox;
use crate::error::{CloseReason, code_of};

/// Delay before asking a full budget again.
const BUDGET_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time limit and interval for retrying a read during an election.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What a client that was refused credit waits for.
#[derive(Clone, Copy, Default)]
pub(crate) enum Credit {
    #[default]
    NotWaiting,
    AwaitsOutput,
    /// The budget is asked again at this time.
    AwaitsBudget(Instant),
}

impl Credit {
    /// Returns the bytes that may be read or sent now. After 0, the outbox is [pumped](outbox::pump) when there may be more.
    pub(crate) fn request(&mut self, connection: &Connection, conn: &Conn) -> usize {
        let bytes = available_bytes(conn);
        if bytes > 0 || !matches!(self, Self::NotWaiting) {
            return bytes;
        }
        if conn.pending_bytes() > 0 {
            *self = Self::AwaitsOutput;
            // A socket that accepts all of the output wakes nobody.
            connection.wake();
        } else {
            let at = Instant::now() + BUDGET_RETRY_DELAY;
            *self = Self::AwaitsBudget(at);
            connection.local.timers.schedule(at, conn.id());
        }
        0
    }
}

/// Nothing is available until half of the window is free, so that a slow reader is not served in many small reads.
fn available_bytes(conn: &Conn) -> usize {
    let window = conn.stored_window();
    if window >= conn.pending_bytes() { window } else { 0 }
}

/// Continues the deliveries of a client that was refused credit, if its wait is over.
pub(crate) fn resume(connection: &Connection, conn: &Rc<Conn>) {
    let is_due = connection.with_client(|client| {
        let is_due = match client.outbox.credit {
            Credit::NotWaiting => false,
            Credit::AwaitsOutput => conn.pending_bytes() == 0 || available_bytes(conn) > 0,
            Credit::AwaitsBudget(at) => Instant::now() >= at,
        };
        if is_due {
            client.outbox.credit = Credit::NotWaiting;
        }
        is_due
    });
    if is_due == Some(true) {
        outbox::pump(connection, conn);
        connection.local.state.batch.borrow_mut().send();
        connection.local.worker.finish_batch();
    }
}

/// The most messages to read for `bytes` of credit. Small ones take more memory than their stored size.
pub(crate) fn max_messages(bytes: usize) -> usize {
    bytes.div_ceil(size_of::<Message>())
}

/// A step that runs `read` on the store's runtime and passes its result to `then`. `bytes` count against the output budget
/// meanwhile. If the read fails, the connection is closed.
pub(crate) fn read_step<T, F>(
    store: &Arc<Store>,
    bytes: usize,
    read: impl Fn(Arc<Store>) -> F + Send + 'static,
    then: impl FnOnce(&Connection, &Rc<Conn>, T) + 'static,
) -> Step
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send,
{
    let reservation = store.node.output_budget().reserve(bytes);
    let own_store = Arc::clone(store);
    let reading = store.runtime.spawn(async move {
        let deadline = Instant::now() + READ_TIMEOUT;
        loop {
            let attempt = read(Arc::clone(&own_store));
            match attempt.await {
                Err(error) if is_transient(&error) && Instant::now() < deadline => {}
                found => return found,
            }
            tokio::time::sleep(READ_RETRY_DELAY).await;
        }
    });
    Step::new(async move {
        let found = reading.await.unwrap_or(Err(Error::NotAvailable));
        drop(reservation);
        let then: Continuation = Box::new(move |connection, conn| {
            let found = found.map_err(|error| CloseReason::with_text(code_of(&error), error.to_string()))?;
            // Messages can exceed their credit, so concurrent reads may have filled the budget. This one is then repeated later.
            if connection.local.front.node.output_budget().is_full() && conn.stored_window() == 0 {
                outbox::pump(connection, conn);
            } else {
                then(connection, conn, found);
            }
            Ok(())
        });
        then
    })
}
