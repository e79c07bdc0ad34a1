//! Bounded queues of API requests, and the tasks that handle them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use mainstem_core::Source;
use mainstem_core::account::Account;
use mainstem_core::auth::Reader;
use mainstem_core::config::allowances::API_REQUESTS;
use mainstem_core::limits::Limit;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::error::ApiError;
use super::json::info::ApiStats;
use super::json::{self, info::Success};
use super::subject::Op;
use super::{API_LEVEL, JetStream, backup, direct, forward, owner};

/// Maximum number of queued requests, as in nats-server.
const MAX_QUEUED_REQUESTS: usize = 10_000;
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// Number of tasks that serve direct gets. A connection always uses the same task, which keeps its responses in order,
/// except those of a batch that waits for credit.
const DIRECT_GET_TASKS: usize = 4;
/// Maximum number of direct gets whose responses are sent together.
const MAX_DIRECT_GET_BATCH: usize = 64;

/// A JetStream API request.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) account: Arc<Account>,
    pub(crate) source: Source,
    /// The client's user name, for the audit advisory. Known only on the node that the client is connected to.
    pub(crate) user: Option<Box<str>>,
    /// The user to record as the owner of what this request creates, or for whom it lists streams.
    pub(crate) owner: Option<Box<str>>,
    /// Checks the requester's permission to read the stored messages and subjects in the response.
    pub(crate) reader: Reader,
    /// The subject without the API prefix.
    pub(crate) subject: Box<str>,
    /// Empty if no response is expected.
    pub(crate) reply: Bytes,
    pub(crate) body: Bytes,
    /// Whether the request requires a newer API level than this server supports.
    pub(crate) requires_newer_api: bool,
    /// The version that the stream or consumer must have.
    pub(crate) expected_version: Option<u64>,
    /// Whether the account has JetStream.
    pub(crate) enabled: bool,
    pub(crate) counts: Arc<ApiCounters>,
}

impl Request {
    /// The name of the stream that the request addresses, or empty.
    pub(crate) fn stream(&self) -> &str {
        Op::parse(&self.subject)
            .and_then(|op| op.stream())
            .unwrap_or_default()
    }
}

/// API request and error counters.
#[derive(Debug, Default)]
pub(crate) struct ApiCounters {
    total: AtomicU64,
    errors: AtomicU64,
}

impl ApiCounters {
    fn count(&self, failed: bool) {
        self.total.fetch_add(1, Ordering::Relaxed);
        self.errors.fetch_add(u64::from(failed), Ordering::Relaxed);
    }

    pub(crate) fn stats(&self, inflight: u64) -> ApiStats {
        ApiStats {
            level: API_LEVEL,
            total: self.total.load(Ordering::Relaxed),
            errors: self.errors.load(Ordering::Relaxed),
            inflight,
        }
    }
}

/// The API's request queues and node-wide counters.
#[derive(Default)]
pub(crate) struct Api {
    /// `None` while the handler tasks are not running.
    queues: ArcSwapOption<Queues>,
    queued_bytes: AtomicUsize,
    inflight: AtomicU64,
    /// Requests refused since the last `API.LIMIT_REACHED` advisory, and that advisory's Unix time.
    refused: AtomicU64,
    refusals_announced_s: AtomicU64,
    counts: ApiCounters,
}

struct Queues {
    requests: mpsc::Sender<Request>,
    direct: Vec<mpsc::Sender<Request>>,
}

impl Api {
    /// Queues a request. Returns it if the queue is full or closed.
    pub(crate) fn queue(&self, request: Request) -> Option<Request> {
        self.send(request, |queues| &queues.requests)
    }

    /// Like [`Self::queue`], for a direct get.
    pub(crate) fn queue_direct(&self, request: Request) -> Option<Request> {
        let task = request.source.conn as usize % DIRECT_GET_TASKS;
        self.send(request, |queues| &queues.direct[task])
    }

    fn send(&self, request: Request, queue: impl Fn(&Queues) -> &mpsc::Sender<Request>) -> Option<Request> {
        let Some(queues) = self.queues.load_full() else {
            return Some(request);
        };
        let size = request.body.len();
        if self.queued_bytes.fetch_add(size, Ordering::Relaxed) > API_REQUESTS.limit() {
            self.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            return Some(request);
        }
        self.inflight.fetch_add(1, Ordering::Relaxed);
        let refused = queue(&queues).try_send(request).err()?;
        self.inflight.fetch_sub(1, Ordering::Relaxed);
        self.queued_bytes.fetch_sub(size, Ordering::Relaxed);
        Some(refused.into_inner())
    }

