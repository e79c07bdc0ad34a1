//! Tells spans whether a session reads their message. The sessions' stream also stores messages that no session subscribes to.
//!
//! The exact check reads stored sessions. One task per account runs it, once per waiting subject, so no message waits for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_routing::Sessions;
use mainstem_streams::StreamRef;
use tokio::time::{Instant, timeout_at};

use super::SessionRoute;
use crate::store::MESSAGES;

/// Maximum spans that wait for the next round of checks. Further ones assume that their message has a reader.
const MAX_WAITING_SPANS: usize = 1024;
/// The time after which a round assumes that its remaining messages have a reader.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);

type Callback = Box<dyn FnOnce(bool) + Send>;

#[derive(Default)]
pub(super) struct ReaderChecks {
    by_subject: HashMap<Box<[u8]>, Vec<Callback>>,
    count: usize,
    is_running: bool,
}

impl SessionRoute {
    /// Limits the commit spans of the sessions' stream to the messages of stored sessions and shared subscriptions.
    pub(super) fn filter_commit_spans(self: &Arc<Self>, messages: &StreamRef) {
        let route = Arc::downgrade(self);
        messages.set_commit_filter(Box::new(move |stored_subject, span| {
            let subject = stored_subject.get(MESSAGES.prefix.len()..).unwrap_or_default();
            match route.upgrade() {
                Some(route) if !route.may_be_shared(subject) => {
                    let finish = move |has_reader| {
                        if has_reader {
                            span.finish();
                        }
                    };
                    route.queue_check(subject, Box::new(finish));
                }
                _ => span.finish(),
            }
        }));
    }

    /// Whether a shared subscription may match. Its connected members need no stored session, but form a queue group.
    fn may_be_shared(&self, subject: &[u8]) -> bool {
        let mut has_group = false;
        self.account
            .interest
            .visit(subject, |interest| has_group |= !interest.queues.is_empty());
        has_group && self.may_match(subject)
    }

    /// Implements [`Sessions::check_later`].
    pub(super) fn queue_check(self: &Arc<Self>, subject: &[u8], then: Callback) {
        if !self.may_match(subject) {
            return then(false);
        }
        let Ok(store) = self.store() else {
            return then(true);
        };
        let mut checks = self.reader_checks.lock();
        if checks.count == MAX_WAITING_SPANS {
            return then(true);
        }
        checks.count += 1;
        checks.by_subject.entry(subject.into()).or_default().push(then);
        if !std::mem::replace(&mut checks.is_running, true) {
            store.runtime.spawn(Arc::clone(self).run_checks());
        }
    }

    async fn run_checks(self: Arc<Self>) {
        loop {
            let round = {
                let mut checks = self.reader_checks.lock();
                checks.is_running = std::mem::take(&mut checks.count) > 0;
                std::mem::take(&mut checks.by_subject)
            };
            if round.is_empty() {
                return;
            }
            let deadline = Instant::now() + ROUND_TIMEOUT;
            for (subject, callbacks) in round {
                let has_reader = Instant::now() >= deadline
                    || timeout_at(deadline, self.matches(&subject)).await != Ok(Ok(false));
                for then in callbacks {
                    then(has_reader);
                }
            }
        }
    }
}
