//! Fetches account JWTs from a hub, over a leaf link of the system account.
//!
//! Pushes cross an open link by themselves. To get those that it has missed, a leaf sends nats-server's [`PACK`] request when
//! the hub's resolver becomes reachable, and when the hub reports JWTs that it got in another way. The leaf repeats the
//! request, ever more slowly, until a response is complete; then nothing is sent.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant, SystemTime};

use mainstem_core::account::Account;
use mainstem_core::leaf::RemoteSide;
use mainstem_core::limits::Limit;
use mainstem_core::{ImportContext, Injection, Run, Source, Tap};
use parking_lot::Mutex;

use super::deletions::DELETION_PREFIX;
use super::error::RequestError;
use super::record::{Record, unix_ms};
use super::requests::{PACK, check_issue_time};
use super::store::Store;
use super::{MAX_QUEUED_BYTES, Message};

/// The subject on which a hub tells its leaves to fetch its JWTs.
const CHANGED: &str = "$SYS.RESOLVER.CHANGED";
pub(super) const INBOX_PREFIX: &str = "$SYS._INBOX.RESOLVER.";
/// The time that a hub has for its first response, doubled for each retry.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of unanswered requests, about two minutes, after which a leaf reports each retry and its timeout stops growing.
const QUIET_REQUESTS: u32 = 6;

pub(super) struct HubSync {
    account: Arc<Account>,
    inbox: String,
    /// The resolver thread's queue, used only to wake the thread.
    queue: SyncSender<Option<Message>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When a hub's resolver last became reachable, in Unix milliseconds. Fetched JWTs count as received then, so among JWTs
    /// with the same `iat` they replace those from before an outage, but not those pushed since.
    linked_ms: Option<u64>,
    /// Whether a leaf with a resolver has ever linked to this node.
    has_leaves: bool,
    /// When to send the next request, or `None` if no fetch is in progress.
    due: Option<Instant>,
    requests: u32,
    /// Whether the end of a response completes the fetch. It does not after a dropped JWT, or a new reason to fetch.
    may_complete: bool,
    /// The received lines `KEY|JWT` that the resolver thread has yet to verify.
    lines: Vec<u8>,
}

impl State {
    fn restart(&mut self) {
        self.due = Some(Instant::now());
        self.requests = 0;
        self.may_complete = false;
    }

    /// Handles one message of a response. An empty one is the last.
    fn receive(&mut self, payload: &[u8]) {
        if payload.is_empty() {
            if self.may_complete {
                self.due = None;
            }
        } else if self.lines.len() + payload.len() < MAX_QUEUED_BYTES {
            self.lines.extend_from_slice(payload);
            self.lines.push(b'\n');
        } else {
            self.may_complete = false;
            Limit::ResolverRequests.report("dropped a JWT from the hub");
        }
    }
}

impl HubSync {
    pub(super) fn start(account: &Arc<Account>, queue: SyncSender<Option<Message>>) -> Arc<Self> {
        let sync = Arc::new(Self {
            account: Arc::clone(account),
            inbox: format!("{INBOX_PREFIX}{:032x}", rand::random::<u128>()),
            queue,
            state: Mutex::default(),
        });
        for filter in [CHANGED, sync.inbox.as_str()] {
            account.add_tap(filter.as_bytes(), Arc::<Self>::clone(&sync));
        }
        let watcher = Arc::clone(&sync);
        account.on_link_interest(PACK.as_bytes(), move |side| watcher.on_linked(side));
        sync
    }

    fn on_linked(&self, side: RemoteSide) {
        let mut state = self.state.lock();
        match side {
            RemoteSide::Leaf => state.has_leaves = true,
            RemoteSide::Hub => {
                state.linked_ms = Some(unix_ms(SystemTime::now()));
                state.restart();
                self.wake();
            }
        }
    }

    fn wake(&self) {
        // A full queue can be ignored, because the resolver thread is then already awake.
        let _ = self.queue.try_send(None);
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.state.lock().due
    }

    /// Whether a request with this reply subject is the fetch of another leaf of this node's hub. Only the hub answers it, or
    /// every leaf would send all of its JWTs to every other.
    pub(super) fn is_from_sibling(&self, reply: &[u8]) -> bool {
        let state = self.state.lock();
        reply.starts_with(INBOX_PREFIX.as_bytes()) && state.linked_ms.is_some() && !state.has_leaves
    }

    /// Makes this node's leaves fetch its JWTs.
    pub(super) fn notify_leaves(&self, store: &Store) {
        let has_leaves = self.state.lock().has_leaves;
        if has_leaves {
            self.publish(store, CHANGED, "", b"");
        }
    }

    /// Requests the hub's JWTs, if a request is due and the link is still open.
    pub(super) fn request(&self, store: &Store) {
        let mut state = self.state.lock();
        let is_due = state.due.take_if(|due| *due <= Instant::now()).is_some();
        if !is_due || !self.account.has_named_leaf_interest(PACK.as_bytes()) {
            return;
        }
        if state.requests == QUIET_REQUESTS {
            store.counts.sync_failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                "account resolver: the hub does not send its account JWTs; check the link's permissions"
            );
        }
        state.due = Some(Instant::now() + FIRST_TIMEOUT * 2u32.pow(state.requests));
        state.requests = QUIET_REQUESTS.min(state.requests + 1);
        state.may_complete = true;
        drop(state);
        self.publish(store, PACK, &self.inbox, &store.pack_hash());
    }

    /// Adopts the received JWTs that are valid and newer than the stored ones.
    pub(super) fn merge(&self, store: &mut Store) {
        let mut state = self.state.lock();
        let lines = std::mem::take(&mut state.lines);
        let received_ms = state.linked_ms.unwrap_or_default();
        drop(state);
        let mut last_error = None;
        for line in String::from_utf8_lossy(&lines).lines() {
            if let Err(error) = adopt_line(store, line, received_ms) {
                store.counts.refused.fetch_add(1, Ordering::Relaxed);
                last_error = Some(error.to_string());
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(
                "account resolver: ignored JWTs from the hub: {}",
                error.escape_debug()
            );
        }
    }

    fn publish(&self, store: &Store, subject: &str, reply: &str, payload: &[u8]) {
        let mut injection = Injection::new(&self.account);
        let subject = subject.as_bytes();
        injection.push(subject, subject, reply.as_bytes(), b"", payload);
        store.node.inject(injection);
    }
}

impl Tap for HubSync {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let mut state = self.state.lock();
        if state.linked_ms.is_none() {
            return;
        }
        // Waiting lines have already woken the thread. A wake-up for each would fill its queue.
        if state.lines.is_empty() {
            self.wake();
        }
        if run.subject == CHANGED.as_bytes() {
            return state.restart();
        }
        for entry in run.entries {
            state.receive(&run.body(entry)[entry.header_len as usize..]);
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}

fn adopt_line(store: &mut Store, line: &str, received_ms: u64) -> Result<(), RequestError> {
    if let Some(deletion) = line.strip_prefix(DELETION_PREFIX) {
        return store.adopt_deletion(deletion, received_ms);
    }
    let (key, text) = line.split_once('|').ok_or(RequestError::Malformed)?;
    // Most JWTs are known, and need no slow signature check.
    if store.records.get(key).is_some_and(|own| own.text() == text) {
        return Ok(());
    }
    let jwt = store.access.users().verify_account(text)?;
    if jwt.subject != key {
        return Err(RequestError::WrongSubject);
    }
    check_issue_time(jwt.issued_at)?;
    store.check_capacity(key)?;
    store.adopt(key, Record::of(jwt, received_ms));
    Ok(())
}
