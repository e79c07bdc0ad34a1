//! Deletes the objects of deleted partitions, on the leader of the metadata group.

use super::partition::Failure;
use super::{BucketError, Client, MAX_LISTED_OBJECTS};
use crate::Streams;
use crate::command::ObjectName;
use crate::meta::{MetaCommand, TierChange};

pub(super) async fn sweep(streams: &Streams, client: &Client) -> Result<(), Failure> {
    let deleted = streams.meta.with_tiers(|tiers| tiers.deleted());
    let now_ns = streams.wall_ns();
    if deleted.iter().any(|(_, since_ns)| since_ns.is_none()) {
        streams
            .change_metadata(&MetaCommand::ChangeTiers(TierChange::Date { now_ns }))
            .await?;
    }
    for (tier, since_ns) in deleted {
        let age_ns = now_ns.saturating_sub(since_ns.unwrap_or(now_ns));
        if u128::from(age_ns) <= client.options.delete_delay.as_nanos() {
            continue;
        }
        client.check_marker(streams).await?;
        client.delete_objects_of(tier).await?;
        streams
            .change_metadata(&MetaCommand::ChangeTiers(TierChange::Remove { tier }))
            .await?;
        tracing::info!(
            directory = ObjectName::directory(tier),
            "deleted the objects of a deleted partition from tiered storage"
        );
    }
    Ok(())
}

impl Client {
    /// Deletes the objects of one tier (a partition's directory in the bucket). Other listed keys are kept: foreign files in the
    /// directory, and keys from later directories, which some object stores include in the listing.
    async fn delete_objects_of(&self, tier: u64) -> Result<(), BucketError> {
        let directory = ObjectName::directory(tier);
        let mut after = String::new();
        loop {
            let listed = self.bucket.list(&directory, &after).await?;
            // A directory placeholder object is listed without its trailing slash, so a key can equal the directory's name.
            let mut keys: Vec<String> = listed
                .into_iter()
                .map(|object| object.key)
                .take_while(|key| key.split('/').next() == Some(directory.as_str()))
                .collect();
            let is_full_page = keys.len() == MAX_LISTED_OBJECTS;
            let next = keys.last().filter(|last| is_full_page && **last > after).cloned();
            keys.retain(|key| ObjectName::from_key(key).is_some());
            self.delete_all(keys).await?;
            match next {
                Some(next) => after = next,
                None => return Ok(()),
            }
        }
    }
}
