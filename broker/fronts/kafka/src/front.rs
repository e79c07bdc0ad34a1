//! State shared by all Kafka connections.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use front_common::connection_registry::Registry;
use front_common::ports::ListenAddrs;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_identity::Directory;
use mainstem_record::{Batch, Native};
use mainstem_streams::{CallResponse, Published, Streams};
use mainstem_topics::routes::TopicRoutes;
use mainstem_topics::{Topics, calls, count, records};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::admin::brokers::Brokers;
use crate::config::KafkaConfig;
use crate::connection::colocation::Colocation;
use crate::consume::fetch_session::FetchSessions;
use crate::listener::Listener;
use crate::share::session::ShareSessions;

/// Shared state of the Kafka frontend.
#[derive(SendSync)]
pub struct Front {
    pub config: ArcSwap<KafkaConfig>,
    pub(crate) node: Arc<Node>,
    pub(crate) access: Arc<Access>,
    pub(crate) directory: OnceLock<Arc<Directory>>,
    pub(crate) counts: Counts,
    pub connections: Arc<Registry>,
    pub(crate) brokers: Arc<Brokers>,
    pub(crate) fetch_sessions: Arc<FetchSessions>,
    pub(crate) share_sessions: Arc<ShareSessions>,
    /// The node's zone, advertised as the broker's rack.
    pub(crate) rack: Option<String>,
    topics: ArcSwapOption<Topics>,
    pub(crate) colocation: ArcSwapOption<Colocation>,
    /// The background tasks of the topic service and of `brokers`.
    tasks: Mutex<JoinSet<()>>,
    /// Bound addresses, indexed by [`Listener`].
    listening: [ArcSwap<ListenAddrs>; 2],
    /// Set to true on shutdown. Receivers are also notified on each configuration reload.
    pub(crate) stopping: watch::Sender<bool>,
    /// Whether `stopping` stands for maintenance or removal, and not for a shutdown.
    pub(crate) is_out_of_service: AtomicBool,
}

/// Counters since startup, and the number of open connections.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) open: AtomicUsize,
    pub(crate) connections: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub(crate) topics: Arc<mainstem_topics::Counts>,
}

impl Front {
    pub fn new(node: Arc<Node>, config: KafkaConfig, access: Arc<Access>, rack: Option<String>) -> Self {
        Self {
            config: ArcSwap::from_pointee(config),
            node,
            access,
            directory: OnceLock::new(),
            counts: Counts::default(),
            connections: Arc::default(),
            brokers: Arc::default(),
            fetch_sessions: Arc::default(),
            share_sessions: Arc::default(),
            rack,
            topics: ArcSwapOption::empty(),
            colocation: ArcSwapOption::empty(),
            tasks: Mutex::default(),
            listening: Default::default(),
            stopping: watch::Sender::default(),
            is_out_of_service: AtomicBool::new(false),
        }
    }

    /// Enables the requests that manage ACLs, SCRAM credentials and quotas.
    pub fn set_directory(&self, directory: Arc<Directory>) {
        self.directory.get_or_init(|| directory);
    }

    /// Starts the topic service on `streams`, or stops it on `None`. Must be called on the runtime that serves connections.
    pub fn set_streams(&self, streams: Option<(Arc<Streams>, Arc<TopicRoutes>)>) {
        let options = self.config.load().topic_options();
        let colocation = streams.as_ref().and_then(|(streams, _)| Colocation::new(streams));
        self.colocation.store(colocation.map(Arc::new));
        let mut tasks = JoinSet::new();
        let topics = streams.map(|(streams, routes)| {
            let topics = Topics::new(
                Arc::clone(&streams),
                routes,
                options,
                Arc::clone(&self.counts.topics),
            );
            tasks = topics.start();
            if streams.is_clustered() && self.config.load().enabled {
                tasks.spawn(Arc::clone(&self.brokers).track_peers(streams));
            }
            topics
        });
        *self.tasks.lock() = tasks;
        self.topics.store(topics);
    }

    pub fn topics(&self) -> Option<Arc<Topics>> {
        self.topics.load_full()
    }

    pub(crate) fn listening(&self, listener: Listener) -> ListenAddrs {
        ListenAddrs::clone(&self.listening[listener as usize].load())
    }

    pub(crate) fn set_listening(&self, listener: Listener, listening: ListenAddrs) {
        self.listening[listener as usize].store(Arc::new(listening));
    }

    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published): passes publish outcomes to the topic
    /// service.
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        if let Some(topics) = &*self.topics.load() {
            topics.published(outcomes);
        }
    }

    /// Implements [`StreamEvents::unpack`](mainstem_streams::StreamEvents::unpack): visits a Kafka batch's records as native
    /// messages, and counts the unreadable ones.
    pub fn unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) {
        count(
            &self.counts.topics.unreadable,
            records::unpack(batch, from, visit),
        );
    }

    /// Implements [`StreamEvents::try_unpack`](mainstem_streams::StreamEvents::try_unpack), and counts the unreadable records.
    pub fn try_unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) -> bool {
        let skipped = records::try_unpack(batch, from, visit);
        count(&self.counts.topics.unreadable, skipped.unwrap_or_default());
        skipped.is_some()
    }

    /// Handles a request from another node.
    pub fn handle_peer_request(self: &Arc<Self>, request: Bytes) -> CallResponse {
        let topics = self.topics();
        // Without addresses, the other nodes treat this one as down.
        let address = if *self.stopping.borrow() {
            calls::AdvertisedListeners::default()
        } else {
            self.advertised()
        };
        Box::pin(async move { calls::handle_peer_request(topics.as_deref(), &address, &request).await })
    }
}
