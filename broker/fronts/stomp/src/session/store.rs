//! The front's way to streams.

use std::ops::Deref;
use std::sync::Arc;

use mainstem_core::Node;
use mainstem_exchanges::Topologies;
use mainstem_queues::{Backend, Queues};
use mainstem_streams::Streams;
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
