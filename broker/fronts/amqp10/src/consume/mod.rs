//! Consuming: the links on which a client receives from queues, topics and reply addresses, and their deliveries.

pub(crate) mod deliver;
mod filters;
pub(crate) mod outbound;
pub(crate) mod replies;
pub(crate) mod selectors;
pub(crate) mod settle;
pub(crate) mod source;
pub(crate) mod subscriptions;

use front_queues::{Reader, consumers};
use mainstem_streams::{AckKind, Selector};

use self::outbound::{OutgoingLink, Source};
use crate::connection::{Context, SubscriptionId};
use crate::session::LinkId;

/// Reads a queue for one link.
pub struct QueueReader {
    pub(crate) link: LinkId,
    pub(crate) queue: Reader,
    /// Selector of a topic subscription. Non-matching messages are discarded from the subscription's queue.
    selector: Option<Selector>,
}

impl AsMut<Reader> for QueueReader {
    fn as_mut(&mut self) -> &mut Reader {
        &mut self.queue
    }
}

/// Releases the unsettled messages of the links that a client is ending without an error. Most of these messages were only
/// prefetched, so their deliveries must not count towards the delivery limit.
pub(crate) fn release_unsettled(cx: Context<'_>, is_ending: impl Fn(LinkId) -> bool) {
    cx.with_client(|client| {
        for message in client
            .sessions
            .values()
            .flat_map(|session| session.outbound.unsettled.values())
        {
            if let Some(reader) = client.readers.get_mut(&message.reader)
                && is_ending(reader.link)
            {
                reader.queue.settle_later(message.number, AckKind::Release);
            }
        }
        Some(())
    });
}

/// Stops the deliveries of a link that has ended, and requeues its unsettled messages.
pub(crate) fn stop(cx: Context<'_>, id: LinkId, link: &OutgoingLink) {
    match link.source {
        Source::Queue(number) => {
            cx.with_client(|client| {
                let outbound = &mut client.sessions.get_mut(&id.channel)?.outbound;
                let requeued = outbound
                    .unsettled
                    .extract_if(.., |_, message| message.reader == number);
                outbound.has_requeued |= requeued.count() > 0;
                let reader = &mut client.readers.get_mut(&number)?.queue;
                link.unsent_messages()
                    .for_each(|message| reader.settle_later(message, AckKind::Unseen));
                Some(())
            });
            cx.unsubscribe(SubscriptionId::ExclusiveConsumer(number));
            if let (Some(reader), Ok(store)) =
                (consumers::stop_reader(cx.connection, cx.conn, number), cx.store())
            {
                cx.front()
                    .state
                    .recent_requeues
                    .record(&store, reader.queue.stream());
            }
        }
        Source::Replies => cx.unsubscribe(SubscriptionId::Replies(id)),
        Source::Management | Source::Nothing => {}
    }
}
