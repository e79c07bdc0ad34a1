//! Deletes the objects of deleted partitions, on the leader of the metadata group.

use super::Client;
use super::partition::Failure;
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
        let directory = ObjectName::directory(tier);
        let mut after = String::new();
        loop {
            let listed = client.bucket.list(&directory, &after).await?;
            let Some(last) = listed.last() else { break };
            after.clone_from(&last.key);
            client
                .delete_all(listed.into_iter().map(|object| object.key).collect())
                .await?;
        }
        streams
            .change_metadata(&MetaCommand::ChangeTiers(TierChange::Remove { tier }))
            .await?;
        tracing::info!(
            directory,
            "deleted the objects of a deleted partition from tiered storage"
        );
    }
    Ok(())
}
