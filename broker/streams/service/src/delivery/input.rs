//! The consumer engine's inbox, through which other threads send input to the engine.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::ConsumerEngine;
use super::quiesce::Quiescence;
use crate::command::{ConsumerId, StreamId};
use crate::handle::StreamRef;
use crate::queue::Queue;
use crate::types::{Ack, PullRequest};

/// Size of the engine's input queue at which senders get backpressure.
const BACKPRESSURE_BYTES: usize = 8 << 20;

/// Size of the engine's input queue at which pulls and acks are dropped, as if the network had lost them.
const DROP_INPUT_BYTES: usize = 64 << 20;

/// Fixed overhead charged for each queued input.
const INPUT_OVERHEAD_BYTES: usize = 128;

/// Identifies a consumer within a Raft group.
pub(crate) type ConsumerKey = (StreamId, ConsumerId);

/// A closure to run on the engine's task.
pub(crate) type Work = Box<dyn FnOnce(&mut ConsumerEngine) + Send>;

/// A request to the engine from a client or the stream service.
pub(crate) enum Input {
    Pull {
        stream: StreamRef,
        consumer: Box<str>,
        request: PullRequest,
    },
    Ack {
        stream: StreamId,
        consumer: Box<str>,
        ack: Ack,
    },
    FlowControl {
        stream: StreamId,
        consumer: Box<str>,
        id: u64,
        stored_seq: u64,
    },
    Run(Work),
}

/// Thread-safe handle to the input queue of one group's engine.
#[derive(Clone, Default)]
pub(crate) struct EngineInbox {
    queue: Arc<Queue<Input>>,
    pub(super) quiescence: Arc<watch::Sender<Quiescence>>,
}

impl EngineInbox {
    /// Whether the engine's input queue is so large that clients should get backpressure.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.waiting_bytes() >= BACKPRESSURE_BYTES
    }

    pub(crate) fn pull(&self, stream: &StreamRef, consumer: &str, request: PullRequest) {
        let bytes = request.reply.len();
        let stream = stream.clone();
        let consumer = Box::from(consumer);
        self.push(
            Input::Pull {
                stream,
                consumer,
                request,
            },
            bytes,
        );
    }

    pub(crate) fn ack(&self, stream: StreamId, consumer: &str, ack: Ack) {
        let bytes = ack.reply.as_ref().map_or(0, Bytes::len);
        let consumer = Box::from(consumer);
        self.push(
            Input::Ack {
                stream,
                consumer,
                ack,
            },
            bytes,
        );
    }

    pub(crate) fn flow_control(&self, stream: StreamId, consumer: &str, id: u64, stored_seq: u64) {
        let consumer = Box::from(consumer);
        self.push(
            Input::FlowControl {
                stream,
                consumer,
                id,
                stored_seq,
            },
            0,
        );
    }

    /// Runs `work` in the next iteration of the engine's event loop, unless the inbox is closed.
    pub(crate) fn run(&self, work: impl FnOnce(&mut ConsumerEngine) + Send + 'static) {
        if !self.queue.is_closed() {
            self.queue
                .push(Input::Run(Box::new(work)), INPUT_OVERHEAD_BYTES, &[]);
        }
    }

    /// Wakes the engine after the state machine has changed.
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    pub(crate) fn queue(&self) -> &Queue<Input> {
        &self.queue
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Discards the input left by the previous engine, and reopens the inbox for a new one.
    pub(crate) fn reopen(&self) {
        while self.queue.pop().is_some() {}
        self.queue.reopen();
    }

    fn push(&self, input: Input, bytes: usize) {
        if self.queue.waiting_bytes() < DROP_INPUT_BYTES && !self.queue.is_closed() {
            self.queue.push(input, INPUT_OVERHEAD_BYTES + bytes, &[]);
        }
    }
}
