//! Evicts local messages only while their objects are in the bucket, and replaces the damaged objects of local messages.

use super::partition::{Failure, Pass};
use crate::command::{TierObject, TierStep};
use crate::from_storage;
use crate::machine::{BlockRef, TierPlan, View};

impl Pass<'_> {
    /// Evicts the local messages that are due for eviction, up to the first object that cannot be read from the bucket. Returns
    /// whether any message was evicted.
    ///
    /// Each object is checked before eviction, because the periodic object check runs rarely, and its findings are lost when the
    /// leader changes.
    pub(super) async fn evict(&self, plan: &TierPlan) -> Result<bool, Failure> {
        let Some(due_below) = plan.evict_below.filter(|_| self.tier.is_available()) else {
            return Ok(false);
        };
        self.client.check_marker(self.streams).await?;
        let query = |view: &mut View| {
            view.objects_from(self.stream, plan.first_local_seq)
                .map_err(from_storage)
        };
        let mut confirmed_below = None;
        for object in self.replica.lookup(query).await? {
            if object.last_seq() >= due_below || !self.is_in_bucket(&object).await {
                break;
            }
            confirmed_below = Some(object.last_seq() + 1);
        }
        if let Some(below_seq) = confirmed_below {
            self.propose(TierStep::Evict { below_seq }).await?;
        }
        Ok(confirmed_below.is_some())
    }

    /// Whether the object's last byte can be read from the bucket, and the object is not known to be damaged.
    async fn is_in_bucket(&self, object: &TierObject) -> bool {
        if self.tier.damaged.contains(object.name) {
            return false;
        }
        let key = object.name.to_string();
        let last_byte = object.size().saturating_sub(1)..object.size();
        if self.client.bucket.get(&key, last_byte).await.is_ok() {
            return true;
        }
        // Downloading a block distinguishes a damaged object from an outage, and raises the matching alarm.
        match BlockRef::all(object).last() {
            Some(block) => self.tier.download(self.stream, block, None).await.is_ok(),
            None => false,
        }
    }

    /// Withdraws a damaged object whose messages are all still local, so that they are uploaded again. Returns whether an object
    /// was withdrawn.
    pub(super) async fn withdraw_damaged(&self, plan: &TierPlan) -> Result<bool, Failure> {
        for damage in self.tier.damaged.of_stream(self.stream, plan.first_local_seq) {
            let name = damage.name();
            let query = |view: &mut View| view.can_withdraw(self.stream, name).map_err(from_storage);
            if self.replica.lookup(query).await? && self.streams.cluster().require_format_8().await?.is_some()
            {
                self.propose(TierStep::Withdraw(name)).await?;
                tracing::warn!(
                    "an object in tiered storage is missing or corrupt, and will be replaced from the local messages: {}",
                    damage.describe(self.streams)
                );
                return Ok(true);
            }
        }
        Ok(false)
    }
}
