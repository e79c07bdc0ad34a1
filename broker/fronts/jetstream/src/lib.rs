//! JetStream for NATS clients: the API, publishing to streams, deliveries and acknowledgements, with nats-server's JSON and
//! error codes.
//!
//! Messages arrive through taps in the core (`tap`), on the publisher's worker. Publishes, acknowledgements and pull requests
//! go straight to the stream service. Other requests wait in bounded queues for tasks on the services runtime (`api`). Events
//! from the stream service are injected into the core (`events`). Stream semantics, such as when a message is accepted, belong
//! to the stream service.
//!
//! This crate must not depend on the NATS frontend, which owns the connections and passes in a [`FrontContext`].
//!
//! Deliberate differences from nats-server:
//! - Unsupported features are refused by name (10052 for a stream, 10012 for a consumer), and unsupported API subjects have no
//!   responders. nats-server answers some of those subjects and ignores others.
//! - A stream's compression setting is stored but has no effect.
//! - `*` and `>` inside a filter token are literal. nats-server sometimes treats them as wildcards, when its subject tree
//!   branches exactly there (`a*` matches `apple` if `avocado` is also stored).
//! - The text after `invalid JSON: ` comes from a different parser.
//! - A push consumer also delivers to a subject that only a wildcard subscription matches. One with a deliver group delivers as
//!   soon as the subject has any subscriber.
//! - A batched direct get ends after 64 MiB or 2^20 messages, whatever it requests.
//! - Requests that overflow the queue are refused individually with 429. nats-server drops the whole queue.

mod ack;
mod advisory;
mod api;
mod attribution;
mod backup;
mod batch;
mod client_only;
mod config;
mod context;
mod direct;
mod error;
mod events;
mod forward;
mod guard;
mod hold;
mod importer;
mod json;
mod monitor;
mod ops;
mod owner;
mod peek;
mod publish;
mod pull;
mod requester;
mod sources;
mod status;
mod subject;
mod tap;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use mainstem_core::account::{Account, AccountId};
use mainstem_core::{Injection, Source, Tap, TapId};
pub(crate) use mainstem_record::headers;
use mainstem_routing::sources::Sources;
use mainstem_streams::{Service, Streams};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use api::{Api, ApiCounters};
use hold::HoldBuffer;
use json::info::ApiStats;
use requester::Requester;
use send_sync::SendSync;
use tap::{AckTap, ForwardedPublishes};

pub use client_only::ClientOnlyFront;
pub use config::{JetStreamConfig, RequestLimits};
pub use context::{FrontContext, Peers};
pub use guard::ApiGuard;
pub use json::version::API_LEVEL;
pub use monitor::{JetStreamVarz, NOT_LEADER, register};
pub use subject::PREFIX as API_PREFIX;
pub use tap::TRACE_CHANNEL;

/// The JetStream service of the NATS frontend.
#[derive(SendSync)]
pub struct JetStream {
    front: Arc<FrontContext>,
    config: JetStreamConfig,
    /// The currently configured memory and store limits in bytes, for monitoring.
    storage_limits: [AtomicU64; 2],
    /// `None` before [`JetStream::open`] and after [`JetStream::close`].
    streams: ArcSwapOption<Streams>,
    api: Api,
    hold_buffer: HoldBuffer,
    peek_permits: Arc<Semaphore>,
    transfers: backup::TransferSlots,
    pub sources: Arc<Sources>,
    batches: Arc<batch::Batches>,
    /// Accounts whose taps are installed.
    account_taps: Mutex<Vec<AccountTaps>>,
    system_tap: ArcSwapOption<TapId>,
    open_batch_gets: direct::OpenBatchGets,
}

/// An account's JetStream taps and API counters.
struct AccountTaps {
    account: String,
    /// Whether the account has JetStream. If not, its requests are refused.
    enabled: Arc<AtomicBool>,
    counts: Arc<ApiCounters>,
    /// The API taps: for the plain prefix, then for the domain prefix.
    taps: Vec<Arc<dyn Tap>>,
    acks: Arc<AckTap>,
    is_ack_tap_installed: bool,
    /// IDs of all the taps, for removing them.
    ids: Vec<TapId>,
}

