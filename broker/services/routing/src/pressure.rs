//! Backpressure that pauses only the publishers of a destination that cannot keep up.

use std::sync::Arc;

use mainstem_core::{Node, Run, Source, Tap, crossing};
use mainstem_streams::StreamRef;

/// A connection of this node.
#[derive(Clone, Copy)]
pub(crate) struct LocalClient {
    pub(crate) worker: usize,
    pub(crate) conn: u64,
}

impl LocalClient {
    pub(crate) fn from_source(source: Source) -> Option<Self> {
        let (worker, conn) = match source.conn {
            0 => crossing::requester()?,
            conn => (source.node == 0).then_some((source.worker, conn))?,
        };
        Some(Self { worker, conn })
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
    fn take(&self, _: Source, _: &Run<'_>) {}

    fn is_full(&self) -> bool {
        self.0.is_full()
    }
}

struct BackpressureTap(StreamRef);

impl Tap for BackpressureTap {
    fn take(&self, _: Source, _: &Run<'_>) {}

    fn is_full(&self) -> bool {
        self.0.is_full()
    }
}
