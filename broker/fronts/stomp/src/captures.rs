//! Topics that are stored as well: in streams of users, which the receipt of a SEND waits for, and in the queues of durable
//! subscriptions, which get a copy of each message.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use mainstem_core::account::Account;
use mainstem_core::{Collector, Run, Source, Tap, TapId};
use mainstem_front::capturing::Capturing;
use mainstem_front::publishing;
use mainstem_queues::{Queues, is_queue, topics_of};
use mainstem_streams::{FrontId, StreamRef};

use crate::store;

/// What streams capture, by account.
#[derive(Default)]
pub(crate) struct Captures(Mutex<HashMap<Box<str>, Arc<Captured>>>);

/// What streams of one account capture.
#[derive(Default)]
pub(crate) struct Captured {
    streams: Capturing,
    /// By the filters of durable subscriptions, which begin with their queues' subjects.
    taps: Mutex<HashMap<Box<str>, TapId>>,
}

impl Captures {
    pub(crate) fn of(&self, account: &str) -> Arc<Captured> {
        let mut accounts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(accounts.entry(account.into()).or_default())
    }

    /// As [`Outlet::captures_changed`](mainstem_streams::Outlet::captures_changed).
    pub(crate) fn changed(
        &self,
        account: &Arc<Account>,
        queues: &Arc<Queues>,
        stream: &StreamRef,
        old: &[Box<str>],
        new: &[Box<str>],
    ) {
        let captured = self.of(&account.name);
        match is_queue(stream) {
            true => captured.copy(account, queues, stream, old, new),
            false => captured.set(stream, old, new),
        }
    }
}

impl Captured {
    fn set(&self, stream: &StreamRef, old: &[Box<str>], new: &[Box<str>]) {
        // Nobody publishes there by this front.
        let live = |filters: &[Box<str>]| -> Vec<Box<str>> {
            let live = filters.iter().filter(|filter| !filter.starts_with('$'));
            live.cloned().collect()
        };
        let (old, new) = (live(old), live(new));
        if old.is_empty() && new.is_empty() {
            return;
        }
        self.streams.change(stream, &old, &new);
    }

    /// The streams of users that capture a subject.
    pub(crate) fn streams(&self, subject: &[u8]) -> Vec<StreamRef> {
        self.streams.streams(subject)
    }

    /// A queue gets what is published to its topics.
    fn copy(
        &self,
        account: &Arc<Account>,
        queues: &Arc<Queues>,
        stream: &StreamRef,
        old: &[Box<str>],
        new: &[Box<str>],
    ) {
        let prefix = topics_of(stream);
        let mut taps = self.taps.lock().unwrap_or_else(PoisonError::into_inner);
        for filter in old.iter().filter(|filter| !new.contains(filter)) {
            if let Some(id) = taps.remove(filter) {
                account.remove_tap(&id);
            }
        }
        for filter in new {
            let Some(topic) = filter
                .strip_prefix(&*prefix)
                .filter(|_| !taps.contains_key(filter))
            else {
                continue;
            };
            let copies = Copies {
                queues: Arc::clone(queues),
                stream: stream.clone(),
                prefix: prefix.clone(),
            };
            let id = account.add_tap(topic.as_bytes(), Arc::new(copies));
            taps.extend(id.map(|id| (filter.clone(), id)));
        }
    }
}

/// Puts what is published to a topic into a queue.
struct Copies {
    queues: Arc<Queues>,
    stream: StreamRef,
    prefix: String,
}

impl Tap for Copies {
    fn take(&self, _source: Source, run: &Run<'_>) {
        if run.subject.first() == Some(&b'$') || self.queues.is_suspended(&self.stream) {
            return;
        }
        let subject = [self.prefix.as_bytes(), run.subject].concat();
        publishing::with(FrontId::STOMP, |batch| {
            for entry in run.entries {
                let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
                let bytes = subject.len() + headers.len() + payload.len();
                // Who publishes to a topic is not told what becomes of copies.
                if let Ok(mut publishing) = batch.to(&self.stream, 1, bytes) {
                    publishing.push(&store::message(&subject, headers, payload), b"");
                }
            }
        });
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(publishing::collector())
    }

    fn is_full(&self) -> bool {
        self.stream.is_full()
    }
}