impl AccountTaps {
    fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }
}

impl JetStream {
    /// Creates the service, which also receives the stream service's events. It serves nothing before [`JetStream::open`].
    pub fn new(front: &Arc<FrontContext>, config: JetStreamConfig) -> Arc<Self> {
        let storage_limits = [config.max_memory_bytes, config.max_store_bytes].map(AtomicU64::new);
        let jetstream = Arc::new(Self {
            front: Arc::clone(front),
            batches: batch::Batches::new(&front.node, &front.clock, &config),
            storage_limits,
            config,
            streams: ArcSwapOption::empty(),
            api: Api::default(),
            hold_buffer: HoldBuffer::default(),
            peek_permits: Arc::new(Semaphore::new(peek::MAX_PEEKS)),
            transfers: backup::TransferSlots::default(),
            sources: Sources::new(&front.node, &front.access),
            account_taps: Mutex::default(),
            system_tap: ArcSwapOption::empty(),
            open_batch_gets: direct::OpenBatchGets::default(),
        });
        if front.cluster().is_some() {
            let forwarded = ForwardedPublishes(Arc::downgrade(&jetstream));
            front.node.set_forward_receiver(Arc::new(forwarded));
        }
        front.set_jetstream(Arc::clone(&jetstream));
        jetstream
    }

    /// Starts serving `streams`, with API requests handled by tasks on `runtime`.
    pub fn open(self: &Arc<Self>, streams: Arc<Streams>, runtime: &Handle) {
        self.hold_buffer.runtime.get_or_init(|| runtime.clone());
        streams
            .cluster()
            .serve(Service::JetStream, self, forward::handle_forwarded);
        self.sources.open(&streams, runtime);
        self.streams.store(Some(streams));
        api::start(self, runtime);
        self.tap_accounts();
        let system_tap = tap::install_system_tap(self, &self.account(&self.front.system_account));
        self.system_tap.store(system_tap.map(Arc::new));
    }

    /// Installs taps for new accounts, and serves JetStream in exactly those that the stream service has enabled.
    pub fn tap_accounts(self: &Arc<Self>) {
        let Some(streams) = self.streams() else { return };
        let mut tapped = self.account_taps.lock();
        for account in self.front.node.accounts.all().iter() {
            if account.name == self.front.system_account {
                continue;
            }
            let known = tapped.iter().position(|tapped| tapped.account == account.name);
            let index = known.unwrap_or_else(|| {
                tapped.push(tap::install_account_taps(self, account));
                tapped.len() - 1
            });
            tap::set_enabled(account, &mut tapped[index], streams.is_enabled(&account.name));
        }
    }

    /// Finds the tap for a message that another node forwarded.
    fn tap_for_forwarded(&self, source: Source, subject: &[u8]) -> Option<Arc<dyn Tap>> {
        let account = self.front.node.accounts.get(source.account)?;
        let tapped = self.account_taps.lock();
        let tapped = tapped.iter().find(|tapped| tapped.account == account.name)?;
        let is_api = subject.starts_with(subject::PREFIX.as_bytes());
        match (is_api, is_domain_api_subject(subject)) {
            (true, _) => tapped.taps.first().cloned(),
            (false, true) => tapped.taps.get(1).cloned(),
            (false, false) => Some(Arc::clone(&tapped.acks) as Arc<dyn Tap>),
        }
    }

    /// Names of accounts that have JetStream.
    pub fn enabled_accounts(&self) -> Vec<String> {
        let tapped = self.account_taps.lock();
        let enabled = tapped.iter().filter(|tapped| tapped.is_enabled());
        enabled.map(|tapped| tapped.account.clone()).collect()
    }

    /// An account's API request counters.
    fn api_stats(&self, account: &str) -> ApiStats {
        let tapped = self.account_taps.lock();
        let found = tapped.iter().find(|tapped| tapped.account == account);
        found.map(|tapped| tapped.counts.stats(0)).unwrap_or_default()
    }

