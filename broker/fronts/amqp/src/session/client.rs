//! A client whose connection is open, and what it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use front_queues::consumers::Readers;
use mainstem_core::auth::{Connected, Principal};
use mainstem_exchanges::Topology;
use mainstem_routing::Routes;

use crate::consume::deliver::Reader;
use crate::consume::get::Getting;
use crate::publish::awaited::Awaited;
use crate::session::channel::Channel;

pub(crate) struct Client {
    pub(crate) principal: Connected,
    /// As the client calls its account.
    pub(crate) vhost: Box<str>,
    pub(crate) max_frame_bytes: usize,
    pub(crate) max_channels: u16,
    /// It knows that consumers can be cancelled by the broker.
    pub(crate) hears_cancel: bool,
    /// It knows that it can be told to wait.
    pub(crate) hears_blocked: bool,
    pub(crate) channels: BTreeMap<u16, Channel>,
    /// Of all channels, by numbers of their own.
    pub(crate) readers: Readers<Reader>,
    /// Publishes and transactions whose outcome is to come.
    pub(crate) awaited: Awaited,
    pub(crate) getting: Option<Getting>,
    /// Its account's exchanges, once it has used one.
    pub(crate) topology: Option<Arc<Topology>>,
    pub(crate) routes: Option<Arc<Routes>>,
    /// Queues that go with the connection.
    pub(crate) exclusive: Vec<Box<str>>,
}

/// What both sides agreed on before the client chose its virtual host.
#[derive(Clone)]
pub(crate) struct Tuned {
    pub(crate) principal: Principal,
    pub(crate) hears_cancel: bool,
    pub(crate) hears_blocked: bool,
    pub(crate) max_channels: u16,
    pub(crate) max_frame_bytes: usize,
    pub(crate) heartbeat: Option<Duration>,
}

impl Client {
    pub(crate) fn new(principal: Connected, tuned: &Tuned, vhost: &str) -> Self {
        Self {
            principal,
            vhost: vhost.into(),
            max_frame_bytes: tuned.max_frame_bytes,
            max_channels: tuned.max_channels,
            hears_cancel: tuned.hears_cancel,
            hears_blocked: tuned.hears_blocked,
            channels: BTreeMap::new(),
            readers: Readers::default(),
            awaited: Awaited::default(),
            getting: None,
            topology: None,
            routes: None,
            exclusive: Vec::new(),
        }
    }

    /// Its next frames have to wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.getting.is_some() || self.awaited.holds_up()
    }
}
