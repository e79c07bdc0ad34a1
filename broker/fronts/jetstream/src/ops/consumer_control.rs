//! `CONSUMER.PAUSE`, `RESET` and `UNPIN`.

use serde::{Deserialize, Serialize};

use super::{ApiResponse, Context, run_checked};
use crate::error::ApiError;
use crate::json::info::{ConsumerInfo, InfoDetail, Success};
use crate::json::time::Time;
use crate::json::{self, is_default, version};
use crate::subject::ControlVerb;

pub(super) async fn execute(
    context: &Context<'_>,
    verb: ControlVerb,
    stream: &str,
    consumer: &str,
) -> ApiResponse {
    match verb {
        ControlVerb::Pause => run_checked("consumer_pause", context, pause(context, stream, consumer)).await,
        ControlVerb::Reset => run_checked("consumer_reset", context, reset(context, stream, consumer)).await,
        ControlVerb::Unpin => run_checked("consumer_unpin", context, unpin(context, stream, consumer)).await,
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PauseRequest {
    pause_until: Time,
}

#[derive(Default, Serialize)]
struct PauseResponse {
    paused: bool,
    pause_until: Time,
    #[serde(skip_serializing_if = "is_default")]
    pause_remaining: u64,
}

async fn pause(context: &Context<'_>, stream: &str, consumer: &str) -> Result<PauseResponse, ApiError> {
    let PauseRequest { pause_until } = context.parse_optional_body()?;
    context
        .streams
        .consumers()
        .pause(
            context.account,
            stream,
            consumer,
            pause_until.0,
            version::set_consumer_api_level,
        )
        .await?;
    let pause_remaining = pause_until.0.saturating_sub(context.streams.wall_ns());
    Ok(PauseResponse {
        paused: pause_remaining > 0,
        pause_until,
        pause_remaining,
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResetRequest {
    seq: u64,
}

#[derive(Default, Serialize)]
struct ResetResponse {
    #[serde(flatten)]
    info: Option<ConsumerInfo>,
    reset_seq: u64,
}

async fn reset(context: &Context<'_>, stream: &str, consumer: &str) -> Result<ResetResponse, ApiError> {
    let ResetRequest { seq } = json::parse_body(context.body(), false)?;
    let (reset_seq, info) = context
        .streams
        .consumers()
        .reset(context.account, stream, consumer, (seq > 0).then_some(seq))
        .await?;
    Ok(ResetResponse {
        info: Some(ConsumerInfo::new(
            info,
            InfoDetail::WithVersions,
            context.streams.wall_ns(),
        )),
        reset_seq,
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct UnpinRequest {
    group: String,
}

async fn unpin(context: &Context<'_>, stream: &str, consumer: &str) -> Result<Success, ApiError> {
    let UnpinRequest { group } = json::parse_body(context.body(), false)?;
    if group.is_empty() {
        return Err(ApiError::invalid_json("consumer group not specified"));
    }
    context
        .streams
        .consumers()
        .unpin(context.account, stream, consumer, group)
        .await?;
    // This response has no `success` field.
    Ok(Success::default())
}
