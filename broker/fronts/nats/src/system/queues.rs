//! Queues system requests, so that no account can delay the system account or starve another.
//!
//! The system account has its own queue and concurrency limit. Every other account has a short queue, with a task while the queue
//! is not empty. The task serves one request at a time, takes turns with other accounts' tasks, and pauses in between.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::limits::Limit;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use super::request::{Request, Service};
use super::{Context, accounts, respond};

const MAX_QUEUED_SYSTEM_REQUESTS: usize = 256;
const MAX_CONCURRENT_SYSTEM_REQUESTS: usize = 8;
/// Maximum queued requests of each account other than the system account.
const MAX_QUEUED_TENANT_REQUESTS: usize = 64;
/// Maximum requests served at once, across all accounts other than the system account.
const MAX_CONCURRENT_TENANT_REQUESTS: usize = 2;
/// After a request, an account's queue pauses for this multiple of the request's duration, up to [`MAX_REST`].
const REST_FACTOR: u32 = 3;
const MAX_REST: Duration = Duration::from_secs(1);

pub(super) struct RequestQueues {
    context: Arc<Context>,
    runtime: Handle,
    system: mpsc::Sender<Request>,
    /// The request queues by account name. A queue exists only while a task is serving it.
    tenants: Mutex<HashMap<String, VecDeque<Request>>>,
    tenant_permits: Semaphore,
}

impl RequestQueues {
    pub(super) fn start(context: &Arc<Context>) -> Arc<Self> {
        let (system, waiting) = mpsc::channel(MAX_QUEUED_SYSTEM_REQUESTS);
        tokio::spawn(serve_system(Arc::clone(context), waiting));
        Arc::new(Self {
            context: Arc::clone(context),
            runtime: Handle::current(),
            system,
            tenants: Mutex::default(),
            tenant_permits: Semaphore::new(MAX_CONCURRENT_TENANT_REQUESTS),
        })
    }

    /// Queues a request, or drops it if its queue is full. Does not block.
    pub(super) fn push(self: &Arc<Self>, request: Request) {
        let report = |account: &str| Limit::SystemRequests.report_in(account, "dropped a $SYS request");
        if !request.is_from_tenant {
            if self.system.try_send(request).is_err() {
                report(&self.context.account.name);
            }
            return;
        }
        let tenant = self.tenant_of(&request);
        match self.tenants.lock().entry(tenant) {
            Entry::Occupied(queue) if queue.get().len() >= MAX_QUEUED_TENANT_REQUESTS => report(queue.key()),
            Entry::Occupied(queue) => queue.into_mut().push_back(request),
            Entry::Vacant(idle) => {
                self.runtime
                    .spawn(Arc::clone(self).serve_tenant(idle.key().clone()));
                idle.insert(VecDeque::from([request]));
            }
        }
    }

    /// Selects a request's queue. An imported request uses the queue of the account that it asks about, or else a shared queue.
    fn tenant_of(&self, request: &Request) -> String {
        let about = match Service::parse(&request.subject) {
            Some(Service::Account(token, _)) if request.account == self.context.account.name => {
                accounts::find(&self.context, token)
            }
            _ => None,
        };
        about.map_or_else(|| request.account.clone(), |account| account.name.clone())
    }

    async fn serve_tenant(self: Arc<Self>, tenant: String) {
        while let Some(request) = self.next_of(&tenant) {
            let permit = self.tenant_permits.acquire().await;
            let began = Instant::now();
            let context = Arc::clone(&self.context);
            // Serve the request in a separate task, so that a panic does not kill the task that drains the queue.
            let _ = tokio::spawn(async move { respond::serve(&context, &request).await }).await;
            drop(permit);
            tokio::time::sleep((began.elapsed() * REST_FACTOR).min(MAX_REST)).await;
        }
    }

    /// Takes an account's next request, or else removes its queue.
    fn next_of(&self, tenant: &str) -> Option<Request> {
        let mut tenants = self.tenants.lock();
        let next = tenants.get_mut(tenant)?.pop_front();
        if next.is_none() {
            tenants.remove(tenant);
        }
        next
    }
}

async fn serve_system(context: Arc<Context>, mut waiting: mpsc::Receiver<Request>) {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_SYSTEM_REQUESTS));
    while let Some(request) = waiting.recv().await {
        // The semaphore is never closed.
        let permit = Arc::clone(&permits).acquire_owned().await;
        let context = Arc::clone(&context);
        tokio::spawn(async move {
            respond::serve(&context, &request).await;
            drop(permit);
        });
    }
}
