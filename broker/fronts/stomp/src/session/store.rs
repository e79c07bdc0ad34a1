//! The front's way to streams.

use std::ops::Deref;
use std::sync::Arc;

use mainstem_core::Node;
use mainstem_queues::{Backend, Queues};
use mainstem_record::{Native, Origin, Record};
use mainstem_streams::Streams;
use mainstem_streams::command::{Conditions, Publish};
use mainstem_topology::Topologies;
use tokio::runtime::Handle;

pub struct Store {
    backend: Backend,
}

impl Deref for Store {
    type Target = Backend;

    fn deref(&self) -> &Backend {
        &self.backend
    }
}

impl Store {
    /// Tasks are run by `runtime`.
    pub fn new(
        node: &Arc<Node>,
        (streams, queues, topologies): (Arc<Streams>, Arc<Queues>, Arc<Topologies>),
        runtime: Handle,
    ) -> Arc<Self> {
        Arc::new(Self {
            backend: Backend {
                node: Arc::clone(node),
                streams,
                queues,
                topologies,
                runtime,
            },
        })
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