    /// Stops serving requests.
    pub fn close(&self) {
        self.streams.store(None);
        self.api.close();
        self.sources.close();
    }

    /// Removes JetStream from the frontend, so that requests get "no responders".
    pub async fn uninstall(&self) {
        self.close();
        self.front.forget_jetstream();
        let tapped = std::mem::take(&mut *self.account_taps.lock());
        for AccountTaps { account, ids, .. } in tapped {
            let account = self.account(&account);
            ids.iter().for_each(|id| account.remove_tap(id));
        }
        if let Some(id) = self.system_tap.swap(None) {
            self.account(&self.front.system_account).remove_tap(&id);
        }
        // Cached routes still refer to the removed taps.
        self.front
            .node
            .query_workers(|worker| worker.invalidate_routes())
            .await;
    }

    /// Updates the memory and store limits that monitoring reports.
    pub fn set_storage_limits(&self, max_memory_bytes: u64, max_store_bytes: u64) {
        self.storage_limits[0].store(max_memory_bytes, Ordering::Relaxed);
        self.storage_limits[1].store(max_store_bytes, Ordering::Relaxed);
    }

    pub fn config(&self) -> &JetStreamConfig {
        &self.config
    }

    pub(crate) fn streams(&self) -> Option<Arc<Streams>> {
        self.streams.load_full()
    }

    /// Whether backpressure should be applied to pull requests and acknowledgements.
    fn is_full(&self) -> bool {
        self.streams
            .load()
            .as_ref()
            .is_some_and(|streams| streams.consumers().is_full())
    }

    /// Notifies the stream service of a new subscription, which push consumers may be waiting for.
    #[inline]
    pub fn on_subscribe(&self, account: AccountId, filter: &[u8]) {
        let streams = self.streams.load();
        let Some(streams) = streams
            .as_ref()
            .filter(|streams| streams.consumers().awaits_subscribers())
        else {
            return;
        };
        if let Some(account) = self.front.node.accounts.get(account) {
            streams.consumers().on_subscribed(&account.name, filter);
        }
    }

    fn account(&self, name: &str) -> Arc<Account> {
        self.front.node.accounts.get_or_create(name)
    }

    /// Sends a "no responders" status to the requester, unless its client did not opt in to that status.
    fn send_no_responders(&self, account: &Arc<Account>, requester: Requester<'_>, reply: &[u8]) {
        // The consumer may belong to the account that exports the subject.
        if reply.is_empty() || account.imports_service(requester.subject) {
            return;
        }
        if requester.source.conn != 0 {
            return self
                .front
                .node
                .report_no_responders(requester.source, requester.subject, reply);
        }
        // A former leader forwarded the request, so only the reply subject is known.
        self.send(account, reply, &status::no_responders(requester.subject), b"");
    }

    /// Sends one message to the subscribers of `to`.
    fn send(&self, account: &Arc<Account>, to: &[u8], headers: &[u8], payload: &[u8]) {
        let mut injection = Injection::new(account);
        injection.push(to, to, b"", headers, payload);
        self.front.node.inject(injection);
    }
}

/// Whether the subject starts with `$JS.<domain>.API.` rather than `$JS.ACK.` or `$JS.FC.`.
fn is_domain_api_subject(subject: &[u8]) -> bool {
    let mut tokens = mainstem_core::subject::tokens(subject).skip(1);
    // Rule out ack subjects first: the token after `ACK` or `FC` is a stream name, which may be `API`.
    let is_ack = matches!(tokens.next(), Some(b"ACK" | b"FC"));
    !is_ack && tokens.next() == Some(b"API")
}

#[cfg(test)]
mod tests {
    use super::is_domain_api_subject;

    #[test]
    fn ack_subject_of_a_stream_named_api_is_not_an_api_request() {
        assert!(is_domain_api_subject(b"$JS.hub.API.INFO"));
        assert!(!is_domain_api_subject(b"$JS.ACK.API.c.1.2.3.4.5"));
        assert!(!is_domain_api_subject(b"$JS.FC.API.c.1"));
    }
}
