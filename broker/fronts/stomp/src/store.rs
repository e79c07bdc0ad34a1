//! The front's way to streams.

use std::sync::Arc;

use mainstem_core::Node;
use mainstem_queues::Queues;
use mainstem_record::{Native, Origin, Record};
use mainstem_streams::Streams;
use mainstem_streams::command::{Conditions, Publish};
use mainstem_topology::Topologies;
use tokio::runtime::Handle;

use crate::tend;
use crate::tickets::Tickets;

pub struct Store {
    pub(crate) node: Arc<Node>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) topologies: Arc<Topologies>,
    pub(crate) runtime: Handle,
    pub(crate) tickets: Arc<Tickets>,
}

impl Store {
    /// Tasks are run by `runtime`.
    pub fn new(
        node: &Arc<Node>,
        (streams, queues, topologies): (Arc<Streams>, Arc<Queues>, Arc<Topologies>),
        tickets: Arc<Tickets>,
        runtime: Handle,
    ) -> Arc<Self> {
        let store = Arc::new(Self {
            node: Arc::clone(node),
            streams,
            queues,
            topologies,
            runtime,
            tickets,
        });
        store.runtime.spawn(tend::run(Arc::downgrade(&store)));
        store
    }
}

pub(crate) fn message<'a>(subject: &'a [u8], headers: &'a [u8], payload: &'a [u8]) -> Publish<'a> {
    let native = Native {
        origin: Origin::STOMP,
        subject,
        headers,
        properties: b"",
        payload,
    };
    Publish {
        conditions: Conditions::default(),
        record: Record::Native(native),
    }
}
