//! Later steps of a change are tried again while the lead is handed over. Who asked for the change can not simply ask again: its
//! first step has taken effect.

use std::sync::Arc;

use tokio::time::Instant;

use crate::Streams;
use crate::error::Error;
use crate::meta::Placed;
use crate::metadata::cluster::LEADER_PATIENCE;
use crate::service::HANDED_OVER;

impl Streams {
    /// Takes a step that may be taken twice, until some leader says what came of it.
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

    /// Gives a stream's data the configuration that its name has got. Another leader may have given the name a newer one
    /// meanwhile, which is not undone. When this succeeds, the names here are as new as any.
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
