//! The full resolver: stores the account JWTs that `nsc push` sends, and exchanges them with the other nodes. It needs neither
//! streams nor a quorum. One thread does all of its work, including the disk writes.

mod deletions;
mod error;
mod files;
mod hub;
mod record;
mod requests;
mod store;
mod sync;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use mainstem_auth::Access;
use mainstem_core::account::Account;
use mainstem_core::config::ResolverConfig;
use mainstem_core::limits::Limit;
use mainstem_core::{ImportContext, Injection, Node, Run, Source, Tap};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::deletions::DELETION_PREFIX;
use self::hub::HubSync;
use self::requests::Response;
use self::store::Store;
use self::sync::Sync as PeerSync;

/// Capacity of the queue of requests and peers' messages. Further ones are dropped.
const MAX_QUEUED_MESSAGES: usize = 4_096;
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// Maximum messages that the resolver handles before it applies their changes to the accounts.
const MAX_BATCH: usize = 64;
/// The delay before retrying to save account JWTs and deletions that are in effect but not on disk.
const SAVE_RETRY: Duration = Duration::from_secs(10);
/// Bounds the wait for the peers' JWTs at startup.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ResolverCounts {
    /// The current numbers of account JWTs, and of records that are in effect but not on disk.
    pub accounts: AtomicU64,
    pub unsaved: AtomicU64,
    /// The number of refused JWT pushes, account deletions and records from peers or a hub.
    pub refused: AtomicU64,
    /// The number of failures to load or write an account JWT file.
    pub file_errors: AtomicU64,
    /// How often this node gave up synchronizing account JWTs with its peers or its hub.
    pub sync_failures: AtomicU64,
}

/// An account resolver that has loaded and applied its JWTs, but does not write files or serve requests yet.
pub struct LoadedResolver(Store);

/// The handle of a running resolver.
pub struct Resolver {
    /// Messages for the resolver thread. `None` only wakes the thread.
    queue: SyncSender<Option<Message>>,
    queued_bytes: Arc<Semaphore>,
    /// The preloaded JWTs of a reload that the thread has yet to apply.
    reloaded: Mutex<Option<Vec<String>>>,
    /// Signals that all connected peers have the same account JWTs as this node.
    caught_up: Mutex<Option<oneshot::Sender<()>>>,
    hub: Arc<HubSync>,
    pub counts: Arc<ResolverCounts>,
}

struct Message {
    subject: String,
    reply: String,
    body: Vec<u8>,
    received_ms: u64,
    _bytes: OwnedSemaphorePermit,
}

impl LoadedResolver {
    /// Installs the account JWTs from the resolver's directory. Unusable files are logged and skipped.
    ///
    /// # Errors
    /// The directory exists, but cannot be listed.
    pub fn load(
        node: &Arc<Node>,
        access: &Arc<Access>,
        config: &ResolverConfig,
        preload: &[String],
    ) -> io::Result<Self> {
        let mut store = Store::new(node, access, config);
        store.load(preload.to_vec())?;
        store.apply();
        Ok(Self(store))
    }

    /// Starts the resolver thread. `server` supplies the `server` field of each JSON response.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(self, server: impl Fn() -> Value + Send + 'static) -> io::Result<Arc<Resolver>> {
        let store = self.0;
        let (queue, messages) = sync_channel(MAX_QUEUED_MESSAGES);
        let account = store
            .node
            .accounts
            .get_or_create(store.access.users().system_account());
        let resolver = Arc::new(Resolver {
            hub: HubSync::start(&account, queue.clone()),
            queue,
            queued_bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)),
            reloaded: Mutex::default(),
            caught_up: Mutex::default(),
            counts: Arc::clone(&store.counts),
        });
        let sync = PeerSync::new();
        let own = format!("{}.>", sync.address);
        for filter in requests::FILTERS.into_iter().chain([sync::OFFER, &own]) {
            account.add_tap(filter.as_bytes(), Arc::<Resolver>::clone(&resolver));
        }
        let woken = Arc::clone(&resolver);
        store.node.on_link_opened(move || woken.wake());
        let thread = ResolverThread {
            resolver: Arc::clone(&resolver),
            store,
            sync,
            account,
            server: Box::new(server),
        };
        let builder = std::thread::Builder::new()
            .name("resolver".to_owned())
            .stack_size(mainstem_core::profile::STACK_BYTES);
        let runtime = tokio::runtime::Handle::current();
        builder.spawn(move || {
            // Setting up a new account may spawn tasks.
            let _context = runtime.enter();
            thread.run(&messages);
        })?;
        Ok(resolver)
    }
}

impl Resolver {
    /// Makes the resolver reread its JWT directory and apply the preloaded JWTs of a new configuration.
    pub fn reload(&self, preload: &[String]) {
        *self.reloaded.lock() = Some(preload.to_vec());
        self.wake();
    }

    /// Waits until the JWTs of all linked peers are in effect, so that a node that was down admits nobody who was revoked
    /// meanwhile. `linked` ends when the running peers are linked. Call it once, before serving clients.
    pub async fn catch_up(&self, linked: impl Future<Output = ()>) {
        let caught_up = async {
            linked.await;
            let (sender, agreed) = oneshot::channel();
            *self.caught_up.lock() = Some(sender);
            self.wake();
            agreed.await
        };
        if tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
            tracing::warn!(
                "account resolver: serving clients before all nodes have confirmed their account JWTs"
            );
        }
    }

    fn wake(&self) {
        // A full queue can be ignored, because the resolver thread is then already awake.
        let _ = self.queue.try_send(None);
    }

    fn enqueue(&self, subject: &str, reply: &[u8], body: &[u8]) -> Option<()> {
        let bytes = u32::try_from(subject.len() + reply.len() + body.len()).ok()?;
        let message = Message {
            _bytes: Arc::clone(&self.queued_bytes)
                .try_acquire_many_owned(bytes)
                .ok()?,
            subject: subject.to_owned(),
            reply: String::from_utf8_lossy(reply).into_owned(),
            body: body.to_vec(),
            received_ms: record::unix_ms(SystemTime::now()),
        };
        self.queue.try_send(Some(message)).ok()
    }
}

