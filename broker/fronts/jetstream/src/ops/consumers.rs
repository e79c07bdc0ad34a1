//! `CONSUMER.NAMES`, `LIST`, `INFO` and `DELETE`.

use serde::Serialize;

use super::{Context, LIST_PAGE_SIZE, NAMES_PAGE_SIZE};
use crate::error::ApiError;
use crate::json::info::{ConsumerInfo, InfoDetail, Paged, Success};
use crate::json::request::ListRequest;

#[derive(Debug, Default, Serialize)]
pub(super) struct ConsumerNamesResponse {
    #[serde(flatten)]
    paged: Paged,
    consumers: Vec<String>,
}

pub(super) async fn names(context: &Context<'_>, stream: &str) -> Result<ConsumerNamesResponse, ApiError> {
    let list: ListRequest = context.parse_optional_body()?;
    let page = context
        .streams
        .consumers()
        .names(context.account, stream, list.offset(), NAMES_PAGE_SIZE)?;
    Ok(ConsumerNamesResponse {
        paged: Paged {
            total: page.total,
            offset: page.offset,
            limit: NAMES_PAGE_SIZE,
        },
        consumers: page.items.iter().map(ToString::to_string).collect(),
    })
}

#[derive(Debug, Default, Serialize)]
pub(super) struct ConsumerListResponse {
    #[serde(flatten)]
    paged: Paged,
    consumers: Vec<ConsumerInfo>,
}

pub(super) async fn list(context: &Context<'_>, stream: &str) -> Result<ConsumerListResponse, ApiError> {
    let list: ListRequest = context.parse_optional_body()?;
    let page = context
        .streams
        .consumers()
        .list(context.account, stream, list.offset(), LIST_PAGE_SIZE)
        .await?;
    let now_ns = context.streams.wall_ns();
    let to_json = |info| ConsumerInfo::new(info, InfoDetail::ListEntry, now_ns);
    Ok(ConsumerListResponse {
        paged: Paged {
            total: page.total,
            offset: page.offset,
            limit: LIST_PAGE_SIZE,
        },
        consumers: page.items.into_iter().map(to_json).collect(),
    })
}

pub(super) async fn info(
    context: &Context<'_>,
    stream: &str,
    consumer: &str,
) -> Result<Option<ConsumerInfo>, ApiError> {
    context.expect_empty()?;
    let info = context
        .streams
        .consumers()
        .info(context.account, stream, consumer)
        .await?;
    let mut info = ConsumerInfo::new(info, InfoDetail::WithVersions, context.streams.wall_ns());
    info.cluster = info
        .cluster
        .map(|cluster| cluster.with_idle_times(&context.jetstream.peer_idle_times()));
    Ok(Some(info))
}

pub(super) async fn delete(context: &Context<'_>, stream: &str, consumer: &str) -> Result<Success, ApiError> {
    context.expect_empty()?;
    if let Some(holder) = context
        .streams
        .consumers()
        .config(context.account, stream, consumer)
        .as_deref()
        .and_then(|config| config.holder())
        // This account cannot remove another one's mirror or source.
        .filter(|holder| !holder.contains(mainstem_routing::sources::ACCOUNT_SEPARATOR))
    {
        return Err(ApiError::new(
            400,
            10003,
            format!("the consumer holds messages for stream {holder:?}: remove its mirror or source instead"),
        ));
    }
    context
        .streams
        .consumers()
        .delete_if(
            context.account,
            stream,
            consumer,
            context.request.expected_version,
        )
        .await?;
    Ok(Success::DONE)
}
