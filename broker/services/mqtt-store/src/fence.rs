//! Fences a connection whose node did not hand over its session, because the node is paused or partitioned, or one that
//! closed while its retained values were still in flight.
//!
//! The connection's retained values, including its will, are written on the condition that its fence does not exist. The fence
//! is an empty row in the same stream, which subscribers skip like any deleted value.

use std::time::Duration;

use mainstem_routing::is_transient;
use mainstem_streams::Error;
use mainstem_streams::command::Conditions;

use crate::store::{AccountStreams, Store};

pub(crate) const PREFIX: &str = "$MQTT.rmsgs.$MQTT.fence.";
pub(crate) const LIFETIME: Duration = Duration::from_secs(3_600);

/// The subject of a connection's fence. A standalone node needs none.
pub struct Fence(Option<String>);

impl Fence {
    pub fn new(store: &Store, (process, conn): (u64, u64)) -> Self {
        Self(
            store
                .streams
                .is_clustered()
                .then(|| format!("{PREFIX}{process:x}-{conn:x}")),
        )
    }

    #[inline]
    pub fn conditions(&self) -> Conditions<'_> {
        Conditions {
            expected_subject: self.0.as_deref().map(str::as_bytes),
            expected_last_subject_seq: self.0.is_some().then_some(0),
            ..Conditions::default()
        }
    }

    /// # Errors
    /// [`Error::NotAvailable`]: the fence may not be stored, and the call can be repeated.
    pub async fn raise(self, store: &Store, account_streams: &AccountStreams) -> Result<(), Error> {
        let Some(subject) = self.0 else {
            return Ok(());
        };
        match store
            .publish(
                &account_streams.retained,
                subject.as_bytes(),
                (b"", b""),
                Conditions::default(),
            )
            .await
        {
            Err(error) if is_transient(&error) => Err(Error::NotAvailable),
            // Other errors come from the stream's limits, which reject the old connection's writes too, so the fence is not
            // needed.
            _ => Ok(()),
        }
    }
}
