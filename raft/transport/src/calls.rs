//! The sending side of a stream to a peer: one-way messages, and calls that await responses.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use mainstem_rpc::cluster::{Frames, Greeting};
use mainstem_rpc::{Body, Frame};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::{CallError, SendError};
use crate::outbox::Outbox;

/// Maximum calls per stream that await a response.
const MAX_CALLS: usize = 65_536;

/// The outgoing queue and pending calls of one stream to a peer.
pub struct Calls {
    state: Mutex<CallsState>,
}

struct CallsState {
    outbox: Outbox,
    pending: BTreeMap<u64, Call>,
    /// The last time the connection transferred data.
    progress_at: Instant,
    /// The newest call with a response. Requests arrive in order, so all earlier ones have been delivered.
    last_answered_call: u64,
}

struct Call {
    reply: oneshot::Sender<Result<Bytes, CallError>>,
    /// The time the request was known to be delivered. Later traffic does not count as progress of this call.
    delivered_at: Option<Instant>,
}

impl CallsState {
    fn on_response(&mut self, frame: Frame) {
        if frame.call > self.last_answered_call {
            for (_, call) in self.pending.range_mut(self.last_answered_call..frame.call) {
                call.delivered_at = Some(self.progress_at);
            }
            self.last_answered_call = frame.call;
        }
        let Some(call) = self.pending.remove(&frame.call) else {
            return;
        };
        let reply = if frame.lost {
            Err(CallError::Lost)
        } else {
            Ok(frame.body.into_bytes())
        };
        // The caller may have just timed out.
        let _ = call.reply.send(reply);
    }

    fn last_progress_at(&self, number: u64) -> Instant {
        let delivered_at = self.pending.get(&number).and_then(|call| call.delivered_at);
        delivered_at.unwrap_or(self.progress_at)
    }
}

impl Calls {
    pub fn new(max_bytes: usize, greeting: Greeting) -> Arc<Calls> {
        Arc::new(Calls {
            state: Mutex::new(CallsState {
                outbox: Outbox::new(max_bytes, greeting),
                pending: BTreeMap::new(),
                progress_at: Instant::now(),
                last_answered_call: 0,
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, CallsState> {
        self.state.lock()
    }

    pub fn send(&self, body: Body) -> Result<(), SendError> {
        self.lock().outbox.push(body, false, |_| 0).map(drop)
    }

    pub fn call(self: &Arc<Calls>, body: Body) -> Result<PendingCall, CallError> {
        let mut state = self.lock();
        if state.pending.len() >= MAX_CALLS {
            return Err(CallError::Full);
        }
        let number = state.outbox.push(body, false, |number| number)?;
        let (reply, response) = oneshot::channel();
        state.pending.insert(
            number,
            Call {
                reply,
                delivered_at: None,
            },
        );
        Ok(PendingCall {
            calls: self.clone(),
            number,
            response,
        })
    }

    /// Passes responses to their callers. An empty batch is the peer's report that it is still receiving data.
    pub fn on_frames(&self, frames: Vec<Frame>) {
        let mut state = self.lock();
        state.progress_at = Instant::now();
        frames.into_iter().for_each(|frame| state.on_response(frame));
    }

    /// Records that the connection is transferring data.
    pub fn on_progress(&self) {
        let mut state = self.lock();
        state.progress_at = Instant::now();
        state.outbox.report_progress();
    }

    /// Fails all pending calls after the stream has closed.
    pub fn close(&self) {
        let (pending, unsent) = {
            let mut state = self.lock();
            let unsent = state.outbox.close();
            (std::mem::take(&mut state.pending), unsent)
        };
        for (number, Call { reply, .. }) in pending {
            let error = match unsent.binary_search(&number) {
                Ok(_) => CallError::Unreachable,
                Err(_) => CallError::Lost,
            };
            let _ = reply.send(Err(error));
        }
    }

    pub fn poll_frames(&self, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        self.lock().outbox.poll_frames(cx)
    }

    /// Returns the queued bytes and the number of pending calls.
    pub fn backlog(&self) -> (usize, usize) {
        let state = self.lock();
        (state.outbox.bytes(), state.pending.len())
    }
}

/// A submitted call. Dropping it does not cancel the request.
pub struct PendingCall {
    calls: Arc<Calls>,
    number: u64,
    response: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl PendingCall {
    /// Waits for the response. On a timeout, a request that is still queued is withdrawn.
    pub fn wait(mut self, timeout: Duration) -> impl Future<Output = Result<Bytes, CallError>> + Send {
        let mut deadline = Instant::now() + timeout;
        async move {
            loop {
                if let Ok(reply) = tokio::time::timeout_at(deadline, &mut self.response).await {
                    return reply.unwrap_or(Err(CallError::Lost));
                }
                let mut state = self.calls.lock();
                deadline = state.last_progress_at(self.number) + timeout;
                if deadline <= Instant::now() {
                    state.outbox.withdraw(self.number);
                    return Err(CallError::TimedOut);
                }
            }
        }
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.calls.lock().pending.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_extends_a_call_until_it_is_delivered() {
        let second = Duration::from_secs(1);
        let calls = Calls::new(1 << 20, Greeting::default());
        let call = || tokio::spawn(calls.call(Body::default()).unwrap().wait(2 * second));
        let ignored = call();
        let response = call();
        let transfer = async || {
            for _ in 0..10 {
                tokio::time::sleep(second).await;
                calls.on_frames(Vec::new());
            }
        };
        transfer().await;
        assert!(!ignored.is_finished());
        calls.on_frames(vec![Frame {
            call: 2,
            ..Frame::default()
        }]);
        assert_eq!(response.await.unwrap(), Ok(Bytes::new()));
        transfer().await;
        assert!(ignored.is_finished());
        assert_eq!(ignored.await.unwrap(), Err(CallError::TimedOut));
    }
}
