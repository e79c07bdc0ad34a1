//! Loads user directory changes into this node's `Access`, from the local metadata replica or, without streams, from a peer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_auth::Affected;
use mainstem_rpc::directory::{ConfirmRequest, ConfirmResponse, Page, ReadRequest, Row};
use mainstem_streams::{ClientOnlyNode, Streams};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Change, Directory, Rows};

/// How often a node without streams polls for user directory changes that it missed, as after a partition.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The initial polling interval of a node without streams, until a peer first responds.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const PERSIST_TIMEOUT: Duration = Duration::from_secs(2);

impl Directory {
    /// Loads the directory from the local replica, and spawns a task that loads each later change and records route owners.
    pub async fn attach(self: &Arc<Self>, streams: &Arc<Streams>) {
        *self.streams.lock() = Arc::downgrade(streams);
        streams.cluster().serve_call(self, Self::serve_confirm);
        streams.cluster().serve_call(self, Self::serve_read);
        streams
            .backups()
            .set_directory_owner(Arc::<Self>::downgrade(self));
        let mut changes = streams.cluster().directory_changes();
        self.load_from(|request| std::future::ready(Some(streams.cluster().read_directory(&request))))
            .await;
        let directory = Arc::clone(self);
        let streams = Arc::downgrade(streams);
        let record = Arc::clone(self).record_owners(Weak::clone(&streams));
        let follow = async move {
            while changes.changed().await.is_ok()
                && let Some(streams) = streams.upgrade()
            {
                directory
                    .load_from(|request| read_durably(&streams, request))
                    .await;
            }
        };
        self.set_follower(&tokio::spawn(async move {
            tokio::select! {
                () = follow => {}
                () = record => {}
            }
        }));
    }

    /// Stops loading directory changes. Users that are already loaded can still log in.
    pub fn detach(&self) {
        *self.streams.lock() = Weak::new();
        self.follower.lock().take().inspect(|task| task.abort());
    }

    /// On a node without streams, spawns a task that polls a peer for directory changes.
    pub fn attach_client_only(self: &Arc<Self>, node: &Arc<ClientOnlyNode>) {
        node.serve_call(self, Self::serve_confirm);
        let directory = Arc::clone(self);
        let node = Arc::downgrade(node);
        self.set_follower(&tokio::spawn(async move {
            let mut interval = STARTUP_POLL_INTERVAL;
            while let Some(node) = node.upgrade() {
                if node.host().is_some() {
                    let read = |request: ReadRequest| {
                        let node = &node;
                        async move { node.read_from_host(&request).await }
                    };
                    directory.load_from(read).await;
                    interval = POLL_INTERVAL;
                } else {
                    interval = POLL_INTERVAL.min(interval + STARTUP_POLL_INTERVAL / 5);
                }
                drop(node);
                let _ = timeout(interval, directory.is_behind.notified()).await;
            }
        }));
    }

    /// Waits until a revision is loaded that open connections have not been rechecked against, and returns it. The caller
    /// rechecks them, and then calls [`mark_enforced`](Self::mark_enforced). Cancel safe.
    pub async fn next_unenforced(&self) -> u64 {
        let mut progress = self.progress.subscribe();
        let pending = progress
            .wait_for(|progress| progress.loaded != progress.enforced)
            .await;
        pending.map_or(0, |progress| progress.loaded)
    }

    /// Returns the principals that the changes loaded since the last call can affect. Call it after
    /// [`next_unenforced`](Self::next_unenforced), so that it covers that revision.
    pub fn take_affected(&self) -> Affected {
        std::mem::take(&mut *self.affected.lock())
    }

    pub fn mark_enforced(&self, revision: u64) {
        self.progress.send_modify(|progress| progress.enforced = revision);
    }

    fn set_follower(&self, task: &JoinHandle<()>) {
        self.follower
            .lock()
            .replace(task.abort_handle())
            .inspect(|before| before.abort());
    }

