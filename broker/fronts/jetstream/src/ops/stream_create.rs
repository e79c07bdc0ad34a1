//! `STREAM.CREATE` and `STREAM.UPDATE`.

use mainstem_core::subject::is_reserved;
use mainstem_routing::sources::rewind_added_sources;
use mainstem_streams::config;
use serde::Serialize;

use super::Context;
use crate::error::ApiError;
use crate::guard::is_managed;
use crate::json::info::StreamInfo;
use crate::json::stream::StreamConfig;
use crate::json::{is_default, version};
use crate::sources;

#[derive(Debug, Default, Serialize)]
pub(super) struct StreamCreateResponse {
    #[serde(flatten)]
    info: Option<StreamInfo>,
    #[serde(skip_serializing_if = "is_default")]
    did_create: bool,
}

pub(super) async fn create(context: &Context<'_>, stream: &str) -> Result<StreamCreateResponse, ApiError> {
    let json: StreamConfig = context.parse_body()?;
    check_name(stream, &json)?;
    if stream.contains(['/', '\\']) {
        return Err(ApiError::stream_name_with_separator());
    }
    if json.sealed {
        return Err(ApiError::invalid_stream(
            "stream configuration for create can not be sealed",
        ));
    }
    if json.mirror_direct && !json.is_mirror() {
        return Err(ApiError::invalid_stream(
            "stream has no mirror but does have mirror direct",
        ));
    }
    let pedantic = json.pedantic;
    let config = validate_config(json)?.with_owner(context.route_grant().as_deref());
    let info = context
        .streams
        .create_stream(context.account, config, pedantic)
        .await?;
    Ok(StreamCreateResponse {
        info: Some(
            context
                .jetstream
                .describe_after_change(context.account, info)
                .await,
        ),
        did_create: true,
    })
}

pub(super) async fn update(context: &Context<'_>, stream: &str) -> Result<Option<StreamInfo>, ApiError> {
    let json: StreamConfig = context.parse_body()?;
    check_name(stream, &json)?;
    let pedantic = json.pedantic;
    let mut config = validate_config(json)?.with_owner(context.route_grant().as_deref());
    context
        .streams
        .cluster()
        .keep_wanted_replicas(context.account, &mut config);
    let rewind = rewind_added_sources(context.streams, context.account, &config);
    let info = context
        .streams
        .update_stream_after(
            context.account,
            config.clone(),
            pedantic,
            context.request.expected_version,
            rewind,
        )
        .await?;
    let mut info = context
        .jetstream
        .describe_after_change(context.account, info)
        .await;
    info.domain = context.domain();
    Ok(Some(info))
}

pub(crate) fn check_name(stream: &str, json: &StreamConfig) -> Result<(), ApiError> {
    if *json.name == *stream {
        Ok(())
    } else {
        Err(ApiError::stream_mismatch())
    }
}

pub(crate) fn validate_config(json: StreamConfig) -> Result<config::StreamConfig, ApiError> {
    if json.has_preferred_leader() {
        return Err(ApiError::invalid_stream(
            "preferred server not permitted in placement",
        ));
    }
    let mut config = config::StreamConfig::from(json);
    let reserved = config
        .subjects
        .iter()
        .find(|subject| is_reserved(subject.as_bytes()));
    if let Some(subject) = reserved.filter(|_| !is_managed(&config.name)) {
        return Err(ApiError::invalid_stream(format!(
            "subject {subject:?} is reserved"
        )));
    }
    sources::check_origins(&config)?;
    if config.needs_owner() && is_managed(&config.name) {
        return Err(ApiError::invalid_stream(
            "queues and internal streams cannot mirror, source, transform or republish",
        ));
    }
    version::set_stream_api_level(&mut config);
    Ok(config)
}
