//! Frames that wait to be sent on one stream.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use mainstem_rpc::cluster::{Frames, Greeting};
use mainstem_rpc::{Body, Frame, MAX_BODY_BYTES};

use crate::error::SendError;

/// Frames that wait are sent together, up to about this many bytes: many small ones cost one write.
const TOGETHER_BYTES: usize = 256 << 10;

/// What a frame costs besides its body.
pub const FRAME_BYTES: usize = 64;

/// Frames in order, bounded in bytes.
pub struct Outbox {
    max_bytes: usize,
    bytes: usize,
    frames: VecDeque<(u64, Frame)>,
    /// Number of the next frame.
    next: u64,
    greeting: Option<Greeting>,
    /// A message is due even without frames: it tells the peer that its data is arriving.
    is_report_due: bool,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Outbox {
    /// The greeting goes first.
    pub fn new(max_bytes: usize, greeting: Greeting) -> Outbox {
        Outbox {
            max_bytes,
            bytes: 0,
            frames: VecDeque::new(),
            next: 1,
            greeting: Some(greeting),
            is_report_due: false,
            is_closed: false,
            waker: None,
        }
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Puts a frame behind the others. `call` is given the frame's number, and gives back what stands in it. A frame that
    /// is larger than the bound is taken when nothing else waits.
    pub fn push(&mut self, body: Body, lost: bool, call: impl FnOnce(u64) -> u64) -> Result<u64, SendError> {
        let length = body.len();
        if self.is_closed {
            return Err(SendError::Unreachable);
        }
        if length > MAX_BODY_BYTES {
            return Err(SendError::TooLarge);
        }
        let bytes = length + FRAME_BYTES;
        if self.bytes > 0 && self.bytes + bytes > self.max_bytes {
            return Err(SendError::Full);
        }
        let number = self.next;
        self.next += 1;
        self.bytes += bytes;
        let call = call(number);
        self.frames.push_back((number, Frame { call, body, lost }));
        self.wake();
        Ok(number)
    }

    /// Takes a frame back. Does nothing if it is on its way already.
    pub fn withdraw(&mut self, number: u64) {
        if let Ok(at) = self.frames.binary_search_by_key(&number, |(number, _)| *number)
            && let Some((_, frame)) = self.frames.remove(at)
        {
            self.bytes -= frame.body.len() + FRAME_BYTES;
        }
    }

    /// Nothing is taken or sent from now on. Gives the numbers of what was not sent.
    pub fn close(&mut self) -> Vec<u64> {
        self.is_closed = true;
        self.bytes = 0;
        self.wake();
        self.frames.drain(..).map(|(number, _)| number).collect()
    }

    pub fn report_progress(&mut self) {
        self.is_report_due = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// What is to be sent next; `None` when closed.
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
        if !std::mem::take(&mut self.is_report_due) && self.frames.is_empty() {
            self.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(Frames {
            greeting: None,
            frames: self.take(),
        }))
    }

    fn take(&mut self) -> Vec<Frame> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some((_, frame)) = self.frames.front() {
            let length = frame.body.len() + FRAME_BYTES;
            if bytes > 0 && bytes + length > TOGETHER_BYTES {
                break;
            }
            bytes += length;
            taken.extend(self.frames.pop_front().map(|(_, frame)| frame));
        }
        self.bytes -= bytes;
        taken
    }
}
