//! `STREAM.LEADER.STEPDOWN`, `CONSUMER.LEADER.STEPDOWN` and `META.LEADER.STEPDOWN`: leadership transfers.

use mainstem_streams::StepDownError;

use super::Context;
use crate::error::ApiError;
use crate::json::info::Success;
use crate::json::request::StepDown;

/// Transfers the leadership of the stream's group, and so of all streams in that group.
pub(super) async fn step_down_stream(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context.streams.find(context.account, stream)?;
    step_down(context, stream).await
}

/// Transfers the leadership of the stream's group, since a consumer has the same leader as its stream.
pub(super) async fn step_down_consumer(
    context: &Context<'_>,
    stream: &str,
    consumer: &str,
) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context
        .streams
        .consumers()
        .info(context.account, stream, consumer)
        .await?;
    step_down(context, stream).await
}

async fn step_down(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    let request: StepDown = context.parse_optional_body()?;
    let placement = request.placement.into();
    let transfer = context
        .streams
        .controller()
        .step_down(context.account, stream, &placement);
    transfer.await.map_err(to_api_error)?;
    Ok(Success::DONE)
}

pub(super) async fn step_down_metadata(context: &Context<'_>) -> Result<Success, ApiError> {
    require_cluster(context)?;
    let request: StepDown = context.parse_optional_body()?;
    let transfer = context
        .streams
        .controller()
        .step_down_metadata(&request.placement.into())
        .await;
    transfer.map_err(to_api_error)?;
    Ok(Success::DONE)
}

pub(super) fn require_cluster(context: &Context<'_>) -> Result<(), ApiError> {
    if context.streams.is_clustered() {
        Ok(())
    } else {
        Err(ApiError::cluster_required())
    }
}

fn to_api_error(error: StepDownError) -> ApiError {
    match error {
        StepDownError::Failed(error) => error.into(),
        placement => ApiError::no_peers(placement.to_string()),
    }
}
