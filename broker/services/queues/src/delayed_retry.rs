//! The `x-delayed-retry-*` arguments of quorum queues, with RabbitMQ 4.3's rules.

use mainstem_streams::DelayedRetry;

use crate::arguments::{ArgumentError, Arguments, QUEUE_TYPE, QUORUM, Value};
use crate::limits::ms_to_ns;

pub(crate) const RETRY_TYPE: &str = "x-delayed-retry-type";
pub(crate) const RETRY_MIN: &str = "x-delayed-retry-min";
pub(crate) const RETRY_MAX: &str = "x-delayed-retry-max";
pub(crate) const RETRY_ARGUMENTS: [&str; 3] = [RETRY_TYPE, RETRY_MIN, RETRY_MAX];

impl Arguments {
    fn enabled_retry_type(&self) -> Option<Box<str>> {
        self.text(RETRY_TYPE).filter(|kind| &**kind != "disabled")
    }

    /// Returns `None` unless this is a quorum queue with a retry type and a minimum delay.
    pub(crate) fn delayed_retry(&self) -> Option<DelayedRetry> {
        let kind = self.enabled_retry_type()?;
        let min_ms = self.number(RETRY_MIN)?;
        (self.text(QUEUE_TYPE).as_deref() == Some(QUORUM)).then(|| DelayedRetry {
            delays_failed: &*kind != "returned",
            delays_returned: &*kind != "failed",
            min_ns: ms_to_ns(min_ms),
            max_ns: ms_to_ns(self.number(RETRY_MAX).unwrap_or(min_ms)),
        })
    }

    /// Checks the combination of a policy's retry keys. A declaration may be incomplete, because a policy can add the rest.
    pub(crate) fn check_retry_policy(&self) -> Result<(), ArgumentError> {
        match (self.get(RETRY_MIN), self.get(RETRY_MAX)) {
            (None, _) if self.enabled_retry_type().is_some() => Err(ArgumentError::MissingPrerequisite {
                name: RETRY_TYPE,
                needed: RETRY_MIN,
            }),
            (Some(Value::Integer(min)), Some(Value::Integer(max))) if max < min => {
                Err(ArgumentError::Invalid {
                    name: RETRY_MAX,
                    received: Value::Integer(max),
                    wanted: "at least delayed-retry-min",
                })
            }
            _ => Ok(()),
        }
    }
}
