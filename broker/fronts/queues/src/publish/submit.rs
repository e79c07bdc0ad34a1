//! Sends a routed message to its subjects and queues.

use std::sync::Arc;
use std::time::Duration;

use front_common::{Connection, Continuation, Step};
use mainstem_core::Forbidden;
use mainstem_queues::{Delay, Outcome, Ticket, build_publish, subject_by_priority, topics};
use mainstem_routing::{Ack, Message, Sender};
use mainstem_streams::{Error, Published, StreamRef};

use super::PublishHost;
use crate::front::Front;

/// Interval at which a stalled publisher rechecks a full queue.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A message as its queues store it.
pub struct QueueMessage<'a> {
    pub headers: &'a [u8],
    pub payload: &'a [u8],
    pub priority: Option<u8>,
    /// The copy that waits in one of the queues.
    pub delay: Option<&'a Delay>,
    /// Whether bindings selected the queues, as opposed to the publisher naming them.
    pub is_fan_out: bool,
    /// Whether the storage limits have just been checked for all of the queues.
    pub has_room: bool,
}

/// Publishes to all receivers of the message's subject, except for its `queues`. Returns whether it is being stored, in which
/// case `ticket` gets one outcome.
pub fn to_subject<H: PublishHost>(
    connection: &Connection<H>,
    sender: Sender<'_>,
    message: &Message<'_>,
    queues: &[StreamRef],
    ticket: Option<Ticket>,
) -> Result<bool, Forbidden> {
    let ticket = ticket.map(Ticket::encode);
    let ack = ticket.as_ref().map(|ticket| Ack {
        front: H::FRONT,
        ticket,
    });
    let message = Message {
        origin: H::ORIGIN,
        id: &topics::message_id(&connection.info.message_id(), message),
        exclude: &queues.iter().map(StreamRef::id).collect::<Vec<_>>(),
        ..*message
    };
    mainstem_routing::publish(sender, &message, ack)
}

/// Submits a message to its queues, and pauses the connection if one of them is congested. `ticket` gets an outcome from each
/// queue, except for those that refuse the message at once. An error from `on_refused` skips the remaining queues.
pub fn to_queues<H: PublishHost, E>(
    connection: &Connection<H>,
    queues: &[StreamRef],
    message: &QueueMessage<'_>,
    ticket: Ticket,
    mut on_refused: impl FnMut(&StreamRef, Error) -> Result<(), E>,
) -> Result<(), E> {
    let front = &connection.local.front;
    let batch = H::batch(&connection.local.state);
    let store = front.store();
    let streams = store.as_ref().map(|store| &*store.streams);
    let id = connection.info.message_id();
    let sharing = (queues.len() > 1).then(|| batch.borrow_mut().share());
    for stream in queues {
        let delayed_headers;
        let delay = message.delay.filter(|delay| delay.queue.id() == stream.id());
        let bound_queue = (message.is_fan_out && delay.is_none()).then(|| stream.id());
        let ticket = Ticket {
            bound_queue,
            ..ticket
        }
        .encode();
        let (headers, sharing) = match delay {
            Some(delay) => {
                delayed_headers = delay.headers(message.headers, &front.clock);
                (&delayed_headers[..], None)
            }
            None => (message.headers, sharing),
        };
        let subject = subject_by_priority(streams, stream, message.priority).into_bytes();
        let mut record = build_publish(H::ORIGIN, &subject, headers, message.payload);
        record.conditions.msg_id = &id;
        if let Some(store) = &store
            && store.queues.dead_letters_rejected(stream)
        {
            let node = Arc::clone(&store.node);
            let on_outcome =
                move |outcomes: &mut dyn Iterator<Item = Published<'_>>| H::published(&node, outcomes);
            store
                .queues
                .publish_or_dead_letter(&store.runtime, (stream, &record, &ticket), on_outcome);
            continue;
        }
        let bytes = subject.len() + headers.len() + message.payload.len();
        let pushed = {
            let mut batch = batch.borrow_mut();
            let publishing = if message.has_room {
                batch.to_admitted(stream, bytes)
            } else {
                batch.to(stream, 1, bytes)
            };
            publishing.map(|mut publishing| publishing.push_shared(sharing, &record, &ticket))
        };
        if let Err(error) = pushed {
            stream.trace_refusal(headers, message.payload, &error);
            on_refused(stream, error)?;
        }
    }
    if let Some(full) = queues.iter().find(|stream| stream.is_full()).cloned() {
        *connection.session.borrow_mut().step() = Some(Step::new(async move {
            while full.is_full() {
                tokio::time::sleep(STALL_POLL_INTERVAL).await;
            }
            let then: Continuation<H> = Box::new(|_, _| Ok(()));
            then
        }));
    }
    Ok(())
}

/// Clears the errors of bound queues that were deleted while their copies were in flight, as if the deletion had come first.
pub fn skip_deleted_queues<H: PublishHost>(front: &Front<H>, outcomes: &mut [Outcome]) {
    for (ticket, error) in outcomes {
        if error.is_some()
            && let Some(queue) = ticket.bound_queue
            && front.store().is_some_and(|store| store.streams.is_deleted(queue))
        {
            *error = None;
        }
    }
}

/// The number of `queues` that cannot share a stored message with the others, because they dead-letter what they reject.
pub fn count_separate_copies<H: PublishHost>(connection: &Connection<H>, queues: &[StreamRef]) -> usize {
    if queues.len() > 1
        && let Some(store) = connection.local.front.store()
    {
        let needs_copy = |queue: &&StreamRef| store.queues.dead_letters_rejected(queue);
        return queues.iter().filter(needs_copy).count();
    }
    0
}
