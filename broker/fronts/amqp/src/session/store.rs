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

use crate::session::departures::Departures;
use crate::session::presence;

pub struct Store {
    backend: Backend,
    pub(crate) departures: Arc<Departures>,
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
        let store = Arc::new(Self {
            backend: Backend {
                node: Arc::clone(node),
                streams,
                queues,
                topologies,
                runtime,
            },
            departures: Arc::default(),
        });
        store.runtime.spawn(presence::sweep(Arc::downgrade(&store)));
        store
    }
}

/// Longer header blocks need format 4.
pub(crate) const MAX_SHORT_BLOCK_BYTES: usize = u16::MAX as usize;

pub(crate) fn message<'a>(
    store: Option<&Store>,
    subject: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
) -> Publish<'a> {
    let is_long = headers.len() > MAX_SHORT_BLOCK_BYTES
        && store.is_some_and(|store| store.streams.try_level_4().is_some());
    let native = Native {
        origin: Origin::AMQP,
        subject,
        headers,
        properties: if is_long { Native::LONG_HEADERS } else { b"" },
        payload,
    };
    Publish {
        conditions: Conditions::default(),
        record: Record::Native(native),
    }
}
