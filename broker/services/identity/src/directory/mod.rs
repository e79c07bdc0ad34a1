//! The directory: managed users, roles, accounts, ACLs, quotas and revocations.
//!
//! Its rows are in the metadata group. A change is planned against one revision, and is planned again if another node commits
//! first. Every node [follows](follow) the rows into its `Access`, so logins need no quorum.

mod check;
mod compile;
mod follow;
mod ownership;
mod restore;
mod route_owners;
mod rows;

use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use mainstem_auth::{Access, Actor, Affected, Authenticator, Denied};
use mainstem_core::Node;
use mainstem_core::auth::Role;
use mainstem_rpc::directory::{ConfirmRequest, Row};
use mainstem_streams::{FORMAT_VERSION, NodeState, Streams};
use parking_lot::{Mutex, RwLock};
use send_sync::SendSync;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use self::check::Checker;
pub use self::ownership::{CreationState, Ownership};
pub use self::route_owners::{FormerOwner, OwnerRecord};
use self::rows::is_route_owner_key;
pub use self::rows::{Change, Rows};
use crate::{Error, Result};

const MAX_ROW_BYTES: usize = 256 << 10;
/// Maximum size of one directory change, which is written as a single log entry.
const MAX_CHANGE_BYTES: usize = 8 << 20;
/// Maximum encoded size of the directory. Every node holds it in memory, at several times this size.
const MAX_DIRECTORY_BYTES: usize = 256 << 20;
/// Time limit for a directory change to wait behind other changes, and to retry after conflicts.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node has to confirm that it enforces a change, before it is reported as missing.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of a committed change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The nodes that did not confirm the change. They apply it when they return.
    pub missing: Vec<String>,
}

/// The latest directory revision that this node has loaded, and the latest that it has enforced on its open connections.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    loaded: u64,
    enforced: u64,
}

/// The rows that a change writes, and the directory revision that it was planned against.
struct PlannedChange {
    revision: u64,
    rows: Vec<Row>,
}

#[derive(SendSync)]
pub struct Directory {
    access: Arc<Access>,
    node: Arc<Node>,
    /// This node's copy of the directory. `progress.loaded` changes only while this lock is held for writing.
    rows: RwLock<Rows>,
    progress: watch::Sender<Progress>,
    /// The principals whose connections must be rechecked for the loaded changes.
    affected: Mutex<Affected>,
    streams: Mutex<Weak<Streams>>,
    /// The task that loads directory changes into `rows`.
    follower: Mutex<Option<AbortHandle>>,
    /// On a node without streams, makes the follower task poll for changes immediately.
    is_behind: Notify,
    /// Serializes this node's directory changes, so that they do not conflict with each other.
    changing: tokio::sync::Mutex<()>,
    /// Held while the records of configured users are updated, so that a reload can wait for that.
    recording: tokio::sync::Mutex<()>,
}

impl Directory {
    pub fn new(node: &Arc<Node>, access: &Arc<Access>) -> Arc<Self> {
        Arc::new(Self {
            access: Arc::clone(access),
            node: Arc::clone(node),
            rows: RwLock::default(),
            progress: watch::Sender::default(),
            affected: Mutex::default(),
            streams: Mutex::default(),
            follower: Mutex::default(),
            is_behind: Notify::new(),
            changing: tokio::sync::Mutex::default(),
            recording: tokio::sync::Mutex::default(),
        })
    }

    /// Runs `query` on this node's copy of the directory, which has every change that this node confirmed. It holds password
    /// hashes and all accounts' rows, so the caller must show only what its actor may see.
    pub fn read<R>(&self, query: impl FnOnce(&Rows) -> R) -> R {
        query(&self.rows.read())
    }

    /// Makes the changes that `plan` returns, all or none, and waits until the reachable nodes enforce them on their open
    /// connections. `plan` sees the latest rows, and may run more than once. `action` and `target` go to the audit log.
    ///
    /// # Errors
    /// The actor is not an administrator or would grant permissions that it lacks, the result is invalid, or there is no
    /// quorum.
    pub async fn change(
        &self,
        actor: &Actor,
        action: &str,
        target: &str,
        plan: impl Fn(&Rows) -> Result<Vec<Change>> + Send + Sync,
    ) -> Result<Applied> {
        actor
            .change(
                Role::Administrator,
                action,
                target,
                Box::pin(self.commit(actor, &plan)),
            )
            .await
    }

