//! Delayed messages, stored durably and replicated until they are due.
//!
//! They wait in internal queues that each have a fixed TTL, so the head of a queue always expires first and no per-message timer
//! is needed. A message waits in the queue that covers most of its delay, then moves to the one that covers most of the
//! remainder. Messages with the same delay pass through the same queues, and so keep their order.

use std::time::Duration;

use mainstem_exchanges::Held;
use mainstem_message::{DELAY, due_ms, with_due};
use mainstem_record::headers::value;
use mainstem_streams::machine::MAX_LEAD_NS;
use mainstem_streams::{StreamRef, TrustedClock};

use crate::arguments::{Arguments, DEAD_LETTER_EXCHANGE, Value};
use crate::names;
use crate::queues::{QueueDeclaration, QueueError, Queues};

/// Name prefix of delay queues. Clients cannot create such queues.
const NAME_PREFIX: &str = "amq.delay.";

/// A remaining delay up to this long is slept off instead of using another queue.
const MAX_SLEEP_MS: u64 = 16;
/// A message that is further behind schedule than this leaves its planned sequence of queues to catch up.
const MAX_LATE_MS: u64 = 1000;

/// The TTL of the next delay queue: `left_ms` rounded down to three significant bits. That needs few queues and covers more than
/// three quarters of the delay.
fn step_ms(left_ms: u64) -> u64 {
    let digits = u64::BITS - left_ms.leading_zeros();
    left_ms & (u64::MAX << digits.saturating_sub(3))
}

/// The name of the first delay queue for a remaining delay.
fn delay_queue_name(left_ms: u64) -> String {
    format!("{NAME_PREFIX}{}", step_ms(left_ms.max(1)))
}

pub(crate) fn is_delay_queue(queue: &StreamRef) -> bool {
    is_delay_queue_name(&names::name_of(queue))
}

pub(crate) fn is_delay_queue_name(queue: &str) -> bool {
    queue.starts_with(NAME_PREFIX)
}

/// The copy of a message that waits for all the delayed exchanges that the message has reached.
pub struct Delay {
    /// The first delay queue.
    pub queue: StreamRef,
    duration_ms: u64,
    /// The exchanges that route the copy when it is due. Empty if the message was published to a delayed exchange.
    exchanges: Vec<Box<str>>,
}

impl Delay {
    fn new(queue: StreamRef, first_exchange: &str, held: &Held) -> Self {
        let behind = held.exchanges.iter().filter(|name| ***name != *first_exchange);
        Self {
            queue,
            duration_ms: held.delay_ms,
            exchanges: behind.cloned().collect(),
        }
    }

    /// Returns the copy's headers, given those of the message.
    pub fn headers(&self, block: &[u8], clock: &TrustedClock) -> Vec<u8> {
        with_due(
            block,
            clock.wall_ms().saturating_add(self.duration_ms),
            &self.exchanges,
        )
    }
}

fn numeric_header(block: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(value(block, name)?).ok()?.parse().ok()
}

/// The time remaining until a message that leaves `queue` is due.
pub(crate) fn remaining_delay(queue: &str, block: &[u8], clock: &TrustedClock) -> Duration {
    let left_ms = due_ms(block).unwrap_or(0).saturating_sub(clock.wall_ms());
    // A queue covers most of what remains. If far more is left, the due time is from a clock that was ahead.
    let is_wrong = |waited_ms: &u64| left_ms > (waited_ms / 4).saturating_add(MAX_LEAD_NS / 1_000_000);
    let planned = numeric_header(block, DELAY).zip(ttl_ms(queue).filter(is_wrong));
    Duration::from_millis(planned.map_or(left_ms, |(delay_ms, waited_ms)| {
        planned_remaining_ms(delay_ms, waited_ms)
    }))
}

fn ttl_ms(queue: &str) -> Option<u64> {
    queue.strip_prefix(NAME_PREFIX)?.parse().ok()
}

/// Returns the remaining delay that selects the next delay queue for a message leaving `queue`; `None` if it needs no further
/// queue.
pub(crate) fn next_delay_ms(queue: &str, block: &[u8], left: Duration) -> Option<u64> {
    let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    let planned = numeric_header(block, DELAY).zip(ttl_ms(queue));
    let planned = planned.map(|(delay_ms, waited_ms)| planned_remaining_ms(delay_ms, waited_ms));
    let in_time = planned.filter(|planned| (left_ms..=left_ms.saturating_add(MAX_LATE_MS)).contains(planned));
    Some(in_time.unwrap_or(left_ms)).filter(|next_ms| *next_ms > MAX_SLEEP_MS)
}

/// The delay that remains after the queue with TTL `waited_ms`, assuming that no time is lost between queues.
fn planned_remaining_ms(delay_ms: u64, waited_ms: u64) -> u64 {
    let mut left_ms = delay_ms;
    while left_ms > 0 && step_ms(left_ms) >= waited_ms {
        left_ms -= step_ms(left_ms);
    }
    left_ms
}

