//! Forwards the acknowledgements and pull requests that reach a non-leader to the group's leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::lane::Lane;
use crate::engine::Input;
use crate::handle::ConsumerRef;
use crate::metadata::cluster::LEADER_PATIENCE;
use crate::outlet::{Outlet, Status, Target};
use crate::proposer::Way;
use crate::registry::Registry;
use crate::types::{PullRequest, Said};

/// Maximum inputs per group that wait for a leader. Further ones are dropped, as if lost by the network.
const WAITING: usize = 65_536;

/// Delay before forwarding, so that two nodes that each consider the other the leader do not spin.
const PAUSE: Duration = Duration::from_millis(5);

/// Forwards the contents of one group's engine inbox to its leader.
pub(crate) struct Onward {
    way: Arc<Way>,
    outlet: Arc<dyn Outlet>,
    room: Arc<Semaphore>,
}

impl Onward {
    pub(crate) fn new(way: Arc<Way>, outlet: Arc<dyn Outlet>) -> Self {
        Self {
            way,
            outlet,
            room: Arc::new(Semaphore::new(WAITING)),
        }
    }

    /// Drains the inbox. Inputs for the local engine only are dropped, which closes their reply channels.
    pub(crate) fn clear(&self, lane: &Lane, registry: &Registry) {
        let mut words = Vec::new();
        while let Some(input) = lane.desk.queue().pop() {
            words.extend(word(input, registry));
        }
        if !words.is_empty() {
            self.tell(words);
        }
    }

    fn tell(&self, mut words: Vec<(ConsumerRef, Said)>) {
        words.truncate(self.room.available_permits());
        let count = u32::try_from(words.len()).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(count) else {
            return;
        };
        let (way, outlet) = (Arc::clone(&self.way), Arc::clone(&self.outlet));
        tokio::spawn(async move {
            tokio::time::sleep(PAUSE).await;
            let led = tokio::time::timeout(LEADER_PATIENCE, way.wait_for_leader()).await;
            for (consumer, said) in words {
                match said {
                    said if led.is_ok() => outlet.pass_on(&consumer, said),
                    Said::Pull(request) => turn_away(&*outlet, &consumer, request),
                    // Dropped: the message will be redelivered and acknowledged again.
                    Said::Ack(_) => {}
                }
            }
            drop(room);
        });
    }
}

/// Ends a pull request for lack of a leader, with a status that makes the client retry.
fn turn_away(outlet: &dyn Outlet, consumer: &ConsumerRef, request: PullRequest) {
    let to = Target {
        account: Arc::clone(consumer.stream().account()),
        subject: request.reply,
    };
    let status = Status::LeadershipChange {
        messages: request.batch.max(1),
        bytes: request.max_bytes,
    };
    outlet.status(&to, consumer, &status);
}

fn word(input: Input, registry: &Registry) -> Option<(ConsumerRef, Said)> {
    match input {
        Input::Pull {
            stream,
            consumer,
            request,
        } => Some((ConsumerRef::new(stream, consumer.into()), Said::Pull(request))),
        Input::Ack {
            stream,
            consumer,
            ack,
        } => {
            let stream = registry.by_id(stream)?;
            Some((ConsumerRef::new(stream, consumer.into()), Said::Ack(ack)))
        }
        Input::FlowControl { .. } | Input::Do(_) => None,
    }
}
