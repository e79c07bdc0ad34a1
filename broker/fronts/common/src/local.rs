//! A frontend's per-worker state: connections, read buffer and timers.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use mainstem_core::account::AccountId;
use mainstem_core::{Conn, Worker};

use crate::connection::Connection;
use crate::connection_registry::Totals;
use crate::session::Session;
use crate::timers::Timers;

/// Size of the shared read buffer.
pub const READ_BYTES: usize = 64 << 10;

/// The core's and the frontend's halves of a connection.
pub struct ConnectionPair<S: Session> {
    pub conn: Rc<Conn>,
    pub connection: Rc<Connection<S>>,
}

impl<S: Session> Clone for ConnectionPair<S> {
    fn clone(&self) -> Self {
        Self {
            conn: Rc::clone(&self.conn),
            connection: Rc::clone(&self.connection),
        }
    }
}

/// A frontend's state on one worker.
pub struct Local<S: Session> {
    pub worker: Rc<Worker>,
    pub front: Arc<S::Front>,
    /// Protocol-specific per-worker state.
    pub state: S::WorkerState,
    pub timers: Timers,
    /// Shared by all of the frontend's connections on this worker.
    pub read_buffer: RefCell<Box<[u8]>>,
    /// Reusable buffer for decoded TLS and WebSocket input.
    pub plaintext_buffer: RefCell<Vec<u8>>,
    pub(crate) pairs: RefCell<HashMap<u64, ConnectionPair<S>>>,
    /// The traffic of closed connections.
    pub(crate) closed_totals: RefCell<HashMap<AccountId, Totals>>,
}

thread_local! {
    /// The frontends on this worker, keyed by session type.
    static LOCALS: RefCell<Vec<(TypeId, Rc<dyn Any>)>> = const { RefCell::new(Vec::new()) };
    static WORKER: RefCell<Weak<Worker>> = const { RefCell::new(Weak::new()) };
}

/// Looks up a connection of any frontend on this thread's worker.
pub fn conn(id: u64) -> Option<Rc<Conn>> {
    WORKER.with_borrow(Weak::upgrade)?.conn(id)
}

impl<S: Session> Local<S> {
    /// Installs the frontend on the calling worker thread.
    pub fn install(worker: &Rc<Worker>, front: &Arc<S::Front>) {
        let local = Rc::new(Self {
            worker: Rc::clone(worker),
            front: Arc::clone(front),
            state: S::WorkerState::default(),
            timers: Timers::default(),
            read_buffer: RefCell::new(vec![0; READ_BYTES].into_boxed_slice()),
            plaintext_buffer: RefCell::default(),
            pairs: RefCell::default(),
            closed_totals: RefCell::default(),
        });
        tokio::task::spawn_local(watch_timers(Rc::clone(&local)));
        WORKER.set(Rc::downgrade(worker));
        LOCALS.with_borrow_mut(|locals| locals.push((TypeId::of::<S>(), local)));
    }

    /// The frontend's state on this thread. `None` on non-worker threads, or before `install`.
    pub fn current() -> Option<Rc<Self>> {
        let local = LOCALS.with_borrow(|locals| {
            let found = locals.iter().find(|(type_id, _)| *type_id == TypeId::of::<S>());
            found.map(|(_, local)| Rc::clone(local))
        });
        local.and_then(|local| local.downcast().ok())
    }

    pub(crate) fn insert(&self, pair: ConnectionPair<S>) {
        self.pairs.borrow_mut().insert(pair.conn.id(), pair);
    }

    pub(crate) fn remove(&self, id: u64) {
        let Some(ConnectionPair { conn, connection }) = self.pairs.borrow_mut().remove(&id) else {
            return;
        };
        let totals = Totals {
            connections: 0,
            traffic: connection.traffic(&conn),
            core: conn.traffic(),
        };
        self.closed_totals
            .borrow_mut()
            .entry(conn.account())
            .or_default()
            .add(&totals);
    }

    pub fn pair(&self, id: u64) -> Option<ConnectionPair<S>> {
        self.pairs.borrow().get(&id).cloned()
    }

    pub fn pairs(&self) -> Vec<ConnectionPair<S>> {
        self.pairs.borrow().values().cloned().collect()
    }
}

async fn watch_timers<S: Session>(local: Rc<Local<S>>) {
    loop {
        let id = local.timers.next().await;
        if let Some(ConnectionPair { conn, connection }) = local.pair(id) {
            connection.check_expiry(&conn);
            S::on_timer(&connection, &conn);
            local.worker.finish_batch();
        }
    }
}
