//! The record of administrative changes. Each entry goes to the node's log, and to whoever stores entries.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use tokio::sync::mpsc::{self, error::TrySendError};

/// Entries that can wait to be stored.
const BACKLOG: usize = 4096;
/// Longer fields, which quote a client's input, are truncated.
const MAX_FIELD_CHARS: usize = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    /// For lack of credentials, a role or a permission.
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

/// Never contains credentials or payloads.
#[derive(Clone, Debug, Default)]
pub struct AuditEntry {
    pub user: String,
    pub address: Option<IpAddr>,
    /// The API that received the request.
    pub via: &'static str,
    /// Empty if the client is not authenticated.
    pub account: String,
    pub action: String,
    pub target: String,
    pub outcome: Outcome,
    pub error: Option<String>,
}

#[derive(Default)]
pub struct Audit(ArcSwapOption<mpsc::Sender<(SystemTime, AuditEntry)>>);

impl Audit {
    /// Replaces the previous subscriber. Entries of unauthenticated clients are only logged, so that they cannot displace others.
    pub fn subscribe(&self) -> mpsc::Receiver<(SystemTime, AuditEntry)> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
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
        if let Some(sender) = &*self.0.load()
            && !entry.account.is_empty()
            && let Err(TrySendError::Full(_)) = sender.try_send((SystemTime::now(), entry))
        {
            tracing::warn!("the audit backlog is full: an entry is in this log only");
        }
    }
}