    /// As [`change`](Self::change), for one step of an operation that the caller audits as a whole with [`Actor::change`].
    ///
    /// # Errors
    /// As [`change`](Self::change).
    pub async fn commit(
        &self,
        actor: &Actor,
        plan: &(dyn Fn(&Rows) -> Result<Vec<Change>> + Send + Sync),
    ) -> Result<Applied> {
        self.admit(actor)?;
        let streams = self.streams.lock().upgrade();
        let streams = streams.ok_or_else(|| unavailable("this node has no streams (streams.enabled)"))?;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let busy = || unavailable("too many concurrent changes: try again");
        let turn = timeout(CHANGE_TIMEOUT, self.changing.lock())
            .await
            .map_err(|_| busy())?;
        streams.cluster().require_format_8().await?;
        let format = streams.cluster().load_format_version();
        // Catch up, plan against the loaded revision, and write only if that revision is still the latest.
        let revision = loop {
            streams.cluster().refresh().await?;
            let latest = streams.cluster().directory_revision();
            let is_loaded = self.reaches(|progress| progress.loaded >= latest).await;
            if !is_loaded || Instant::now() > deadline {
                return Err(busy());
            }
            let PlannedChange { revision, rows } = self.plan(actor, plan, format)?;
            if rows.is_empty() {
                break revision;
            }
            check_size(&rows, streams.cluster().directory_bytes())?;
            match streams.cluster().change_directory(revision, rows).await {
                Ok(()) => break revision + 1,
                // Another node committed a change first, so plan again.
                Err(mainstem_streams::Error::WrongLastSequence { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        };
        drop(turn);
        Ok(self.confirm(&streams, revision).await)
    }

    /// Authorizes and validates changes against this node's copy of the directory, without making them.
    ///
    /// # Errors
    /// [`change`](Self::change) would refuse them.
    pub fn dry_run(&self, actor: &Actor, plan: &dyn Fn(&Rows) -> Result<Vec<Change>>) -> Result<()> {
        self.admit(actor)?;
        check_size(&self.plan(actor, plan, FORMAT_VERSION)?.rows, 0)
    }

    /// Returns the authenticator that this node would have after the changes, which are not checked.
    pub fn preview(&self, changes: Vec<Change>) -> Authenticator {
        let mut rows = self.rows.write();
        let undo: Vec<_> = changes.into_iter().map(|change| rows.apply(change)).collect();
        let users = self.access.users().with_managed(&self.node.accounts, |managed| {
            undo.iter().for_each(|change| rows.update(managed, change));
        });
        for change in undo.into_iter().rev() {
            rows.apply(change);
        }
        users
    }

    /// Writes rows that the broker maintains by itself. `plan` sees the latest rows, and may run more than once. Returns whether
    /// it asked for any change.
    async fn write_unchecked(
        &self,
        streams: &Streams,
        plan: &(dyn Fn(&Rows) -> Vec<Change> + Sync),
    ) -> Result<bool> {
        let _turn = self.changing.lock().await;
        loop {
            self.load_committed(streams).await?;
            let revision = self.progress.borrow().loaded;
            let rows = encode(&self.read(plan))?;
            if rows.is_empty() {
                return Ok(false);
            }
            check_size(&rows, streams.cluster().directory_bytes())?;
            match streams.cluster().change_directory(revision, rows).await {
                Ok(()) => return Ok(true),
                // Another node committed a change first, so plan again.
                Err(mainstem_streams::Error::WrongLastSequence { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Checks the conditions that all changes share.
    fn admit(&self, actor: &Actor) -> Result<()> {
        if actor.lacks_role() {
            return Err(Denied("requires the administrator role".to_owned()).into());
        }
        if !self.access.users().has_users() {
            return Err(Error::Invalid(
                "managed users need authentication: configure an administrator in auth.users, or an issuer"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Asks `plan` for changes to the user directory, and authorizes, validates and encodes them.
    fn plan(
        &self,
        actor: &Actor,
        plan: &dyn Fn(&Rows) -> Result<Vec<Change>>,
        format: u32,
    ) -> Result<PlannedChange> {
        let mut rows = self.rows.write();
        // Reload the actor, because an earlier change may have revoked its permissions.
        let actor = actor.renew()?;
        actor.require(Role::Administrator)?;
        let checker = Checker {
            actor: &actor,
            configured: &self.access.users(),
            accounts: &self.node.accounts,
        };
        let mut changes = plan(&rows)?;
        if format < 8 {
            // A node of format 7 cannot read the records of route owners. Without one, a deleted user's routes are suspended.
            changes.retain(|change| !change.needs_format_8());
        }
        set_creation_times(&rows, &mut changes);
        let mut changes = checker.check(&mut rows, changes)?;
        rows.disown_deleted(&mut changes);
        Ok(PlannedChange {
            revision: self.progress.borrow().loaded,
            rows: encode(&changes)?,
        })
    }

    /// Waits until every node that can be reached enforces `revision`.
    async fn confirm(&self, streams: &Streams, revision: u64) -> Applied {
        let nodes = streams
            .cluster()
            .known_nodes()
            .into_iter()
            .filter(|node| node.state != Some(NodeState::Gone));
        let confirmations = nodes.map(|node| async move {
            let is_confirmed = if node.id == streams.cluster().node_id() {
                self.reaches(|progress| progress.enforced >= revision).await
            } else {
                let request = ConfirmRequest { revision };
                let call = streams.cluster().call(node.id, &request);
                node.is_connected && matches!(timeout(CONFIRM_TIMEOUT, call).await, Ok(Ok(_)))
            };
            (!is_confirmed).then_some(node.name)
        });
        Applied {
            missing: join_all(confirmations).await.into_iter().flatten().collect(),
        }
    }

    /// Waits up to [`CONFIRM_TIMEOUT`] for this node's progress to satisfy `condition`, and returns whether it did.
    async fn reaches(&self, condition: impl Fn(&Progress) -> bool) -> bool {
        let mut progress = self.progress.subscribe();
        matches!(
            timeout(CONFIRM_TIMEOUT, progress.wait_for(condition)).await,
            Ok(Ok(_))
        )
    }
}

fn encode(changes: &[Change]) -> Result<Vec<Row>> {
    let rows: serde_json::Result<_> = changes.iter().map(Change::encode).collect();
    rows.map_err(|error| Error::Invalid(error.to_string()))
}

/// Gives new accounts the current time of the audit log's clock, and keeps the creation times of existing ones.
fn set_creation_times(rows: &Rows, changes: &mut [Change]) {
    let now_ns = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    for change in changes {
        if let Change::Account(name, Some(account)) = change {
            account.created_ns = rows
                .accounts
                .get(name.as_str())
                .map_or(now_ns, |before| before.created_ns);
        }
    }
}

/// Checks the size limits of a row, a change and the directory. Removing rows and recording the owners of routes are always
/// allowed, so that a full directory can be emptied.
fn check_size(rows: &[Row], stored_bytes: usize) -> Result<()> {
    let value_bytes = |row: &Row| row.value.as_ref().map_or(0, bytes::Bytes::len);
    let limited = rows
        .iter()
        .filter(|row| !is_route_owner_key(&row.key))
        .map(value_bytes);
    let written: usize = limited.clone().sum();
    let all: usize = rows.iter().map(|row| row.key.len() + value_bytes(row)).sum();
    let (what, limit) = if limited.max() > Some(MAX_ROW_BYTES) {
        ("a user, a role or one user's ACLs", MAX_ROW_BYTES)
    } else if all > MAX_CHANGE_BYTES {
        ("one change", MAX_CHANGE_BYTES)
    } else if written > 0 && stored_bytes + written > MAX_DIRECTORY_BYTES {
        ("all managed users, roles and ACLs together", MAX_DIRECTORY_BYTES)
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!(
        "{what} can have at most {} KiB",
        limit >> 10
    )))
}

fn unavailable(reason: &str) -> Error {
    Error::Unavailable(reason.to_owned())
}
