//! What clients say to consumers on a node that does not lead the group: whoever leads is told.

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

/// Words of one group that wait for a leader at most. Those beyond are lost, as if the network had lost them.
const WAITING: usize = 65_536;

/// Two nodes that take each other for the leader must not keep each other busy.
const PAUSE: Duration = Duration::from_millis(5);

/// The way from one group's desk to its leader.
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

    /// Empties the desk. What is for this node's engine alone is dropped, and who waits for it sees that.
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
                    // It comes again.
                    Said::Ack(_) => {}
                }
            }
            drop(room);
        });
    }
}

/// Nobody leads: the client is to ask again.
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
