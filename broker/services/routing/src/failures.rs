//! Counts and logs failures to store a routed message in a destination stream.

use std::time::Duration;

use mainstem_core::retry::LogThrottle;
use mainstem_streams::Error;
use mainstem_streams::error::StoreRefusal;
use parking_lot::Mutex;

/// Each reason is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const LABELS: [&str; 5] = ["unavailable", "full", "too_large", "refused", "cycle"];

/// The category of a failure to store a routed message. Variants are in the order of [`LABELS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureReason {
    Unavailable,
    Full,
    TooLarge,
    Refused,
    Cycle,
}

impl FailureReason {
    pub(crate) fn from_error(error: &Error) -> Self {
        match error {
            Error::NotAvailable | Error::OutcomeUnknown | Error::Moving | Error::TooManyRequests => {
                Self::Unavailable
            }
            Error::StoreFailed(StoreRefusal::TooLarge) => Self::TooLarge,
            Error::StoreFailed(_) | Error::InsufficientResources | Error::AccountResourcesExceeded => {
                Self::Full
            }
            Error::MessageTooLarge | Error::HeaderTooLarge => Self::TooLarge,
            _ if *error == Error::IN_CYCLE => Self::Cycle,
            _ => Self::Refused,
        }
    }
}

/// Whether the destination would refuse the same message again, regardless of its free capacity.
pub fn is_permanent(error: &Error) -> bool {
    FailureReason::from_error(error) == FailureReason::TooLarge
        || matches!(
            error,
            Error::SchemaViolation | Error::StreamSealed | Error::Counter(_) | Error::Api { status: 400, .. }
        )
}

/// Whether the destination is unavailable or overloaded. It may have stored the message.
pub fn is_transient(error: &Error) -> bool {
    FailureReason::from_error(error) == FailureReason::Unavailable
}

/// For each reason, the count and the log throttle.
#[derive(Default)]
pub(crate) struct Failures(Mutex<[(u64, LogThrottle); LABELS.len()]>);

impl Failures {
    /// Counts a failure to store a routed message, and logs it at most once per [`LOG_INTERVAL`] for each reason. `stream` is
    /// `None` if the message failed before it had destinations.
    pub(crate) fn record(&self, account: &str, stream: Option<&str>, error: &Error) {
        let (total, throttle) = &mut self.0.lock()[FailureReason::from_error(error) as usize];
        *total += 1;
        if throttle.should_log(LOG_INTERVAL) {
            tracing::warn!(
                account,
                stream,
                total = *total,
                "failed to store a routed message: {error}"
            );
        }
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LABELS.into_iter().zip(self.0.lock().map(|(total, _)| total))
    }
}
