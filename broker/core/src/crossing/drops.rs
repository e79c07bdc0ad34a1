//! Counts and logs the messages that mappings and imports drop.

use std::time::Instant;

use crate::account::Account;
use crate::limits::LOG_INTERVAL;

/// The reason why a mapping or an import did not pass a message on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    MappingLoss,
    InvalidSubject,
    Cycle,
    Denied,
    ImporterFull,
    NoRequest,
}

impl DropReason {
    const ALL: [Self; 6] = [
        Self::MappingLoss,
        Self::InvalidSubject,
        Self::Cycle,
        Self::Denied,
        Self::ImporterFull,
        Self::NoRequest,
    ];

    /// A metric label, which must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::MappingLoss => "mapping_loss",
            Self::InvalidSubject => "invalid_subject",
            Self::Cycle => "cycle",
            Self::Denied => "denied",
            Self::ImporterFull => "importer_full",
            Self::NoRequest => "no_request",
        }
    }

    fn explanation(self) -> &'static str {
        match self {
            Self::MappingLoss => "the weights of its mapping total less than 100%",
            Self::InvalidSubject => "a mapping or an import produced an invalid or reserved subject",
            Self::Cycle => "service imports form a cycle, or too long a chain",
            Self::Denied => "an import does not permit this request or these headers",
            Self::ImporterFull => "the importing stream, queue or topic is not keeping up",
            Self::NoRequest => "the request that it responds to was answered already, or has expired",
        }
    }
}

/// An account's number of drops, and the time of their last log line, by reason.
#[derive(Default)]
pub(super) struct Drops([(u64, Option<Instant>); DropReason::ALL.len()]);

impl Account {
    /// Counts dropped messages, and logs them unless that was done recently.
    #[cold]
    pub fn report_drop(&self, reason: DropReason, subject: &[u8], messages: usize) {
        let total = {
            let mut drops = self.crossings.drops.lock();
            let (total, logged) = &mut drops.0[reason as usize];
            *total += messages as u64;
            if logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
                return;
            }
            *logged = Some(Instant::now());
            *total
        };
        let subject = String::from_utf8_lossy(&subject[..subject.len().min(crate::LONG_SUBJECT_BYTES)]);
        let text = format!("dropped a message on {subject:?}: {}", reason.explanation());
        // Both happen in a healthy system: one is configured, and a request may have several responders.
        if matches!(reason, DropReason::MappingLoss | DropReason::NoRequest) {
            tracing::info!(account = self.name, total, "{text}");
        } else {
            tracing::warn!(account = self.name, total, "{text}");
        }
    }

    /// The number of messages that this account's mappings and imports have dropped on this node, for each reason that occurred.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        let drops = self.crossings.drops.lock();
        let totals = DropReason::ALL.map(|reason| (reason, drops.0[reason as usize].0));
        totals.into_iter().filter(|(_, total)| *total > 0).collect()
    }
}
