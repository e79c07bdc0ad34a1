//! Backpressure that pauses only the publishers of a destination that cannot keep up.

use std::sync::Arc;

use mainstem_core::{ImportContext, Node, Run, Source, Tap};
use mainstem_streams::StreamRef;

/// A connection of this node.
#[derive(Clone, Copy)]
pub(crate) struct LocalClient {
    pub(crate) worker: usize,
    pub(crate) conn: u64,
}

impl LocalClient {
    /// The connection that published a tap's run, in this account or through a service import, if it is on this node.
    pub(crate) fn from_source(source: Source, import: Option<&ImportContext<'_>>) -> Option<Self> {
        let Source {
            node, worker, conn, ..
        } = match import {
            Some(import) => import.requester?,
            None => source,
        };
        (node == 0 && conn != 0).then_some(Self { worker, conn })
    }

    pub(crate) fn pause_while_full(self, node: &Node, stream: StreamRef) {
        node.call(self.worker, move |worker| {
            if let Some(conn) = worker.conn(self.conn) {
                conn.pause_while_full(Arc::new(BackpressureTap(stream)));
            }
        });
    }
}

/// Full while the queue of a worker or a peer is over its limit.
pub(crate) struct NodeBackpressure(pub(crate) Arc<Node>);

impl Tap for NodeBackpressure {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, _: &Run<'_>) {}

    fn is_full(&self) -> bool {
        self.0.is_full()
    }
}

struct BackpressureTap(StreamRef);

impl Tap for BackpressureTap {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, _: &Run<'_>) {}

    fn is_full(&self) -> bool {
        self.0.is_full()
    }
}
