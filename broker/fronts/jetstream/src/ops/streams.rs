//! `STREAM.NAMES`, `LIST`, `INFO`, `DELETE` and `PURGE`.

use mainstem_core::auth::importer_of;
use mainstem_streams::InfoOptions;
use mainstem_streams::version;
use serde::Serialize;

use super::{Context, LIST_PAGE_SIZE, NAMES_PAGE_SIZE};
use crate::error::ApiError;
use crate::guard::is_managed;
use crate::json::info::{ClusterInfo, Paged, StreamInfo, Success};
use crate::json::request::{self, ListRequest};

/// Maximum number of subjects in a response.
const SUBJECTS_LIMIT: usize = 100_000;

#[derive(Debug, Default, Serialize)]
pub(super) struct StreamNamesResponse {
    #[serde(flatten)]
    paged: Paged,
    /// `null` rather than an empty list if there are no streams.
    streams: Option<Vec<String>>,
}

pub(super) async fn names(context: &Context<'_>) -> Result<StreamNamesResponse, ApiError> {
    context.streams.cluster().refresh().await?;
    let list: ListRequest = context.parse_optional_body()?;
    let mut all = context
        .streams
        .stream_names(context.account, list.filter(), 0, usize::MAX)
        .items;
    all.retain(|name| listed(context)(name));
    let offset = list.offset().min(all.len());
    let page: Vec<_> = all[offset..]
        .iter()
        .take(NAMES_PAGE_SIZE)
        .map(ToString::to_string)
        .collect();
    Ok(StreamNamesResponse {
        paged: Paged {
            total: all.len(),
            offset,
            limit: NAMES_PAGE_SIZE,
        },
        streams: (!page.is_empty()).then_some(page),
    })
}

/// Selects the streams of a listing by name. Another account sees neither queues nor internal streams.
fn listed(context: &Context<'_>) -> fn(&str) -> bool {
    match context.request.owner.as_deref().and_then(importer_of) {
        Some(_) => |name| !is_managed(name),
        None => |_| true,
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct StreamListResponse {
    #[serde(flatten)]
    paged: Paged,
    streams: Vec<StreamInfo>,
    /// Names of the streams that have no leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

pub(super) async fn list(context: &Context<'_>) -> Result<StreamListResponse, ApiError> {
    context.streams.cluster().refresh().await?;
    let list: ListRequest = context.parse_optional_body()?;
    let page = context
        .streams
        .stream_list(
            context.account,
            list.filter(),
            list.offset(),
            LIST_PAGE_SIZE,
            listed(context),
        )
        .await?;
    let is_missing = |info: &&mainstem_streams::StreamInfo| {
        let cluster = info.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.leader.is_none())
    };
    let missing = page.items.iter().filter(is_missing);
    let missing = missing.map(|info| info.config.name.to_string()).collect();
    let mut streams = context.jetstream.describe_all(context.account, page.items).await;
    for info in &mut streams {
        info.domain = context.domain();
    }
    Ok(StreamListResponse {
        paged: Paged {
            total: page.total,
            offset: page.offset,
            limit: LIST_PAGE_SIZE,
        },
        streams,
        missing,
    })
}

#[derive(Debug, Default, Serialize)]
pub(super) struct StreamInfoResponse {
    /// Pagination of the subjects, if they were requested.
    #[serde(flatten)]
    paged: Paged,
    #[serde(flatten)]
    info: Option<StreamInfo>,
}

pub(super) async fn info(context: &Context<'_>, stream: &str) -> Result<StreamInfoResponse, ApiError> {
    let options: request::StreamInfo = context.parse_optional_body()?;
    let options = InfoOptions {
        reader: context.request.reader.clone(),
        ..options.into()
    };
    let mut info = context
        .streams
        .stream_info(context.account, stream, &options)
        .await?;
    if context.request.expected_version.is_some() {
        // A version describes the metadata group's record, which a replica's configuration can trail.
        context.streams.cluster().refresh().await?;
        let record = context
            .streams
            .definition(context.account, stream)
            .ok_or(version::MODIFIED)?;
        version::check(context.request.expected_version, || {
            version::stream(record.id, &record.config)
        })?;
        info.config = (*record.config).clone();
    }
    let paged = match &info.subjects {
        Some(page) if page.total > 0 => Paged {
            total: page.total,
            offset: page.offset,
            limit: SUBJECTS_LIMIT,
        },
        _ => Paged::default(),
    };
    let mut info = context.jetstream.describe(context.account, info).await;
    info.domain = context.domain();
    info.cluster = Some(match info.cluster {
        Some(cluster) => cluster.with_idle_times(&context.jetstream.peer_idle_times()),
        None => ClusterInfo::standalone(&context.jetstream.front.server_name()),
    });
    Ok(StreamInfoResponse {
        paged,
        info: Some(info),
    })
}

pub(super) async fn delete(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    context.expect_empty()?;
    context
        .streams
        .delete_stream_if(context.account, stream, context.request.expected_version)
        .await?;
    Ok(Success::DONE)
}

#[derive(Debug, Default, Serialize)]
pub(super) struct PurgeResponse {
    #[serde(flatten)]
    success: Success,
    purged: u64,
}

pub(super) async fn purge(context: &Context<'_>, stream: &str) -> Result<PurgeResponse, ApiError> {
    let purge: request::Purge = context.parse_optional_body()?;
    if purge.seq > 0 && purge.keep > 0 {
        return Err(ApiError::bad_request());
    }
    let purged = context
        .streams
        .purge(context.account, stream, purge.into())
        .await?;
    Ok(PurgeResponse {
        success: Success::DONE,
        purged,
    })
}