    async fn serve_confirm(self: Arc<Self>, request: ConfirmRequest) -> Option<ConfirmResponse> {
        self.is_behind.notify_one();
        let is_enforced = self
            .reaches(|progress| progress.enforced >= request.revision)
            .await;
        is_enforced.then_some(ConfirmResponse {})
    }

    async fn serve_read(self: Arc<Self>, request: ReadRequest) -> Option<Page> {
        let streams = self.streams.lock().upgrade()?;
        // The caller may know of a change that this replica has not applied, so catch up first. Without a quorum, answer only
        // if this replica is at least as new as the caller's copy.
        let is_current = matches!(
            timeout(POLL_INTERVAL, streams.cluster().refresh()).await,
            Ok(Ok(()))
        );
        let page = streams.cluster().read_directory(&request);
        (is_current || page.revision >= request.revision).then_some(page)
    }

    /// Loads directory changes until this node is up to date. Returns `None` if a read fails. Rows that change during a listing
    /// are read again afterwards.
    async fn load_from<F: Future<Output = Option<Page>>>(
        &self,
        read: impl Fn(ReadRequest) -> F,
    ) -> Option<()> {
        loop {
            let revision = self.progress.borrow().loaded;
            let mut page = read(ReadRequest {
                revision,
                after: None,
            })
            .await?;
            if page.revision == revision && !page.is_listing {
                return Some(());
            }
            while page.has_more {
                let after = Some(page.rows.last()?.key.clone());
                let next = read(ReadRequest {
                    revision: page.revision,
                    after,
                })
                .await?;
                page.rows.extend(next.rows);
                page.has_more = next.has_more;
            }
            self.load(page);
        }
    }

    fn load(&self, page: Page) {
        let mut changes: Vec<_> = page.rows.iter().filter_map(decode).collect();
        // A full listing has no deletions, so derive the changes by comparing it with the loaded rows.
        if page.is_listing {
            let mut listed = Rows::default();
            for change in changes {
                listed.apply(change);
            }
            changes = self.rows.read().changes_to(&listed);
        }
        let mut rows = self.rows.write();
        // `apply` returns each change's inverse, which is used here only to identify the changed row.
        let changed: Vec<_> = changes.into_iter().map(|change| rows.apply(change)).collect();
        // Ownership records grant nothing, so no connection needs to be rechecked for them.
        if !changed.is_empty()
            && changed
                .iter()
                .all(|change| matches!(change, Change::Ownership(..)))
        {
            self.progress.send_modify(|progress| {
                if progress.enforced == progress.loaded {
                    progress.enforced = page.revision;
                }
                progress.loaded = page.revision;
            });
            return;
        }
        let affected = self.access.update_managed(&self.node.accounts, |managed| {
            changed.iter().for_each(|change| rows.update(managed, change));
        });
        self.affected.lock().merge(affected);
        // This node may have to add itself to another node's record, or to retire a configured user that a managed one replaces.
        let recorded = changed.iter().filter_map(|change| match change {
            Change::Owner(name, _) | Change::User(name, _) if rows.owners.contains_key(name) => {
                Some(name.clone())
            }
            _ => None,
        });
        self.access.owners_to_record.add(recorded);
        self.progress
            .send_modify(|progress| progress.loaded = page.revision);
    }
}

/// Reads the user directory from the local replica and persists it, so that a restart without a quorum cannot roll it back.
async fn read_durably(streams: &Streams, request: ReadRequest) -> Option<Page> {
    let page = streams.cluster().read_directory(&request);
    // A full or slow disk must not hold up a revocation.
    if page.revision != request.revision
        && !matches!(
            timeout(PERSIST_TIMEOUT, streams.cluster().persist_directory()).await,
            Ok(Ok(()))
        )
    {
        tracing::warn!("the latest change of the managed users is not on this node's disk yet");
    }
    Some(page)
}

fn decode(row: &Row) -> Option<Change> {
    let change = Change::decode(row);
    if change.is_none() {
        tracing::error!("ignoring the malformed row {:?} of the managed users", row.key);
    }
    change
}
