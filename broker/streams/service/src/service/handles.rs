//! The handles that divide the API of [`Streams`] by subject. Each is only a reference to the service.
//!
//! Their methods take `self` by value, so a future can outlive the expression that created its handle. The future of a
//! `#[crate::boxed]` method may borrow only for the lifetimes of its reference parameters, so one of those names the handle's
//! lifetime `'a`. A method without a reference parameter returns a `BoxFuture<'a, _>` instead.

use crate::Streams;

/// Stores messages, transaction markers and forwarding positions in streams, and waits for the outcome. Client publishes use
/// a [`PublishBatch`](crate::PublishBatch) instead.
#[derive(Clone, Copy)]
pub struct Publishing<'a> {
    pub(crate) streams: &'a Streams,
}

/// Reads stored messages and their state from this node's replicas, without a consumer.
#[derive(Clone, Copy)]
pub struct Reads<'a> {
    pub(crate) streams: &'a Streams,
}

/// Creates, changes and describes consumers, and passes pull requests and acknowledgements to them.
#[derive(Clone, Copy)]
pub struct Consumers<'a> {
    pub(crate) streams: &'a Streams,
}

/// This node's access to its cluster: nodes, groups and their leaders, format versions, the directory, and calls to other
/// nodes. It also works on a standalone node.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub(crate) streams: &'a Streams,
}

impl Streams {
    #[inline]
    pub fn publishing(&self) -> Publishing<'_> {
        Publishing { streams: self }
    }

    #[inline]
    pub fn reads(&self) -> Reads<'_> {
        Reads { streams: self }
    }

    #[inline]
    pub fn consumers(&self) -> Consumers<'_> {
        Consumers { streams: self }
    }

    #[inline]
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster { streams: self }
    }
}
