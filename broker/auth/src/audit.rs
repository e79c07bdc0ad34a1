//! The audit log of administrative changes. Each entry goes to the node's log, and to the subscriber that stores entries.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use tokio::sync::mpsc::{self, error::TrySendError};

/// Log filters and queries rely on this target, so it does not follow the module's path.
const LOG_TARGET: &str = "mainstem_core::auth::audit";

/// Maximum entries waiting to be stored.
const MAX_BACKLOG: usize = 4096;
/// The part of the backlog that only users with a role can fill.
const BACKLOG_RESERVED_FOR_ROLES: usize = MAX_BACKLOG / 2;
/// Maximum characters per entry field. Fields quote a client's input, so longer ones are truncated.
const MAX_FIELD_CHARS: usize = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    /// Refused for lack of credentials, a role or a permission.
    Refused,
    Failed,
    /// The change may have taken effect.
    #[default]
    Unknown,
}

impl Outcome {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

/// One administrative action. It never contains credentials or payloads.
#[derive(Clone, Debug, Default)]
pub struct AuditEntry {
    pub user: String,
    pub address: Option<IpAddr>,
    /// The API that received the request.
    pub via: &'static str,
    /// Empty if the client is not admitted: it failed to authenticate, or lacks the role that the API requires.
    pub account: String,
    /// The user has no role, which the operator subjects do not require. Such entries must not displace the others.
    pub lacks_role: bool,
    pub action: String,
    pub target: String,
    pub outcome: Outcome,
    pub error: Option<String>,
}

#[derive(Default)]
pub struct Audit(ArcSwapOption<mpsc::Sender<(SystemTime, AuditEntry)>>);

impl Audit {
    /// Replaces the previous subscriber. Entries without an account are only logged, so that they cannot displace others.
    pub fn subscribe(&self) -> mpsc::Receiver<(SystemTime, AuditEntry)> {
        let (sender, receiver) = mpsc::channel(MAX_BACKLOG);
        self.0.store(Some(Arc::new(sender)));
        receiver
    }

    pub fn record(&self, mut entry: AuditEntry) {
        for field in [&mut entry.user, &mut entry.action, &mut entry.target]
            .into_iter()
            .chain(&mut entry.error)
        {
            if let Some((end, _)) = field.char_indices().nth(MAX_FIELD_CHARS) {
                *field = format!("{}...", &field[..end]);
            }
        }
        tracing::info!(
            target: LOG_TARGET,
            user = entry.user,
            address = entry.address.map(tracing::field::display),
            via = entry.via,
            account = entry.account,
            action = entry.action,
            resource = entry.target,
            outcome = entry.outcome.name(),
            error = entry.error,
            "audit"
        );
        let Some(sender) = self.0.load_full().filter(|_| !entry.account.is_empty()) else {
            return;
        };
        let is_reserved = entry.lacks_role && sender.capacity() <= BACKLOG_RESERVED_FOR_ROLES;
        if is_reserved
            || matches!(
                sender.try_send((SystemTime::now(), entry)),
                Err(TrySendError::Full(_))
            )
        {
            tracing::warn!(target: LOG_TARGET, "the audit backlog is full: an entry is in this log only");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_without_a_role_cannot_fill_the_backlog() {
        let audit = Audit::default();
        let mut entries = audit.subscribe();
        for lacks_role in std::iter::repeat_n(true, MAX_BACKLOG).chain([false]) {
            audit.record(AuditEntry {
                account: "A".into(),
                lacks_role,
                ..AuditEntry::default()
            });
        }
        let last = std::iter::from_fn(|| entries.try_recv().ok()).last();
        assert_eq!(last.map(|(_, entry)| entry.lacks_role), Some(false));
    }
}