impl Tap for Resolver {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let subject = String::from_utf8_lossy(run.subject);
        let is_local = source.node == 0;
        if (subject == requests::PACK && !is_local) || (subject.starts_with(sync::PREFIX) && is_local) {
            return;
        }
        for entry in run.entries {
            if self.hub.is_from_sibling(run.reply(entry)) {
                continue;
            }
            let body = &run.body(entry)[entry.header_len as usize..];
            if self.enqueue(&subject, run.reply(entry), body).is_none() {
                Limit::ResolverRequests.report("dropped a request");
            }
        }
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn sends_replies(&self) -> bool {
        true
    }
}

struct ResolverThread {
    resolver: Arc<Resolver>,
    store: Store,
    sync: PeerSync,
    /// The system account, in which the resolver serves requests.
    account: Arc<Account>,
    server: Box<dyn Fn() -> Value + Send>,
}

impl ResolverThread {
    fn run(mut self, messages: &Receiver<Option<Message>>) {
        let mut links_opened = 0;
        let mut next_save = Some(Instant::now());
        loop {
            // Sleep until a message arrives, or until a save, a digest offer or a request to the hub is due.
            let deadlines = [next_save, self.sync.due, self.resolver.hub.due()];
            let first = match deadlines.into_iter().flatten().min() {
                Some(due) => messages.recv_timeout(due.saturating_duration_since(Instant::now())),
                None => messages.recv().map_err(RecvTimeoutError::from),
            };
            if matches!(first, Err(RecvTimeoutError::Disconnected)) {
                return;
            }
            self.reload();
            // Handle a batch of messages, and respond only once their changes are in effect.
            let batch = first.into_iter().chain(messages.try_iter()).take(MAX_BATCH);
            let responses: Vec<_> = batch.flatten().map(|message| self.handle(&message)).collect();
            self.resolver.hub.merge(&mut self.store);
            let has_changed = self.store.apply();
            for injection in responses {
                self.store.node.inject(injection);
            }
            if std::mem::take(&mut self.store.has_adopted) {
                self.resolver.hub.notify_leaves(&self.store);
            }
            self.resolver.hub.request(&self.store);
            if has_changed || next_save.is_some_and(|due| due <= Instant::now()) {
                next_save = (!self.store.save_adopted()).then(|| Instant::now() + SAVE_RETRY);
            }
            // Synchronize with the peers again if the records have changed or a link has opened.
            let links = self.store.node.links_opened();
            if std::mem::replace(&mut links_opened, links) != links || has_changed {
                self.sync.restart();
            }
            let is_agreed = |_: &mut _| self.sync.is_agreed(&self.store);
            if let Some(caught_up) = self.resolver.caught_up.lock().take_if(is_agreed) {
                // The send fails harmlessly if `catch_up` has already timed out.
                let _ = caught_up.send(());
            }
            if let Some(offer) = self.sync.offer(&self.store) {
                self.store.node.inject(self.to_peers([offer]));
            }
        }
    }

    fn reload(&mut self) {
        let preload = self.resolver.reloaded.lock().take();
        if let Some(Err(error)) = preload.map(|preload| self.store.load(preload)) {
            tracing::error!(
                "account resolver: cannot read {:?}: {error}",
                self.store.config.dir
            );
        }
    }

    /// Handles a request or a peer's message. Returns the responses, which the caller sends after applying the changes.
    fn handle(&mut self, message: &Message) -> Injection {
        let Message {
            subject, reply, body, ..
        } = message;
        if subject.starts_with(sync::PREFIX) {
            let outgoing = self.sync.receive(&mut self.store, subject, reply, body);
            return self.to_peers(outgoing);
        }
        let mut responses = Vec::new();
        // Only this broker's leaves can read deletions: nats-server and nsc expect account JWTs.
        if subject == requests::PACK
            && reply.starts_with(hub::INBOX_PREFIX)
            && self.store.pack_hash() != body[..]
        {
            for line in self.store.deletion_lines(|_| true) {
                responses.push(Response::Raw(format!("{DELETION_PREFIX}{line}")));
            }
        }
        responses.extend(self.store.respond(subject, body, message.received_ms));
        let mut injection = Injection::new(&self.account);
        if reply.is_empty() {
            return injection;
        }
        for response in responses {
            let payload = match response {
                Response::Raw(text) => text,
                Response::Json(mut object) => {
                    object["server"] = (self.server)();
                    object.to_string()
                }
            };
            injection.push(reply.as_bytes(), reply.as_bytes(), b"", b"", payload.as_bytes());
        }
        injection
    }

    fn to_peers(&self, outgoing: impl IntoIterator<Item = sync::Outgoing>) -> Injection {
        let mut injection = Injection::new(&self.account).deliver_to_taps();
        for sync::Outgoing { subject, payload } in outgoing {
            let subject = subject.as_bytes();
            injection.push(subject, subject, self.sync.address.as_bytes(), b"", &payload);
        }
        injection
    }
}
