//! Retries the later steps of a change across leadership transfers. The client cannot simply repeat the request, because its
//! first step has taken effect.

use std::sync::Arc;

use tokio::time::Instant;

use crate::Streams;
use crate::error::Error;
use crate::meta::StreamRecord;
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::service::TRANSFER_RETRY_DELAY;

impl Streams {
    /// Retries an idempotent step until a leader reports a definite outcome, or the timeout expires.
    pub(super) async fn retry_across_leaders<T, F>(&self, step: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            match step().await {
                Err(error) if self.may_retry(&error, deadline) => {
                    tokio::time::sleep(TRANSFER_RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Applies the configuration in a stream's metadata record to its data group. If another leader records a newer one
    /// meanwhile, that one is applied too. On success, the local metadata is up to date.
    pub(crate) async fn apply_newest_config(&self, mut record: Arc<StreamRecord>) -> Result<(), Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let applied = self.apply_config(&record).await;
            match &applied {
                Ok(()) => {}
                Err(error) if self.may_retry(error, deadline) => {
                    tokio::time::sleep(TRANSFER_RETRY_DELAY).await
                }
                Err(_) => return applied,
            }
            self.cluster().barrier().await?;
            let is_due = |latest: &Arc<StreamRecord>| {
                applied.is_err() || (latest.config != record.config && Instant::now() < deadline)
            };
            match self.meta.with(|catalog| catalog.get(record.id)).filter(is_due) {
                Some(latest) => record = latest,
                None => return applied,
            }
        }
    }

    fn may_retry(&self, error: &Error, deadline: Instant) -> bool {
        let is_leader_change = matches!(error, Error::NotAvailable | Error::OutcomeUnknown);
        is_leader_change && self.peers.is_some() && Instant::now() < deadline
    }
}
