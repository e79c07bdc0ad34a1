//! Queues that refuse new messages when they are full, and have them sent where their dead letters go: `reject-publish-dlx`.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::Record;
use mainstem_routing::{BoxFuture, Overflow};
use mainstem_streams::command::Publish;
use mainstem_streams::error::Error;
use mainstem_streams::{Cause, DeadLetter, FrontId, PublishBatch, Published, Stored, StreamRef};
use tokio::runtime::Handle;

use crate::arguments::Arguments;
use crate::queues::Queues;

/// Bytes of the copies of a message for queues that can not share it, at most: all are in memory at once.
pub const MAX_COPIED_BYTES: usize = 64 << 20;

impl Queues {
    /// What the queue has no room for goes where its dead letters go. As quick as can be for one that never refuses anything.
    pub fn keeps_refused(&self, stream: &StreamRef) -> bool {
        if !stream.refuses_new() {
            return false;
        }
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(stream.account(), stream.name()));
        let arguments = metadata.and_then(|metadata| Arguments::in_force(&metadata));
        arguments.is_some_and(|arguments| arguments.keeps_refused())
    }

    /// Publishes a message to such a queue. When it is known what became of that, `tell` has it as
    /// [streams](mainstem_streams::Outlet::published) say it, with this ticket. What there was no room for is sent on before.
    pub fn offer(
        self: &Arc<Self>,
        runtime: &Handle,
        (stream, message, ticket): (&StreamRef, &Publish<'_>, &[u8]),
        tell: impl FnOnce(&mut dyn Iterator<Item = Published<'_>>) + Send + 'static,
    ) {
        let Record::Native(native) = message.record else {
            return;
        };
        let (number, outcome) = self.under_way.begin();
        let letter = DeadLetter {
            seq: number,
            cause: Cause::TooMany,
            origin: native.origin,
            subject: Bytes::copy_from_slice(native.subject),
            headers: Bytes::copy_from_slice(native.headers),
            properties: Bytes::copy_from_slice(native.properties),
            payload: Bytes::copy_from_slice(native.payload),
        };
        let bytes = native.subject.len() + native.headers.len() + native.payload.len();
        let mut batch = PublishBatch::of(FrontId::QUEUES);
        match batch.to(stream, 1, bytes) {
            Ok(mut publishing) => publishing.push(message, &number.to_le_bytes()),
            Err(error) => self.under_way.end(number, Err(error)),
        }
        batch.send();
        let (queues, stream, ticket) = (Arc::clone(self), stream.clone(), ticket.to_vec());
        runtime.spawn(async move {
            let outcome = outcome.await.unwrap_or(Err(Error::OutcomeUnknown));
            if let Err(Error::StoreFailed(_)) = &outcome {
                queues.take(stream.clone(), letter).await;
            }
            let stored = Stored {
                seq: 0,
                duplicate: false,
            };
            tell(&mut std::iter::once(Published {
                total: "",
                ticket: &ticket,
                stream: stream.name(),
                result: outcome.map(|()| stored),
            }));
        });
    }
}

impl Overflow for Queues {
    fn is_wanted(&self, queue: &StreamRef) -> bool {
        self.keeps_refused(queue)
    }

    /// Tries once: the publisher is told that the message was refused.
    fn take(self: Arc<Self>, queue: StreamRef, mut letter: DeadLetter) -> BoxFuture<'static, ()> {
        // It has no sequence, and its ID must differ from those of other nodes.
        letter.seq = RandomState::new().hash_one(letter.seq);
        Box::pin(async move {
            self.died(&queue, Cause::TooMany, 1);
            self.post(&queue, &[letter], "refused").await;
        })
    }
}
