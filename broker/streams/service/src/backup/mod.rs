//! Online backup and restore, coordinated by the client's node. The README describes the protocol.

mod capture;
mod create;
mod directory;
mod load;
mod restore;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_rpc::backup::request::Action;
use mainstem_rpc::backup::{Empty, Request, Response};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

pub use self::create::Backup;
pub use self::directory::{DirectoryOwner, row_bytes};
pub use self::load::RestorePermissions;
pub use self::restore::{Restore, RestoreOutcome};
use crate::Streams;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::{MetaMachine, OperationId};
use crate::metadata::replication::is_managed;
use crate::replica_manager::replica_table::Replicas;
pub use mainstem_streams_state::backup::{BackupError, Header, MAX_DIRECTORY_BYTES, Verifier};

/// How long a step is retried: long enough for an election, and for a leader's next reconciliation.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Starts backups and restores, and serves this node's part in those that other nodes coordinate.
pub struct Backups {
    /// The stream service, which owns this struct.
    service: Weak<Streams>,
    meta: Arc<MetaMachine>,
    replicas: Arc<Replicas>,
    /// Tokens of the operations that this node coordinates.
    running: Mutex<HashSet<u64>>,
    /// Snapshots that this node holds for coordinators, by group.
    captures: Mutex<HashMap<OperationId, HashMap<u32, Arc<capture::GroupCapture>>>>,
    /// Whether this node has served a queue, topic or internal stream since it started. If so, frontends may have cached state
    /// by stream ID, which a cluster restore would reuse.
    has_served_managed: AtomicBool,
    directory_owner: Mutex<Option<Weak<dyn DirectoryOwner>>>,
}

impl Backups {
    pub(crate) fn new(service: &Weak<Streams>, meta: &Arc<MetaMachine>, replicas: &Arc<Replicas>) -> Self {
        Self {
            service: Weak::clone(service),
            meta: Arc::clone(meta),
            replicas: Arc::clone(replicas),
            running: Mutex::default(),
            captures: Mutex::default(),
            has_served_managed: AtomicBool::new(false),
            directory_owner: Mutex::default(),
        }
    }

    /// Returns the stream service. Fails only while it is being dropped.
    fn service(&self) -> Result<Arc<Streams>, Error> {
        self.service.upgrade().ok_or(Error::NotAvailable)
    }

    pub(crate) fn serve_backups(service: &Arc<Streams>) {
        service
            .cluster()
            .serve_call(service, |streams, request: Request| async move {
                match streams.backups.handle_backup_request(request).await {
                    Ok(response) => Some(response),
                    Err(BackupError::Streams(Error::NotAvailable | Error::TooManyRequests)) => None,
                    Err(error) => Some(Response {
                        error: error.to_string(),
                        ..Response::default()
                    }),
                }
            });
    }

    pub(crate) fn note_served(&self, config: &StreamConfig) {
        self.has_served_managed
            .fetch_or(is_managed(config), Ordering::Relaxed);
    }
}

/// A running backup or restore. Other nodes keep its snapshots and staged streams only while it exists.
struct Operation {
    streams: Arc<Streams>,
    id: OperationId,
    runtime: tokio::runtime::Handle,
}

impl Operation {
    fn start(streams: &Arc<Streams>) -> Self {
        let id = OperationId {
            node: streams.cluster().node_id(),
            token: RandomState::new().hash_one(streams.wall_ns()),
        };
        streams.backups.running.lock().insert(id.token);
        Self {
            streams: Arc::clone(streams),
            id,
            runtime: tokio::runtime::Handle::current(),
        }
    }

    async fn send(&self, node: u64, group: u32, action: Action) -> Result<Response, BackupError> {
        self.streams
            .backups
            .call_backup(node, self.id, group, action)
            .await
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.streams.backups.running.lock().remove(&self.id.token);
    }
}

/// Repeats an idempotent step while a leader or a node is unavailable.
async fn retry<T, E: Into<BackupError>, F: Future<Output = Result<T, E>>>(
    step: impl Fn() -> F,
) -> Result<T, BackupError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match step().await.map_err(Into::into) {
            Err(BackupError::Streams(
                Error::NotAvailable | Error::OutcomeUnknown | Error::TooManyRequests,
            )) if Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}

impl Backups {
    async fn call_backup(
        &self,
        node: u64,
        id: OperationId,
        group: u32,
        action: Action,
    ) -> Result<Response, BackupError> {
        let request = Request {
            node: id.node,
            token: id.token,
            group,
            action: Some(action),
        };
        if node == self.service()?.cluster().node_id() {
            self.handle_backup_request(request).await
        } else {
            self.call_backup_peer(node, &request).await
        }
    }

    async fn call_backup_peer(&self, node: u64, request: &Request) -> Result<Response, BackupError> {
        let response = self.service()?.cluster().call(node, request).await?;
        if response.error.is_empty() {
            Ok(response)
        } else {
            Err(BackupError::Failed(response.error))
        }
    }

    #[crate::boxed]
    async fn handle_backup_request(&self, request: Request) -> Result<Response, BackupError> {
        let id = OperationId {
            node: request.node,
            token: request.token,
        };
        let capture = || {
            let capture = self
                .captures
                .lock()
                .get(&id)
                .and_then(|groups| groups.get(&request.group).cloned());
            capture.ok_or_else(|| {
                BackupError::failed("its node restarted or lost contact, and dropped the snapshot")
            })
        };
        match request.action.ok_or(Error::BadRequest)? {
            Action::Capture(pauses) => self.capture_group(id, request.group, pauses).await?,
            Action::Confirm(_) => capture()?.confirm(&*self.service()?).await?,
            Action::Describe(streams) => return capture()?.describe(streams.ids).await,
            Action::Read(cursor) => return capture()?.read(cursor).await,
            Action::Release(_) => drop(self.captures.lock().remove(&id)),
            Action::CheckRunning(_) if self.running.lock().contains(&id.token) => {}
            Action::CheckRunning(_) => return Err(BackupError::failed("the operation has ended")),
            Action::CheckEmpty(_) => self.check_restorable()?,
        }
        Ok(Response::default())
    }

    async fn is_running(&self, id: OperationId) -> bool {
        let Ok(service) = self.service() else { return false };
        if id.node == service.cluster().node_id() || !service.is_clustered() {
            return self.running.lock().contains(&id.token);
        }
        let request = Request {
            node: id.node,
            token: id.token,
            group: 0,
            action: Some(Action::CheckRunning(Empty {})),
        };
        retry(|| self.call_backup_peer(id.node, &request)).await.is_ok()
    }

    fn check_restorable(&self) -> Result<(), BackupError> {
        if self.has_served_managed.load(Ordering::Relaxed) {
            return Err(BackupError::failed(
                "the cluster has had queues, topics or internal streams since it started: restart all nodes first",
            ));
        }
        // Retryable: leaders soon remove the data of an earlier attempt.
        if self.replicas.any(|replica| {
            replica.is_leader()
                && replica
                    .machine
                    .with(|view| view.streams().any(|stream| stream.is_resident()))
        }) {
            Err(Error::NotAvailable.into())
        } else {
            Ok(())
        }
    }
}
