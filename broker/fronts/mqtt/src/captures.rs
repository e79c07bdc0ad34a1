//! Streams of users that capture topics: a client's PUBACK waits for them, and what other protocols publish to them with an
//! acknowledgement reaches sessions with QoS 1.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, ArcSwapOption};
use mainstem_core::account::Account;
use mainstem_core::{Collector, Run, Source, Tap, TapId};
use mainstem_front::capturing::Capturing;
use mainstem_front::publishing;
use mainstem_streams::command::Conditions;
use mainstem_streams::{FrontId, StreamRef};
use wire_mqtt::QoS;

use crate::store::{self, KEPT, MESSAGES};
use crate::wanted::Wanted;

/// What streams capture, by account.
#[derive(Default)]
pub(crate) struct Captures(Mutex<HashMap<Box<str>, Arc<Captured>>>);

/// What streams of one account capture.
pub(crate) struct Captured {
    pub(crate) account: Arc<Account>,
    streams: Capturing,
    /// Sessions get their messages from here; `None`: there never was a client of MQTT.
    messages: ArcSwapOption<StreamRef>,
    /// What sessions subscribe to.
    pub(crate) wanted: ArcSwap<Wanted>,
    is_followed: AtomicBool,
    taps: Mutex<Taps>,
}

type Taps = HashMap<Box<[u8]>, TapId>;

impl Captures {
    fn accounts(&self) -> MutexGuard<'_, HashMap<Box<str>, Arc<Captured>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Captured>> {
        self.accounts().values().cloned().collect()
    }

    pub(crate) fn of(&self, account: &Arc<Account>) -> Arc<Captured> {
        let mut accounts = self.accounts();
        let captured = accounts.entry(account.name.as_str().into()).or_insert_with(|| {
            Arc::new(Captured {
                account: Arc::clone(account),
                streams: Capturing::default(),
                messages: ArcSwapOption::empty(),
                wanted: ArcSwap::default(),
                is_followed: AtomicBool::new(false),
                taps: Mutex::default(),
            })
        });
        Arc::clone(captured)
    }

    /// As [`Outlet::captures_changed`](mainstem_streams::Outlet::captures_changed).
    pub(crate) fn changed(
        &self,
        account: &Arc<Account>,
        stream: &StreamRef,
        old: &[Box<str>],
        new: &[Box<str>],
    ) {
        let captured = self.of(account);
        match KEPT.iter().find(|kept| kept.name == &**stream.name()) {
            Some(kept) if kept.name == MESSAGES.name => {
                captured.set_messages((!new.is_empty()).then(|| Arc::new(stream.clone())));
            }
            Some(_) => {}
            None => captured.set(stream, old, new),
        }
    }
}

impl Captured {
    /// There is a stream of messages now, or none any more. Only with one is anything taken.
    fn set_messages(self: &Arc<Self>, messages: Option<Arc<StreamRef>>) {
        let mut taps = self.taps();
        match &messages {
            Some(_) => {
                let tap = &mut |filter: &[u8]| self.tap(&mut taps, filter);
                self.streams.for_each_filter(tap);
            }
            None => taps.drain().for_each(|(_, id)| self.account.remove_tap(&id)),
        }
        self.messages.store(messages);
    }

    fn set(self: &Arc<Self>, stream: &StreamRef, old: &[Box<str>], new: &[Box<str>]) {
        let mut taps = self.taps();
        self.streams.change(stream, old, new);
        if self.messages.load().is_none() {
            return;
        }
        new.iter()
            .for_each(|filter| self.tap(&mut taps, filter.as_bytes()));
        for filter in old.iter().filter(|filter| !self.streams.has(filter.as_bytes())) {
            if let Some(id) = taps.remove(filter.as_bytes()) {
                self.account.remove_tap(&id);
            }
        }
    }

    fn taps(&self) -> MutexGuard<'_, Taps> {
        self.taps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tap(self: &Arc<Self>, taps: &mut Taps, filter: &[u8]) {
        if !taps.contains_key(filter) {
            let tap = Arc::new(Acknowledged(Arc::clone(self)));
            taps.extend(self.account.add_tap(filter, tap).map(|id| (filter.into(), id)));
        }
    }

    /// The streams that capture a subject.
    pub(crate) fn streams(&self, subject: &[u8]) -> Vec<StreamRef> {
        self.streams.streams(subject)
    }

    /// A message that was published with an acknowledgement: sessions get it from their stream.
    pub(crate) fn is_acknowledged(&self, subject: &[u8], reply: &[u8]) -> bool {
        !reply.is_empty() && self.streams.is_captured(subject)
    }

    /// Nobody follows the sessions of the account yet; from now on somebody does.
    pub(crate) fn begin_to_follow(&self) -> bool {
        self.messages.load().is_some() && !self.is_followed.swap(true, Ordering::Relaxed)
    }

    fn is_wanted(&self, subject: &[u8]) -> bool {
        self.wanted.load().holds(subject) || self.account.has_interest(subject)
    }
}

/// Takes what is published to a stream's subjects, as that stream does.
struct Acknowledged(Arc<Captured>);

impl Tap for Acknowledged {
    fn take(&self, _source: Source, run: &Run<'_>) {
        let captured = &self.0;
        let mut waited = run
            .entries
            .iter()
            .filter(|entry| !run.reply(entry).is_empty())
            .peekable();
        let Some(messages) = captured.messages.load_full().filter(|_| waited.peek().is_some()) else {
            return;
        };
        if !captured.is_wanted(run.subject) {
            return;
        }
        let subject = [MESSAGES.prefix.as_bytes(), run.subject].concat();
        publishing::with(FrontId::MQTT, |batch| {
            for entry in waited {
                let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
                let block = mainstem_message::with_qos(block, QoS::AtLeastOnce as u8);
                let message = store::message(&subject, &block, payload, Conditions::default());
                // Its stream says whether there is room, and its publisher is told.
                if let Ok(mut publishing) =
                    batch.to(&messages, 1, subject.len() + block.len() + payload.len())
                {
                    publishing.push(&message, b"");
                }
            }
        });
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(publishing::collector())
    }

    fn stores(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        let messages = self.0.messages.load();
        messages.as_ref().is_some_and(|messages| messages.is_full())
    }
}
