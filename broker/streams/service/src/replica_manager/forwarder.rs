//! Forwards the acknowledgements and pull requests that reach a non-leader to the group's leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::replica::Replica;
use crate::delivery::Input;
use crate::events::{Status, StreamEvents, Target};
use crate::handle::ConsumerRef;
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::proposer::LeaderRoute;
use crate::registry::Registry;
use crate::types::{ConsumerInput, PullRequest};

/// Maximum inputs per group that wait for a leader. Further ones are dropped, as if lost by the network.
const MAX_PENDING: usize = 65_536;

/// Delay before forwarding, so that two nodes that each consider the other the leader do not spin.
const FORWARD_DELAY: Duration = Duration::from_millis(5);

/// Forwards the contents of one group's engine inbox to its leader.
pub(crate) struct AckForwarder {
    route: Arc<LeaderRoute>,
    events: Arc<dyn StreamEvents>,
    permits: Arc<Semaphore>,
}

impl AckForwarder {
    pub(crate) fn new(route: Arc<LeaderRoute>, events: Arc<dyn StreamEvents>) -> Self {
        Self {
            route,
            events,
            permits: Arc::new(Semaphore::new(MAX_PENDING)),
        }
    }

    /// Drains the inbox. Inputs for the local engine only are dropped, which closes their reply channels.
    pub(crate) fn drain(&self, replica: &Replica, registry: &Registry) {
        let mut inputs = Vec::new();
        while let Some(input) = replica.inbox.queue().pop() {
            inputs.extend(to_forwardable_input(input, registry));
        }
        if !inputs.is_empty() {
            self.forward(inputs);
        }
    }

    fn forward(&self, mut inputs: Vec<(ConsumerRef, ConsumerInput)>) {
        inputs.truncate(self.permits.available_permits());
        let count = u32::try_from(inputs.len()).unwrap_or(u32::MAX);
        let Ok(permits) = Arc::clone(&self.permits).try_acquire_many_owned(count) else {
            return;
        };
        let route = Arc::clone(&self.route);
        let events = Arc::clone(&self.events);
        tokio::spawn(async move {
            tokio::time::sleep(FORWARD_DELAY).await;
            let elected = tokio::time::timeout(LEADER_TIMEOUT, route.wait_for_leader()).await;
            for (consumer, input) in inputs {
                match input {
                    input if elected.is_ok() => events.forward_to_leader(&consumer, input),
                    ConsumerInput::Pull(request) => reject_pull(&*events, &consumer, request),
                    // Dropped: the message will be redelivered and acknowledged again.
                    ConsumerInput::Ack(_) => {}
                }
            }
            drop(permits);
        });
    }
}

/// Ends a pull request for lack of a leader, with a status that makes the client retry.
fn reject_pull(events: &dyn StreamEvents, consumer: &ConsumerRef, request: PullRequest) {
    let to = Target {
        account: Arc::clone(consumer.stream().account()),
        subject: request.reply,
    };
    let status = Status::LeadershipChange {
        messages: request.batch.max(1),
        bytes: request.max_bytes,
    };
    events.send_status(&to, consumer, &status);
}

fn to_forwardable_input(input: Input, registry: &Registry) -> Option<(ConsumerRef, ConsumerInput)> {
    match input {
        Input::Pull {
            stream,
            consumer,
            request,
        } => Some((
            ConsumerRef::new(stream, consumer.into()),
            ConsumerInput::Pull(request),
        )),
        Input::Ack {
            stream,
            consumer,
            ack,
        } => {
            let stream = registry.by_id(stream)?;
            Some((ConsumerRef::new(stream, consumer.into()), ConsumerInput::Ack(ack)))
        }
        Input::FlowControl { .. } | Input::Run(_) => None,
    }
}
