//! The send queue of one stream.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use mainstem_rpc::cluster::{Frames, Greeting};
use mainstem_rpc::{Body, Frame, MAX_BODY_BYTES};

use crate::error::SendError;

/// Queued frames are batched up to about this size, so that many small ones cost one write.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// Overhead counted for each frame in addition to its body.
pub const FRAME_OVERHEAD_BYTES: usize = 64;

/// A FIFO queue of frames, limited in bytes.
pub struct Outbox {
    max_bytes: usize,
    bytes: usize,
    frames: VecDeque<(u64, Frame)>,
    /// Number of the next frame.
    next_frame_number: u64,
    greeting: Option<Greeting>,
    /// An empty batch must be sent even if no frames are queued, to show the peer that its data is arriving.
    is_progress_report_due: bool,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Outbox {
    /// Creates a queue that sends `greeting` before any frame.
    pub fn new(max_bytes: usize, greeting: Greeting) -> Outbox {
        Outbox {
            max_bytes,
            bytes: 0,
            frames: VecDeque::new(),
            next_frame_number: 1,
            greeting: Some(greeting),
            is_progress_report_due: false,
            is_closed: false,
            waker: None,
        }
    }

    /// Total size of the queued frames.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a frame and returns its number. `call` maps that number to the frame's call ID. A frame larger than the limit is
    /// accepted only into an empty queue.
    pub fn push(&mut self, body: Body, lost: bool, call: impl FnOnce(u64) -> u64) -> Result<u64, SendError> {
        let length = body.len();
        if self.is_closed {
            return Err(SendError::Unreachable);
        }
        if length > MAX_BODY_BYTES {
            return Err(SendError::TooLarge);
        }
        let bytes = length + FRAME_OVERHEAD_BYTES;
        if self.bytes > 0 && self.bytes + bytes > self.max_bytes {
            return Err(SendError::Full);
        }
        let number = self.next_frame_number;
        self.next_frame_number += 1;
        self.bytes += bytes;
        let call = call(number);
        self.frames.push_back((number, Frame { call, body, lost }));
        self.wake();
        Ok(number)
    }

    /// Removes a frame from the queue, unless it has already been sent.
    pub fn withdraw(&mut self, number: u64) {
        if let Ok(at) = self.frames.binary_search_by_key(&number, |(number, _)| *number)
            && let Some((_, frame)) = self.frames.remove(at)
        {
            self.bytes -= frame.body.len() + FRAME_OVERHEAD_BYTES;
        }
    }

    /// Closes the queue and returns the numbers of the unsent frames.
    pub fn close(&mut self) -> Vec<u64> {
        self.is_closed = true;
        self.bytes = 0;
        self.wake();
        self.frames.drain(..).map(|(number, _)| number).collect()
    }

    pub fn report_progress(&mut self) {
        self.is_progress_report_due = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Polls for the next batch to send. Returns `None` once closed.
    pub fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        if self.is_closed {
            return Poll::Ready(None);
        }
        if let Some(greeting) = self.greeting.take() {
            return Poll::Ready(Some(Frames {
                greeting: Some(greeting),
                frames: Vec::new(),
            }));
        }
        if !std::mem::take(&mut self.is_progress_report_due) && self.frames.is_empty() {
            self.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(Frames {
            greeting: None,
            frames: self.take_batch(),
        }))
    }

    fn take_batch(&mut self) -> Vec<Frame> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some((_, frame)) = self.frames.front() {
            let length = frame.body.len() + FRAME_OVERHEAD_BYTES;
            if bytes > 0 && bytes + length > MAX_BATCH_BYTES {
                break;
            }
            bytes += length;
            batch.extend(self.frames.pop_front().map(|(_, frame)| frame));
        }
        self.bytes -= bytes;
        batch
    }
}
