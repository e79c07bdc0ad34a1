//! The cluster's audit log: each node stores the requests that it received, and a read merges them by time.

use std::cmp::Reverse;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwapOption;
use mainstem_auth::{Actor, AuditEntry, Outcome};
use mainstem_core::auth::{Right, Role};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use utoipa::{IntoParams, ToSchema};

use super::audit_file::AuditFile;
use crate::calls::{ClusterQuery, NodeCall};
use crate::model::{self, U64};
use crate::{Kind, Result, Service};

const MAX_FILE_BYTES: u64 = 8 << 20;
const MAX_PAGE: usize = 1000;
/// The action of the entry for an account's deletion.
pub(crate) const ACCOUNT_DELETION: &str = "account.delete";
/// File name stems for users with a role and users without one. Each set of files rotates independently.
const FILE_NAMES: [&str; 2] = ["audit", "clients"];

#[derive(Deserialize, Serialize, ToSchema)]
pub(crate) struct AuditRecord {
    /// The entry's time in nanoseconds since 1970, which is unique on its node.
    id: U64,
    time: String,
    node: String,
    user: String,
    /// The client's IP address, or its proxy's. Empty for operator subjects.
    address: String,
    /// The API that received the request: `console`, `management` or `nats`.
    via: String,
    account: String,
    action: String,
    target: String,
    /// The request's outcome: `ok`, `refused`, `failed` or `unknown`.
    outcome: String,
    error: Option<String>,
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct AuditQuery {
    /// Only entries whose user, action, target or outcome contains this text, in any case.
    q: String,
    /// The paging cursor: `next` of the previous page.
    before: String,
    /// Maximum entries to return: 100 by default, and at most 1,000.
    limit: Option<usize>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct AuditPage {
    items: Vec<AuditRecord>,
    next: Option<U64>,
    /// Nodes that did not answer. Their entries are absent.
    missing: Vec<String>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct AuditSearch {
    /// The account whose entries are searched, or `None` for all accounts.
    account: Option<String>,
    /// Selects only the deletions of this account.
    deletions_of: Option<String>,
    text: String,
    before: u64,
    limit: usize,
}

type SearchRequest = (AuditSearch, oneshot::Sender<io::Result<Vec<AuditRecord>>>);

/// Sender for search requests to the task that owns the audit files.
#[derive(Default)]
pub(crate) struct AuditLog(ArcSwapOption<mpsc::Sender<SearchRequest>>);

impl AuditRecord {
    fn deletes(&self, account: &str) -> bool {
        self.action == ACCOUNT_DELETION && self.target == account && self.outcome == Outcome::Ok.name()
    }
}

impl AuditSearch {
    /// Returns the newest matching entries, up to `limit` from each set of files. The caller sorts them.
    fn newest(&self, files: &[AuditFile]) -> io::Result<Vec<AuditRecord>> {
        let mut found = Vec::new();
        for file in files {
            found.extend(file.newest(self.limit, |record| self.matches(record))?);
        }
        Ok(found)
    }

    fn matches(&self, record: &AuditRecord) -> bool {
        record.id.0 < self.before
            && self
                .deletions_of
                .as_ref()
                .is_none_or(|account| record.deletes(account))
            && self
                .account
                .as_ref()
                .is_none_or(|account| *account == record.account)
            && [&record.user, &record.action, &record.target, &record.outcome]
                .iter()
                .any(|field| field.to_lowercase().contains(&self.text))
    }
}

impl NodeCall for AuditSearch {
    const NAME: &'static str = "audit.search";
    type Reply = Vec<AuditRecord>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Some(requests) = service.audit.0.load_full() else {
            return Ok(Vec::new());
        };
        let (sender, found) = oneshot::channel();
        // If the send fails, `sender` is dropped, and the await below reports the error.
        let _ = requests.send((self, sender)).await;
        let found = found.await.unwrap_or_else(|closed| Err(io::Error::other(closed)));
        found.map_err(|error| Kind::Unavailable.with(format!("cannot read the audit log: {error}")))
    }
}

/// Runs and audits a publish. A validation error can quote the message, so only the client gets its text; the audit log gets a
/// generic one.
pub(crate) async fn audit_publish<T>(
    actor: &Actor,
    action: &str,
    target: &str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut reason = None;
    let redacted = async {
        work.await.map_err(|error| match error.kind {
            Kind::Invalid | Kind::Conflict => reason.insert(error).kind.with("the message was rejected"),
            _ => error,
        })
    };
    let result = actor.change(Right::Messages, action, target, redacted).await;
    reason.map_or(result, Err)
}

impl Service {
    /// Stores this node's audit entries in `directory`, which is created for the first one.
    pub fn open_audit_log(&self, directory: PathBuf) {
        let (sender, requests) = mpsc::channel(1);
        self.audit.0.store(Some(Arc::new(sender)));
        let files = FILE_NAMES.map(|name| AuditFile {
            directory: directory.clone(),
            name,
            max_bytes: MAX_FILE_BYTES,
        });
        self.runtime.spawn(run_audit_writer(
            files,
            self.node_name.clone(),
            self.access.audit.subscribe(),
            requests,
        ));
    }

    /// Returns the audit entries of the actor's account; in the system account, those of all accounts.
    pub(crate) async fn audit_log(&self, actor: &Actor, query: &AuditQuery) -> Result<AuditPage> {
        actor.require(Role::Administrator)?;
        let account = &actor.account().name;
        let limit = query.limit.unwrap_or(100).clamp(1, MAX_PAGE);
        let search = AuditSearch {
            account: (!actor.sees_all_accounts() || *account != self.system_account).then(|| account.clone()),
            deletions_of: None,
            text: query.q.to_lowercase(),
            before: match query.before.as_str() {
                "" => u64::MAX,
                id => id
                    .parse()
                    .map_err(|_| Kind::Invalid.with("before must be the id of an entry"))?,
            },
            limit: limit + 1,
        };
        let mut cluster = self.cluster_query()?;
        let mut items: Vec<_> = cluster.call_all(&search).await.into_iter().flatten().collect();
        // Entries from before the account's creation belong to a deleted account of the same name.
        if let Some(account) = &search.account {
            let created_ns = self.account_created_ns(&mut cluster, account).await;
            items.retain(|record| record.id.0 >= created_ns);
        }
        items.sort_by_key(|record| Reverse(record.id));
        let next = (items.len() > limit).then(|| items[limit - 1].id);
        items.truncate(limit);
        Ok(AuditPage {
            items,
            next,
            missing: cluster.missing,
        })
    }

    /// When an account was created. If that is not recorded, returns when the last one of its name was deleted, or 0.
    async fn account_created_ns(&self, cluster: &mut ClusterQuery<'_>, account: &str) -> u64 {
        let created_ns = self
            .directory
            .read(|rows| rows.accounts.get(account).map_or(0, |row| row.created_ns));
        if created_ns != 0 {
            return created_ns;
        }
        let search = AuditSearch {
            account: None,
            deletions_of: Some(account.to_owned()),
            text: ACCOUNT_DELETION.to_owned(),
            before: u64::MAX,
            limit: MAX_PAGE,
        };
        let deletions = cluster.call_all(&search).await.into_iter().flatten();
        deletions.map(|record| record.id.0 + 1).max().unwrap_or(0)
    }
}

#[expect(clippy::disallowed_methods, reason = "one blocking task at a time")]
async fn run_audit_writer(
    files: [AuditFile; 2],
    node: String,
    mut entries: mpsc::Receiver<(SystemTime, AuditEntry)>,
    mut requests: mpsc::Receiver<SearchRequest>,
) {
    let mut last_id = 0;
    loop {
        let (first, request) = tokio::select! {
            Some(entry) = entries.recv() => (Some(entry), None),
            Some(request) = requests.recv() => (None, Some(request)),
            else => return,
        };
        // Write queued entries first, so that a search finds every change that has already been acknowledged.
        let waiting = (0..entries.len()).map_while(|_| entries.try_recv().ok());
        let mut records = [Vec::new(), Vec::new()];
        for (time, entry) in first.into_iter().chain(waiting) {
            let time_ns = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
            last_id = time_ns.max(last_id + 1);
            records[usize::from(entry.lacks_role)].push(AuditRecord {
                id: U64(last_id),
                time: model::time(time_ns),
                node: node.clone(),
                user: entry.user,
                address: entry
                    .address
                    .map(|address| address.to_string())
                    .unwrap_or_default(),
                via: entry.via.to_owned(),
                account: entry.account,
                action: entry.action,
                target: entry.target,
                outcome: entry.outcome.name().to_owned(),
                error: entry.error,
            });
        }
        let files = files.clone();
        let work = move || {
            for (file, records) in files.iter().zip(records) {
                if let Err(error) = file.append(&records) {
                    let entries = serde_json::to_string(&records).unwrap_or_default();
                    tracing::error!(%error, %entries, "cannot write the audit log in {}", file.directory.display());
                }
            }
            if let Some((search, sender)) = request {
                let _ = sender.send(search.newest(&files));
            }
        };
        let _ = tokio::task::spawn_blocking(work).await;
    }
}
