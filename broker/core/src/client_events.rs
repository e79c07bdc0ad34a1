//! Passes connect, disconnect and failed-login events from all protocol frontends to the observer that publishes them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::account::Account;
use crate::auth::Principal;
use crate::conn::Traffic;

#[derive(Clone, Copy)]
pub enum ClientEvent<'a> {
    Connect(&'a Account),
    Disconnect(&'a Account),
    LoginFailure,
}

/// The client's details in a connection event. The strings hold no credentials, and have a bounded length.
#[derive(Clone)]
pub struct ClientDetails {
    /// The connection's ID, or 0 if it is unknown.
    pub id: u64,
    pub host: IpAddr,
    pub since: SystemTime,
    /// The name of the client's protocol or API, in lower case.
    pub protocol: &'static str,
    pub is_websocket: bool,
    /// The client's authenticated identity, or `None` if it is not logged in.
    pub principal: Option<Principal>,
    /// The user that the client claims to be, if there is no principal.
    pub user: String,
    /// The client ID or connection name.
    pub name: String,
    /// The name and version of the client's library or protocol.
    pub software: [String; 2],
    pub rtt: Option<Duration>,
    pub traffic: Traffic,
    /// Why the connection ended; empty while it is open.
    pub reason: String,
}

impl ClientDetails {
    pub fn new(protocol: &'static str, host: IpAddr, since: SystemTime) -> Self {
        Self {
            id: 0,
            host: host.to_canonical(),
            since,
            protocol,
            is_websocket: false,
            principal: None,
            user: String::new(),
            name: String::new(),
            software: Default::default(),
            rtt: None,
            traffic: Traffic::default(),
            reason: String::new(),
        }
    }
}

pub trait ClientObserver: Send + Sync + 'static {
    /// Handles a client event on the connection's thread, and must not block. Calls `describe` only if the event is needed.
    fn observe(&self, event: ClientEvent<'_>, describe: &dyn Fn() -> ClientDetails);
}

#[derive(Default)]
pub struct ClientEvents {
    observer: OnceLock<Box<dyn ClientObserver>>,
    refused_logins: Mutex<BTreeMap<&'static str, u64>>,
}

impl ClientEvents {
    /// Installs the observer of client events. Only the first call has an effect.
    pub fn set_observer(&self, observer: impl ClientObserver) {
        self.observer.get_or_init(|| Box::new(observer));
    }

    /// Counts a refused login, and reports it to the observer.
    pub fn report_refused_login(&self, protocol: &'static str, describe: impl Fn() -> ClientDetails) {
        *self.refused_logins.lock().entry(protocol).or_default() += 1;
        self.report(ClientEvent::LoginFailure, describe);
    }

    /// The number of refused logins of each protocol that has had any.
    pub fn refused_logins(&self) -> BTreeMap<&'static str, u64> {
        self.refused_logins.lock().clone()
    }

    pub fn report(&self, event: ClientEvent<'_>, describe: impl Fn() -> ClientDetails) {
        if let Some(observer) = self.observer.get() {
            observer.observe(event, &describe);
        }
    }
}