    /// Releases a request's share of the queue limits. Direct gets call only this: as in nats-server, they do not count as API
    /// requests.
    fn release(&self, request: &Request) {
        self.inflight.fetch_sub(1, Ordering::Relaxed);
        self.queued_bytes.fetch_sub(request.body.len(), Ordering::Relaxed);
    }

    /// Releases a completed request and counts it.
    fn finish_request(&self, request: &Request, failed: bool) {
        self.release(request);
        self.counts.count(failed);
        request.counts.count(failed);
    }

    /// Number of queued and running requests.
    pub(crate) fn inflight(&self) -> u64 {
        self.inflight.load(Ordering::Relaxed)
    }

    /// API counters summed over all accounts.
    pub(crate) fn stats(&self) -> ApiStats {
        self.counts.stats(self.inflight())
    }

    /// Stops accepting requests. Those already queued are still handled.
    pub(crate) fn close(&self) {
        self.queues.store(None);
    }
}

/// Creates the queues and spawns their handler tasks.
pub(crate) fn start(jetstream: &Arc<JetStream>, runtime: &Handle) {
    let (requests, waiting) = mpsc::channel(MAX_QUEUED_REQUESTS);
    runtime.spawn(serve_requests(Arc::clone(jetstream), waiting));
    let direct = (0..DIRECT_GET_TASKS).map(|_| {
        let (requests, waiting) = mpsc::channel(MAX_QUEUED_REQUESTS);
        runtime.spawn(serve_direct_gets(Arc::clone(jetstream), waiting));
        requests
    });
    let direct = direct.collect();
    jetstream
        .api
        .queues
        .store(Some(Arc::new(Queues { requests, direct })));
}

async fn serve_requests(jetstream: Arc<JetStream>, mut waiting: mpsc::Receiver<Request>) {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some(mut request) = waiting.recv().await {
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let jetstream = Arc::clone(&jetstream);
        tokio::spawn(async move {
            if let Some(Op::Transfer(transfer)) = Op::parse(&request.subject) {
                let failed = backup::handle(&jetstream, &request, transfer).await;
                jetstream.publish_audit_advisory(&request, b"", failed);
                return jetstream.api.finish_request(&request, failed);
            }
            if request.owner.is_some()
                && !matches!(
                    Op::parse(&request.subject),
                    Some(Op::StreamNames | Op::StreamList)
                )
                && !owner::should_record(&request)
            {
                request.owner = None;
            }
            let response = forward::dispatch(&jetstream, &request).await;
            // Count before responding, so that the client's next request for the statistics includes this one.
            jetstream.api.finish_request(&request, response.failed);
            if let Some(json) = response.json.as_ref().filter(|_| !request.reply.is_empty()) {
                jetstream.send(&request.account, &request.reply, b"", json);
            }
            jetstream.publish_audit_advisory(&request, &response.json.unwrap_or_default(), response.failed);
            drop(permit);
        });
    }
}

async fn serve_direct_gets(jetstream: Arc<JetStream>, mut waiting: mpsc::Receiver<Request>) {
    let mut requests = Vec::with_capacity(MAX_DIRECT_GET_BATCH);
    while waiting.recv_many(&mut requests, MAX_DIRECT_GET_BATCH).await > 0 {
        direct::handle_all(&jetstream, &requests).await;
        for request in requests.drain(..) {
            jetstream.api.release(&request);
        }
    }
}

/// Refuses a request with 429 because the queue is full, and publishes an advisory at most once per second.
pub(crate) fn refuse_busy(jetstream: &Arc<JetStream>, request: &Request) {
    let api = &jetstream.api;
    let now_s = jetstream.front.clock.wall_ns() / 1_000_000_000;
    Limit::ApiRequests.report("refused a JetStream API request");
    api.refused.fetch_add(1, Ordering::Relaxed);
    if api.refusals_announced_s.swap(now_s, Ordering::Relaxed) != now_s {
        jetstream.announce_api_limit(api.refused.swap(0, Ordering::Relaxed));
    }
    if request.reply.is_empty() {
        return;
    }
    let busy = ApiError::from(mainstem_streams::error::Error::TooManyRequests);
    let json = json::encode_response::<Success>("system", &Err(busy));
    jetstream.send(&request.account, &request.reply, b"", &json);
}
