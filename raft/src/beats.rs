//! Coalesces the heartbeats of all groups to one peer into a single request.

use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{CallError, NodeId, Service, Transport};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::wire::{self, Answered, Appended, Ask, Beat};

/// Time that a heartbeat waits for those of other groups. Small compared with the heartbeat interval.
const TOGETHER: Duration = Duration::from_millis(20);

type Outcome = Result<Answered<Appended>, CallError>;

/// Batches the heartbeats for one peer.
pub struct Beats {
    peer: NodeId,
    transport: Arc<Transport>,
    waiting: Mutex<Vec<(Beat, Duration, oneshot::Sender<Outcome>)>>,
}

impl Beats {
    pub fn new(peer: NodeId, transport: Arc<Transport>) -> Arc<Beats> {
        Arc::new(Beats {
            peer,
            transport,
            waiting: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Beat, Duration, oneshot::Sender<Outcome>)>> {
        self.waiting.lock()
    }

    /// Queues a heartbeat for the next batch and waits for its response. `is_urgent` sends the batch immediately.
    pub async fn beat(self: &Arc<Beats>, beat: Beat, timeout: Duration, is_urgent: bool) -> Outcome {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.lock();
            waiting.push((beat, timeout, answer));
            waiting.len() == 1
        };
        if is_urgent {
            self.flush();
        } else if is_first {
            let beats = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(TOGETHER).await;
                beats.flush();
            });
        }
        answered.await.unwrap_or(Err(CallError::Lost))
    }

    /// Sends all queued heartbeats in one request.
    pub fn flush(&self) {
        let waiting = std::mem::take(&mut *self.lock());
        let Some(timeout) = waiting.iter().map(|(_, timeout, _)| *timeout).min() else {
            return;
        };
        let (beats, answers): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .map(|(beat, _, answer)| (beat, answer))
            .unzip();
        let body = wire::encode_ask(&Ask::Beats(beats));
        let call = self.transport.call(self.peer, Service::Beat, body, timeout);
        tokio::spawn(async move {
            let outcomes = call
                .await
                .map(|body| wire::decode_answer::<Vec<Answered<Appended>>>(&body));
            match outcomes {
                Ok(Ok(Ok(outcomes))) => {
                    for (outcome, answer) in outcomes.into_iter().zip(answers) {
                        // The caller may have stopped waiting.
                        let _ = answer.send(Ok(outcome));
                    }
                }
                Ok(Ok(Err(refusal))) => say(answers, &Ok(Err(refusal))),
                Ok(Err(_)) => say(answers, &Err(CallError::Lost)),
                Err(error) => say(answers, &Err(error)),
            }
        });
    }
}

fn say(answers: Vec<oneshot::Sender<Outcome>>, outcome: &Outcome) {
    for answer in answers {
        let _ = answer.send(outcome.clone());
    }
}
