//! The frontend's listeners, and the handling of reloads and shutdown.

use std::any::TypeId;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use front_common::accept::{close_all, open_pairs, wait_until_closed};
use front_common::login::Endpoint;
use front_common::ports::{BoundPorts, OpenPorts, Ports};
use front_common::serving::FrontLifecycle;
use front_common::{Connection, ConnectionInfo, Local, Session};
use mainstem_auth::Affected;
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Connected, Principal};

use crate::consumers::{ConsumerHost, interrupt};
use crate::front::Front;

/// The protocol-specific part of a [`Front`], implemented by the protocol's session.
pub trait Protocol: Session<Front = Front<Self>, Greeting = (), Close: Sync> {
    type Config: Clone + Send + Sync;
    /// Further state that all connections share.
    type State: Default + Send + Sync;
    /// The session type of another protocol version, to which connections may be [handed over](Connection::hand_over); otherwise
    /// `Self`.
    type OtherVersion: ConsumerHost<Config = Self::Config, State = Self::State>;
    /// The connection type names for TCP and for WebSocket.
    const CONNECTION_TYPES: [&'static str; 2];

    fn is_enabled(config: &Self::Config) -> bool;
    fn ports(config: &Self::Config) -> Ports<'_>;
    fn write_deadline_ms(config: &Self::Config) -> u64;
    /// The client's principal; `None` before the login.
    fn connected(&mut self) -> Option<&mut Connected>;
    /// Checks the subscriptions against a renewed principal. An error closes the connection.
    fn reauthorize(connection: &Connection<Self>, conn: &Rc<Conn>) -> Result<(), String>;
    /// The close reason for a client that lost access in a reload.
    fn revoked_reason(why: String) -> Self::Close;
    /// The close reason at shutdown.
    fn shutdown_reason() -> Self::Close;

    fn endpoint<'a>(config: &'a Self::Config, facts: &'a ConnectionInfo) -> Endpoint<'a> {
        Self::ports(config).endpoint(Self::CONNECTION_TYPES, facts)
    }
}

impl<P: ConsumerHost> FrontLifecycle for Front<P> {
    type Config = P::Config;

    fn ports(config: &P::Config) -> Option<Ports<'_>> {
        P::is_enabled(config).then(|| P::ports(config))
    }

    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts {
        bound.open::<P>(self)
    }

    async fn reload(&self, config: P::Config) {
        self.config.store(Arc::new(config));
        self.recheck(Arc::new(Affected::everyone())).await;
    }

    async fn recheck(&self, affected: Arc<Affected>) {
        self.node
            .query_workers(move |_| {
                recheck_worker::<P>(&affected);
                if has_other_version::<P>() {
                    recheck_worker::<P::OtherVersion>(&affected);
                }
            })
            .await;
    }

    async fn disconnect_clients(self: &Arc<Self>, timeout: Duration) {
        disconnect_all::<P>(self).await;
        if has_other_version::<P>() {
            disconnect_all::<P::OtherVersion>(&self.for_version()).await;
        }
        wait_until_closed(&**self, timeout).await;
    }
}

async fn disconnect_all<P: ConsumerHost>(front: &Front<P>) {
    let interrupt_all = |_: &_| open_pairs::<P>().for_each(|pair| interrupt(&pair.connection));
    front.node.query_workers(interrupt_all).await;
    close_all::<P>(front, &P::shutdown_reason()).await;
}

fn has_other_version<P: Protocol>() -> bool {
    TypeId::of::<P>() != TypeId::of::<P::OtherVersion>()
}

fn recheck_worker<P: ConsumerHost>(affected: &Affected) {
    let Some(local) = Local::<P>::current() else {
        return;
    };
    for pair in open_pairs::<P>() {
        let is_affected = pair
            .connection
            .session
            .borrow_mut()
            .connected()
            .is_none_or(|connected| affected.includes(connected));
        if is_affected && let Err(reason) = recheck(&pair.connection, &pair.conn) {
            pair.connection.close(reason);
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}

/// Applies the user's current permissions to a connection and its subscriptions. The caller invalidates the worker's routes.
///
/// # Errors
/// The connection must be closed.
pub fn recheck<P: ConsumerHost>(connection: &Connection<P>, conn: &Rc<Conn>) -> Result<(), P::Close> {
    reauthorize(connection, conn).map_err(|reason| {
        // Nothing may be delivered while the connection closes.
        connection.local.worker.unsubscribe_all(conn);
        interrupt(connection);
        P::revoked_reason(reason)
    })
}

fn reauthorize<P: Protocol>(connection: &Connection<P>, conn: &Rc<Conn>) -> Result<(), String> {
    let local = &connection.local;
    let config = connection.local.front.config.load();
    let endpoint = P::endpoint(&config, &connection.info);
    let renewed = connection.session.borrow_mut().connected().map(|connected| {
        endpoint
            .recheck(&local.front.access, connected)
            .map(|()| Principal::clone(connected))
    });
    match renewed {
        None => return Ok(()),
        Some(Ok(principal)) => local.worker.set_principal(conn, &principal),
        Some(Err(AuthError::Credentials)) => {
            return Err("user was deleted or its credentials changed or were revoked".to_owned());
        }
        Some(Err(error)) => return Err(error.to_string()),
    }
    connection.schedule_expiry(conn);
    P::reauthorize(connection, conn)
}
