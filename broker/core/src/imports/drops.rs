//! Counts and logs the messages that mappings, imports and leaf links drop.

use std::time::Instant;

use crate::account::Account;
use crate::limits::LOG_INTERVAL;
use crate::message::Run;
use crate::telemetry;

/// The reason why a mapping, an import or a leaf link did not pass a message on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    MappingLoss,
    InvalidSubject,
    Cycle,
    Denied,
    ImporterFull,
    NoRequest,
    LeafFull,
    LeafPayload,
    LeafDenied,
    LeafStandby,
}

impl DropReason {
    const ALL: [Self; 10] = [
        Self::MappingLoss,
        Self::InvalidSubject,
        Self::Cycle,
        Self::Denied,
        Self::ImporterFull,
        Self::NoRequest,
        Self::LeafFull,
        Self::LeafPayload,
        Self::LeafDenied,
        Self::LeafStandby,
    ];

    /// The reason's metric label, which must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::MappingLoss => "mapping_loss",
            Self::InvalidSubject => "invalid_subject",
            Self::Cycle => "cycle",
            Self::Denied => "denied",
            Self::ImporterFull => "importer_full",
            Self::NoRequest => "no_request",
            Self::LeafFull => "leaf_full",
            Self::LeafPayload => "leaf_payload",
            Self::LeafDenied => "leaf_denied",
            Self::LeafStandby => "leaf_standby",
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
            Self::LeafFull => "a leaf link is not keeping up",
            Self::LeafPayload => "it exceeds the max_payload of a leaf link's other side",
            Self::LeafDenied => "a leaf link may not carry it",
            Self::LeafStandby => {
                "it arrived by a leaf link that another node's link has replaced, or may have"
            }
        }
    }
}

/// An account's number of drops, and the time of their last log line, by reason.
#[derive(Default)]
pub(super) struct Drops([(u64, Option<Instant>); DropReason::ALL.len()]);

impl Account {
    /// Makes a `drop` span for each sampled message of a run.
    #[cold]
    pub(crate) fn trace_drops(&self, reason: DropReason, run: &Run<'_>) {
        if telemetry::is_enabled() {
            for entry in run.entries {
                let (headers, payload) = run.parts(entry);
                telemetry::trace_drop(&self.name, run.subject, headers, payload, reason.name());
            }
        }
    }

    /// Counts dropped messages, and logs them unless that was done recently.
    #[cold]
    pub fn report_drop(&self, reason: DropReason, subject: &[u8], messages: usize) {
        let total = {
            let mut drops = self.imports.drops.lock();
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
        // Some drops are normal and need no warning: a mapping's loss is configured, a request may have several responders, and
        // a wildcard matches subjects that leaf links do not carry.
        if matches!(
            reason,
            DropReason::MappingLoss | DropReason::NoRequest | DropReason::LeafDenied
        ) {
            tracing::info!(account = self.name, total, "{text}");
        } else {
            tracing::warn!(account = self.name, total, "{text}");
        }
    }

    /// The number of messages that this account's mappings, imports and leaf links have dropped on this node, for each reason that occurred.
    pub fn drops(&self) -> Vec<(DropReason, u64)> {
        let drops = self.imports.drops.lock();
        let totals = DropReason::ALL.map(|reason| (reason, drops.0[reason as usize].0));
        totals.into_iter().filter(|(_, total)| *total > 0).collect()
    }
}
