//! Coalesces the heartbeats of all groups to one peer into a single request.

use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{CallError, NodeId, Service, Transport};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::wire::{self, AppendResponse, ControlRequest, Heartbeat, PeerResult};

/// Time that a heartbeat waits for those of other groups. Small compared with the heartbeat interval.
const BATCH_DELAY: Duration = Duration::from_millis(20);

type Outcome = Result<PeerResult<AppendResponse>, CallError>;

/// Batches the heartbeats for one peer.
pub struct HeartbeatBatcher {
    peer: NodeId,
    transport: Arc<Transport>,
    queued: Mutex<Vec<(Heartbeat, Duration, oneshot::Sender<Outcome>)>>,
}

impl HeartbeatBatcher {
    pub fn new(peer: NodeId, transport: Arc<Transport>) -> Arc<HeartbeatBatcher> {
        Arc::new(HeartbeatBatcher {
            peer,
            transport,
            queued: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Heartbeat, Duration, oneshot::Sender<Outcome>)>> {
        self.queued.lock()
    }

    /// Queues a heartbeat for the next batch and waits for its response. `is_urgent` sends the batch immediately.
    pub async fn send_heartbeat(
        self: &Arc<HeartbeatBatcher>,
        heartbeat: Heartbeat,
        timeout: Duration,
        is_urgent: bool,
    ) -> Outcome {
        let (reply, response) = oneshot::channel();
        let is_first = {
            let mut queued = self.lock();
            queued.push((heartbeat, timeout, reply));
            queued.len() == 1
        };
        if is_urgent {
            self.flush();
        } else if is_first {
            let batcher = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(BATCH_DELAY).await;
                batcher.flush();
            });
        }
        response.await.unwrap_or(Err(CallError::Lost))
    }

    /// Sends all queued heartbeats in one request.
    pub fn flush(&self) {
        let queued = std::mem::take(&mut *self.lock());
        let Some(timeout) = queued.iter().map(|(_, timeout, _)| *timeout).min() else {
            return;
        };
        let (heartbeats, replies): (Vec<_>, Vec<_>) = queued
            .into_iter()
            .map(|(heartbeat, _, reply)| (heartbeat, reply))
            .unzip();
        let body = wire::encode_control(&ControlRequest::Heartbeats(heartbeats));
        let call = self.transport.call(self.peer, Service::Beat, body, timeout);
        tokio::spawn(async move {
            let outcomes = call
                .await
                .map(|body| wire::decode_response::<Vec<PeerResult<AppendResponse>>>(&body));
            match outcomes {
                Ok(Ok(Ok(outcomes))) => {
                    for (outcome, reply) in outcomes.into_iter().zip(replies) {
                        // The caller may have stopped waiting.
                        let _ = reply.send(Ok(outcome));
                    }
                }
                Ok(Ok(Err(refusal))) => reply_to_all(replies, &Ok(Err(refusal))),
                Ok(Err(_)) => reply_to_all(replies, &Err(CallError::Lost)),
                Err(error) => reply_to_all(replies, &Err(error)),
            }
        });
    }
}

fn reply_to_all(replies: Vec<oneshot::Sender<Outcome>>, outcome: &Outcome) {
    for reply in replies {
        let _ = reply.send(*outcome);
    }
}
