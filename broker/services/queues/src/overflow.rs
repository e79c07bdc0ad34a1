//! The `reject-publish-dlx` overflow mode: a full queue rejects new messages and dead-letters them.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::Record;
use mainstem_routing::{BoxFuture, Overflow};
use mainstem_streams::command::Publish;
use mainstem_streams::error::Error;
use mainstem_streams::{DeadLetter, DeadLetterCause, FrontId, PublishBatch, Published, Stored, StreamRef};
use tokio::runtime::Handle;

use crate::arguments::Arguments;
use crate::queues::Queues;
use crate::spans::DeadLetterSource;

/// Maximum total size of a message's copies for queues that cannot share one record, since all are in memory at once.
pub const MAX_COPIED_BYTES: usize = 64 << 20;

impl Queues {
    /// Whether the queue dead-letters the messages that it rejects. Cheap for a queue that never rejects.
    pub fn dead_letters_rejected(&self, stream: &StreamRef) -> bool {
        if !stream.refuses_new() {
            return false;
        }
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(stream.account(), stream.name()));
        let arguments = metadata.and_then(|metadata| Arguments::effective(&metadata));
        arguments.is_some_and(|arguments| arguments.dead_letters_rejected())
    }

    /// Publishes to a `reject-publish-dlx` queue, and calls `on_outcome` with a [`Published`] that holds the result and
    /// `ticket`. A rejected message is dead-lettered first.
    pub fn publish_or_dead_letter(
        self: &Arc<Self>,
        runtime: &Handle,
        (stream, message, ticket): (&StreamRef, &Publish<'_>, &[u8]),
        on_outcome: impl FnOnce(&mut dyn Iterator<Item = Published<'_>>) + Send + 'static,
    ) {
        let Record::Native(native) = message.record else {
            return;
        };
        let (number, outcome) = self.in_flight.register();
        let letter = DeadLetter {
            seq: number,
            cause: DeadLetterCause::MaxLength,
            origin: native.origin,
            subject: Bytes::copy_from_slice(native.subject),
            headers: Bytes::copy_from_slice(native.headers),
            properties: Bytes::copy_from_slice(native.properties),
            payload: Bytes::copy_from_slice(native.payload),
            annotations: None,
        };
        let bytes = native.subject.len() + native.headers.len() + native.payload.len();
        let mut batch = PublishBatch::for_front(FrontId::QUEUES);
        match batch.to(stream, 1, bytes) {
            Ok(mut publishing) => publishing.push(message, &number.to_le_bytes()),
            Err(error) => {
                stream.trace_refusal(native.headers, native.payload, &error);
                self.in_flight.complete(number, Err(error));
            }
        }
        batch.send();
        let queues = Arc::clone(self);
        let stream = stream.clone();
        let ticket = ticket.to_vec();
        runtime.spawn(async move {
            let outcome = outcome.await.unwrap_or(Err(Error::OutcomeUnknown));
            if let Err(Error::StoreFailed(_)) = &outcome {
                queues.dead_letter(stream.clone(), letter).await;
            }
            let stored = Stored {
                seq: 0,
                duplicate: false,
            };
            on_outcome(&mut std::iter::once(Published {
                total: "",
                ticket: &ticket,
                stream: stream.name(),
                result: outcome.map(|()| stored),
            }));
        });
    }
}

impl Overflow for Queues {
    fn dead_letters_refusals(&self, queue: &StreamRef) -> bool {
        self.dead_letters_rejected(queue)
    }

    /// Makes a single attempt, since the publisher learns of the rejection anyway.
    fn dead_letter(self: Arc<Self>, queue: StreamRef, mut letter: DeadLetter) -> BoxFuture<'static, ()> {
        // A rejected message has no sequence. Use a random one, so that its ID differs from those of other nodes.
        letter.seq = RandomState::new().hash_one(letter.seq);
        Box::pin(async move {
            self.on_dead_messages(&queue, DeadLetterCause::MaxLength, 1);
            self.publish_dead_letters(&queue, &[letter], DeadLetterSource::Refused)
                .await;
        })
    }
}
