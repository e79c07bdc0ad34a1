//! Delivery of a consumer's *initial messages*: those that were stored before the consumer was created.

use mainstem_storage::StorageError;

use crate::config::{DeliverPolicy, ReplayPolicy};
use crate::delivery::consumer::Consumer;
use crate::machine::{MAX_LEAD_NS, SeqSet, View};

/// The undelivered initial messages of a last-per-subject consumer. They are delivered before all other messages.
#[derive(Default)]
pub(in crate::delivery) struct LastPerSubject {
    pub(in crate::delivery) seqs: SeqSet,
    /// The last stream sequence that predates the consumer. `None` once an index scan has filled `seqs`.
    pub(in crate::delivery) unlisted_up_to: Option<u64>,
}

/// Sets up delivery of the remaining messages that predate the consumer. Only two policies treat these messages specially: last
/// per subject, and replay at the original pace.
pub(in crate::delivery) fn restore_initial_messages(
    view: &mut View,
    consumer: &mut Consumer,
) -> Result<(), StorageError> {
    let stream = consumer.key.0;
    // If the stream keeps one message per subject, every message is its subject's last, so no last-per-subject list is needed.
    let has_earlier = view
        .stream(stream)
        .is_some_and(|stream| stream.config.max_msgs_per_subject != 1);
    // The subject index lacks the messages that are only in tiered storage. A last-per-subject consumer that starts among these
    // messages gets all of them, so that it misses none.
    let next_seq = consumer.delivered.stream + 1;
    let is_behind = view
        .stream(stream)
        .is_some_and(|stream| stream.has_remote() && next_seq < stream.first_local_seq());
    let wants_last =
        has_earlier && !is_behind && consumer.config.deliver_policy == DeliverPolicy::LastPerSubject;
    let replays = consumer.config.replay_policy == ReplayPolicy::Original;
    // If the Raft group's clock was rewound to before the consumer's creation time, it is unknown which messages predate the
    // consumer.
    let is_rewound = consumer.created_ns.saturating_sub(view.last_timestamp_ns()) > MAX_LEAD_NS;
    if is_rewound || (!wants_last && !replays) {
        return Ok(());
    }
    let since = view.local_seq_at_time(stream, consumer.created_ns)?;
    if next_seq >= since {
        return Ok(());
    }
    if replays {
        consumer.pace.original_up_to = Some(since - 1);
    }
    if wants_last && let Some(state) = consumer.kind.stream_mut() {
        state.last_per_subject = LastPerSubject {
            seqs: SeqSet::default(),
            unlisted_up_to: Some(since - 1),
        };
        consumer.next_seq = since;
        if !view.is_long_scan(stream, &consumer.filters)? {
            list_initial_messages(view, consumer)?;
        }
    }
    Ok(())
}

/// Fills a consumer's last-per-subject list, unless it is already filled. If `view` must not block, a long index scan fails as a
/// cache miss, and the caller repeats it later.
pub(in crate::delivery) fn list_initial_messages(
    view: &mut View,
    consumer: &mut Consumer,
) -> Result<(), StorageError> {
    if let Some(stream) = consumer.kind.stream_mut()
        && let Some(up_to) = stream.last_per_subject.unlisted_up_to
    {
        let from = consumer.delivered.stream + 1;
        stream.last_per_subject = LastPerSubject {
            seqs: view.initial_seqs(consumer.key, &consumer.filters, from, up_to)?,
            unlisted_up_to: None,
        };
    }
    Ok(())
}
