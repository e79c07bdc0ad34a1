//! The deadlines of migrated schedules.

use crate::command::{Timed, TimedAction};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::View;
use crate::timed::{NEVER, Pattern, invalid_pattern};
use crate::types::GetMessage;
use crate::{Publishing, StoreBatch, from_storage};

impl<'a> Publishing<'a> {
    /// Sets the next firing of schedules in an importing stream, without firing them. Each is given by its sequence and the time that
    /// its latest stored copy names. Firings up to `fired_until_ns` have happened on the other server.
    #[crate::boxed]
    pub async fn resume_schedules(
        self,
        stream: &'a StreamRef,
        schedules: &[(u64, Option<u64>)],
        fired_until_ns: u64,
    ) -> Result<(), Error> {
        let account = stream.account();
        let name = stream.name();
        let (_, replica) = self.streams.locate_after_barrier(account, name).await?;
        let mut batch = StoreBatch::new(stream);
        for &(seq, announced_ns) in schedules {
            let due_ns = replica
                .lookup(|view: &mut View| view.firing_ns(stream.id(), seq).map_err(from_storage))
                .await?;
            // The schedule was removed, or stopped by a later message on its subject.
            if due_ns == 0 || due_ns == NEVER {
                continue;
            }
            let message = self
                .streams
                .reads()
                .get_message_local(account, name, &GetMessage::Seq(seq))
                .await?;
            let pattern = match Pattern::from_headers(&message.headers) {
                // nats-server ignores such a header in a message that was stored before schedules were enabled.
                Err(error) if error == invalid_pattern() => None,
                pattern => pattern?,
            };
            let next_ns = pattern
                .and_then(|pattern| pattern.resume(message.timestamp_ns, announced_ns, fired_until_ns))
                .unwrap_or(NEVER);
            batch.push(&Timed {
                seq,
                action: TimedAction::Fire {
                    due_ns,
                    // 0 would remove the schedule.
                    next_ns: next_ns.max(1),
                    rolls_up: false,
                },
                record: None,
            });
        }
        batch.store().await?.pop().map_or(Ok(()), Err)
    }
}
