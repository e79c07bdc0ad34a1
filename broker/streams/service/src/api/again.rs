//! Retries the later steps of a change across leadership transfers. The client cannot simply repeat the request, because its
//! first step has taken effect.

use std::sync::Arc;

use tokio::time::Instant;

use crate::Streams;
use crate::error::Error;
use crate::meta::Placed;
use crate::metadata::cluster::LEADER_PATIENCE;
use crate::service::HANDED_OVER;

impl Streams {
    /// Retries an idempotent step until a leader reports a definite outcome, or the timeout expires.
    pub(super) async fn until_led<T, F>(&self, step: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            match step().await {
                Err(error) if self.may_try_again(&error, until) => tokio::time::sleep(HANDED_OVER).await,
                taken => return taken,
            }
        }
    }

    /// Applies the configuration in a stream's metadata record to its data group. If another leader records a newer one
    /// meanwhile, that one is applied too. On success, the local metadata is up to date.
    pub(crate) async fn apply_newest_config(&self, mut placed: Arc<Placed>) -> Result<(), Error> {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            let applied = self.apply_config(&placed).await;
            match &applied {
                Ok(()) => {}
                Err(error) if self.may_try_again(error, until) => tokio::time::sleep(HANDED_OVER).await,
                Err(_) => return applied,
            }
            self.barrier().await?;
            let is_due = |now: &Arc<Placed>| {
                applied.is_err() || (now.config != placed.config && Instant::now() < until)
            };
            match self.meta.with(|names| names.get(placed.id)).filter(is_due) {
                Some(now) => placed = now,
                None => return applied,
            }
        }
    }

    fn may_try_again(&self, error: &Error, until: Instant) -> bool {
        let is_lead = matches!(error, Error::NotAvailable | Error::OutcomeUnknown);
        is_lead && self.peers.is_some() && Instant::now() < until
    }
}
