//! Tickets that identify the connection waiting for a publish's outcome.

use mainstem_core::Node;
use mainstem_streams::Published;
use mainstem_streams::command::StreamId;
use mainstem_streams::error::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub worker: u16,
    pub conn: u64,
    /// Identifies the frame among those for which the client awaits an outcome.
    pub number: u64,
    /// The queue that this copy goes to, if a binding selected it rather than the publisher.
    pub bound_queue: Option<StreamId>,
}

/// The outcome of a publish; no error means that it is stored.
pub type Outcome = (Ticket, Option<Error>);

/// Encodes the absence of [`Ticket::bound_queue`].
const NO_QUEUE: StreamId = StreamId(u64::MAX);

impl Ticket {
    pub fn encode(self) -> [u8; 26] {
        let mut bytes = [0; 26];
        bytes[..2].copy_from_slice(&self.worker.to_le_bytes());
        bytes[2..10].copy_from_slice(&self.conn.to_le_bytes());
        bytes[10..18].copy_from_slice(&self.number.to_le_bytes());
        bytes[18..].copy_from_slice(&self.bound_queue.unwrap_or(NO_QUEUE).0.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (worker, rest) = bytes.split_first_chunk()?;
        let (conn, rest) = rest.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let queue = StreamId(u64::from_le_bytes(rest.try_into().ok()?));
        Some(Self {
            worker: u16::from_le_bytes(*worker),
            conn: u64::from_le_bytes(*conn),
            number: u64::from_le_bytes(*number),
            bound_queue: (queue != NO_QUEUE).then_some(queue),
        })
    }
}

/// Groups publish outcomes by the worker in their tickets, and calls `on_outcomes` on each worker with its share.
pub fn notify_workers(
    node: &Node,
    outcomes: &mut dyn Iterator<Item = Published<'_>>,
    on_outcomes: fn(Vec<Outcome>),
) {
    let mut by_worker: Vec<Vec<Outcome>> = Vec::new();
    by_worker.resize_with(node.worker_count(), Vec::new);
    for Published { ticket, result, .. } in outcomes {
        if let Some(ticket) = Ticket::decode(ticket)
            && let Some(worker_outcomes) = by_worker.get_mut(usize::from(ticket.worker))
        {
            worker_outcomes.push((ticket, result.err()));
        }
    }
    for (worker, worker_outcomes) in by_worker.into_iter().enumerate() {
        if !worker_outcomes.is_empty() {
            node.call(worker, move |worker| {
                on_outcomes(worker_outcomes);
                worker.finish_batch();
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_round_trip() {
        for bound_queue in [None, Some(StreamId(0))] {
            let ticket = Ticket {
                worker: 47,
                conn: u64::MAX,
                number: 7,
                bound_queue,
            };
            assert_eq!(Ticket::decode(&ticket.encode()), Some(ticket));
        }
        assert_eq!(Ticket::decode(b"short"), None);
    }
}
