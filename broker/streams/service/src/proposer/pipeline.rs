//! Keeping one client's pipelined publishes in order across a failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;

/// The publishes of one connection. Once one fails transiently, those not yet proposed are refused with
/// [`Error::NotAvailable`]. Otherwise they would be stored ahead of the retransmission of the failed one.
#[derive(Clone, Debug, Default)]
pub struct Pipeline(Arc<AtomicBool>);

impl Pipeline {
    /// Records the failure of a publish.
    pub fn fail(&self, error: &Error) {
        if matches!(
            error,
            Error::NotAvailable | Error::OutcomeUnknown | Error::TooManyRequests
        ) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl PartialEq for Pipeline {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
