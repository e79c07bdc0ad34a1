//! `INFO`: the account's usage and limits.

use super::Context;
use crate::error::ApiError;
use crate::json::info::AccountInfo;

pub(super) async fn info(context: &Context<'_>) -> Result<Option<AccountInfo>, ApiError> {
    context.streams.cluster().refresh().await?;
    let info = context.streams.cluster_account_info(context.account).await;
    let api = context.request.counts.stats(0);
    let mut info = AccountInfo::new(&info, Some(api));
    for (replicas, tier) in context.streams.tier_infos(context.account).await {
        info.tiers
            .insert(format!("R{replicas}"), AccountInfo::new(&tier, None));
    }
    info.domain = context.domain();
    Ok(Some(info))
}