impl Queues {
    /// Returns the result of [`prepare_delay`](Self::prepare_delay), if it is known without waiting.
    pub fn find_delay(&self, account: &str, first_exchange: &str, held: &Held) -> Option<Delay> {
        let queue = self.find_delay_queue(account, held.delay_ms)?;
        Some(Delay::new(queue, first_exchange, held))
    }

    /// Prepares the delay of a message that was published to `first_exchange`.
    ///
    /// # Errors
    /// As [`Queues::resolve_queue`].
    pub async fn prepare_delay(
        &self,
        account: &str,
        first_exchange: &str,
        held: &Held,
    ) -> Result<Delay, QueueError> {
        let queue = self.get_or_create_delay_queue(account, held.delay_ms).await?;
        Ok(Delay::new(queue, first_exchange, held))
    }

    /// The first delay queue for `left_ms`, if this node has used it before.
    fn find_delay_queue(&self, account: &str, left_ms: u64) -> Option<StreamRef> {
        let streams = self.streams().ok()?;
        streams
            .find(account, &names::stream_name_of(&delay_queue_name(left_ms)))
            .ok()
            .filter(|queue| self.confirmed_delay_queues.lock().contains(&queue.id()))
    }

    /// Finds or creates the first delay queue for `left_ms`.
    ///
    /// # Errors
    /// As [`Queues::resolve_queue`].
    pub(crate) async fn get_or_create_delay_queue(
        &self,
        account: &str,
        left_ms: u64,
    ) -> Result<StreamRef, QueueError> {
        if let Some(known) = self.find_delay_queue(account, left_ms) {
            return Ok(known);
        }
        let ttl = i64::try_from(step_ms(left_ms.max(1))).unwrap_or(i64::MAX);
        let arguments = Arguments::new([
            ("x-message-ttl", Value::Integer(ttl)),
            (DEAD_LETTER_EXCHANGE, Value::Text("".into())),
        ]);
        let declaration = QueueDeclaration {
            name: delay_queue_name(left_ms).into(),
            create_if_missing: true,
            arguments: arguments.ok(),
            ..QueueDeclaration::default()
        };
        let queue = self.get_or_create(account, &declaration, None).await?;
        self.confirmed_delay_queues.lock().insert(queue.id());
        Ok(queue)
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::headers::Builder;

    use super::*;

    #[test]
    fn any_delay_needs_few_steps() {
        assert_eq!([1, 7, 8, 1000, 5000].map(step_ms), [1, 7, 8, 896, 4096]);
        let mut left_ms = u64::from(u32::MAX);
        let mut steps = 0;
        while left_ms > 16 {
            assert!(step_ms(left_ms) > left_ms / 4 * 3);
            left_ms -= step_ms(left_ms);
            steps += 1;
        }
        assert!(steps <= 10, "{steps}");
    }

    #[test]
    fn messages_of_one_delay_take_the_same_queues_unless_they_are_far_behind() {
        let next = |waited_ms, delay_ms: u64, left_ms| {
            let block = Builder::from(b"").number(DELAY, delay_ms).finish();
            next_delay_ms(
                &delay_queue_name(waited_ms),
                &block,
                Duration::from_millis(left_ms),
            )
        };
        for left_ms in [220, 191, 16, 0] {
            assert_eq!(next(1280, 1500, left_ms), Some(220));
        }
        assert_eq!(next(192, 1500, 3), Some(28));
        assert_eq!(next(28, 1500, 0), None);
        // After a broker pause, or with a slow clock, a message is neither early nor much too late.
        assert_eq!(next(57_344, 60_000, 1700), Some(2656));
        assert_eq!(next(57_344, 60_000, 1600), Some(1600));
        assert_eq!(next(57_344, 60_000, 0), None);
        assert_eq!(next(28, 1500, 500), Some(500));
    }

    #[test]
    fn due_time_from_a_clock_that_was_ahead_is_ignored() {
        let clock = TrustedClock::system();
        let block = with_due(
            b"NATS/1.0\r\nx-delay: 5000\r\n\r\n",
            clock.wall_ms() + 365 * 86_400_000,
            &[],
        );
        let left = remaining_delay(&delay_queue_name(5000), &block, &clock);
        assert_eq!(left, Duration::from_millis(5000 - 4096));
    }

    #[test]
    fn elapsed_delay_is_negated_in_the_header() {
        let clock = TrustedClock::system();
        let block = with_due(
            b"NATS/1.0\r\nx-delay: 5000\r\nkind: a\r\n\r\n",
            clock.wall_ms() + 5000,
            &["later".into()],
        );
        assert!(remaining_delay("", &block, &clock) > Duration::from_secs(4));
        assert_eq!(
            mainstem_message::with_delay_elapsed(&block),
            b"NATS/1.0\r\nx-delay: -5000\r\nkind: a\r\n\r\n"
        );
        let elapsed = mainstem_message::with_delay_elapsed(&block);
        assert_eq!(mainstem_message::with_delay_elapsed(&elapsed), elapsed);
    }
}
