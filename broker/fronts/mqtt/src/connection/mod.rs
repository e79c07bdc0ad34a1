//! Adapts MQTT sessions to the connection driver that all frontends share.

pub(crate) mod authentication;
pub(crate) mod bearer;
pub(crate) mod connect;
pub(crate) mod disconnect;
pub(crate) mod dispatch;
pub(crate) mod in_process;
pub(crate) mod options;
pub(crate) mod scram;
pub(crate) mod workers;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use front_common::Progress;
use mainstem_core::account::AccountId;
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, Encoder, Run, RunSelection};
use mainstem_mqtt_store::store::Store;
use mainstem_net::disconnects::{self, Level};
use mainstem_streams::{FrontId, PublishBatch};
use wire_mqtt::ReasonCode;

use crate::admin::sys::SysSubscribers;
use crate::admin::trace::WorkerTraces;
use crate::admin::traffic::Traffic;
use crate::connection::dispatch::Session;
use crate::consume::feed::Interests;
use crate::consume::shared::InboxEvent;
use crate::consume::spans::TracedDeliveries;
use crate::consume::{credit, encoder};
use crate::error::CloseReason;
use crate::front::{Front, count};
use crate::session::client::Client;

pub(crate) type Connection = front_common::Connection<Session>;
/// The frontend's per-worker context.
pub type Local = front_common::Local<Session>;

/// MQTT-specific state of one worker.
pub struct WorkerState {
    /// Connection IDs by account and client ID.
    pub(crate) clients: RefCell<HashMap<(AccountId, Box<str>), u64, foldhash::fast::RandomState>>,
    pub(crate) interests: Interests,
    /// Connections that have shared subscriptions.
    pub(crate) shared_members: RefCell<HashSet<u64, foldhash::fast::RandomState>>,
    /// Deliveries from the consumers of shared subscriptions, not yet processed.
    pub(crate) shared_arrivals: RefCell<Vec<InboxEvent>>,
    /// Stream publishes from this worker's connections, submitted at the end of each read.
    pub(crate) batch: RefCell<PublishBatch>,
    pub(crate) traced_deliveries: RefCell<TracedDeliveries>,
    pub(crate) traffic: Traffic,
    pub(crate) traces: WorkerTraces,
    pub(crate) sys_subscribers: SysSubscribers,
}

impl Default for WorkerState {
    fn default() -> Self {
        Self {
            clients: RefCell::default(),
            interests: Interests::default(),
            shared_members: RefCell::default(),
            shared_arrivals: RefCell::default(),
            batch: RefCell::new(PublishBatch::for_front(FrontId::MQTT)),
            traced_deliveries: RefCell::default(),
            traffic: Traffic::default(),
            traces: WorkerTraces::default(),
            sys_subscribers: SysSubscribers::default(),
        }
    }
}

/// Runs `work` on the store's runtime without pausing the connection, then calls `then` on its worker. `then` gets `None` if the
/// connection has closed.
pub(crate) fn spawn_then<T: Send + 'static>(
    store: &Store,
    (connection, conn): (&Connection, &Rc<Conn>),
    work: impl Future<Output = T> + Send + 'static,
    then: impl FnOnce(Option<(&Connection, &Rc<Conn>)>, T) + Send + 'static,
) {
    let node = Arc::clone(&store.node);
    let worker = connection.local.worker.index();
    let conn = conn.id();
    store.runtime.spawn(async move {
        let result = work.await;
        node.call(worker, move |worker| {
            let Some(local) = Local::current() else { return };
            let pair = local.pair(conn).filter(|pair| !pair.connection.is_closing());
            then(pair.as_ref().map(|pair| (&*pair.connection, &pair.conn)), result);
            local.state.batch.borrow_mut().send();
            worker.finish_batch();
        });
    });
}

/// Gives access to a connection's MQTT client state.
pub(crate) trait WithClient {
    /// Calls `access` with the client, if one has been admitted. The session is borrowed meanwhile, so `access` must not trigger
    /// deliveries.
    fn with_client<R>(&self, access: impl FnOnce(&mut Client) -> R) -> Option<R>;
}

impl front_common::Session for Session {
    type Front = Front;
    type Close = CloseReason;
    type Greeting = ();
    type WorkerState = WorkerState;

    const PROTOCOL: &'static str = "mqtt";

    fn new(_front: &Arc<Front>, _greeting: Option<()>) -> Self {
        Self::new()
    }

    fn encoder() -> &'static dyn Encoder {
        &encoder::V3
    }

    fn log_id_prefix(is_websocket: bool) -> &'static str {
        if is_websocket { "mid_ws" } else { "mid" }
    }

    fn client_name(&self) -> &str {
        self.client.as_ref().map_or("", |client| &client.id)
    }

    fn label(&self) -> String {
        let registered = self
            .registration
            .as_ref()
            .map(|registration| &*registration.client_id);
        let id = self.client.as_ref().map(|client| &*client.id).or(registered);
        id.map_or_else(String::new, |id| format!(" - {id:?}"))
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, _greeted: bool) {
        let front = &connection.local.front;
        count(&front.counts.connections);
        let open_count = front.open_connections.count() as u64;
        front.counts.peak_clients.fetch_max(open_count, Ordering::Relaxed);
        tracing::debug!("{} - client connection created", connection.label(conn));
        let config = front.config.load();
        if config.max_connections > 0 && front.open_connections.count() > config.max_connections {
            Limit::MqttConnections.report("refused a connection");
            let text = "maximum connections exceeded (mqtt.max_connections)";
            disconnects::log_as(Level::ERROR, connection.label(conn), text);
            return connection.close(CloseReason::code(ReasonCode::QUOTA_EXCEEDED));
        }
        let timeout = Duration::from_millis(config.connect_timeout_ms);
        let timers = &connection.local.timers;
        timers.schedule(connection.info.start + timeout, conn.id());
    }

    #[inline]
    fn process(
        connection: &Connection,
        conn: &Rc<Conn>,
        data: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<Progress, CloseReason> {
        dispatch::process(connection, conn, data, shared)
    }

    fn is_paused(&self) -> bool {
        self.is_busy() || self.has_barrier()
    }

    fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
        dispatch::poll_resume(connection, conn, cx)
    }

    fn on_output_drained(connection: &Connection, conn: &Rc<Conn>) {
        credit::resume(connection, conn);
    }

    fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
        dispatch::on_timer(connection, conn);
    }

    fn expired_reason(error: mainstem_core::auth::AuthError) -> CloseReason {
        authentication::expired_reason(error)
    }

    fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        dispatch::write_close_packet(connection, conn, reason);
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        disconnect::closed(connection, conn, reason);
    }

    #[inline]
    fn on_sent(connection: &Connection, slices: &[IoSlice<'_>], count: usize) {
        let own = &connection.local.state;
        own.traffic.count_written(count);
        if own.traces.any_active() {
            own.traces.on_write(connection, slices, count);
        }
    }

    fn select_deliveries(
        connection: &Connection,
        run: &Run<'_>,
        id: &[u8],
        own: bool,
        out: &mut Vec<u8>,
    ) -> RunSelection {
        let picked = dispatch::select_live_messages(connection, run, id, own, out);
        connection.local.state.traffic.count_deliveries(match picked {
            RunSelection::All => run.entries.len(),
            RunSelection::Written(count) => count,
        });
        picked
    }
}

impl WithClient for Connection {
    fn with_client<R>(&self, access: impl FnOnce(&mut Client) -> R) -> Option<R> {
        self.session.borrow_mut().client.as_deref_mut().map(access)
    }
}
