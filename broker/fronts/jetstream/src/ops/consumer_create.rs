//! `CONSUMER.CREATE` in its three forms.

use mainstem_core::subject::is_reserved;
use mainstem_routing::sources::digest;
use mainstem_streams::config;

use super::Context;
use crate::error::ApiError;
use crate::json::consumer::ConsumerConfig;
use crate::json::info::{ConsumerInfo, InfoDetail};
use crate::json::request::ConsumerCreate;
use crate::json::time::Time;
use crate::json::version;
use crate::subject::ConsumerSubject;

pub(super) async fn create(
    context: &Context<'_>,
    subject: ConsumerSubject<'_>,
) -> Result<Option<ConsumerInfo>, ApiError> {
    let mut request: ConsumerCreate = context.parse_body()?;
    let stream = subject.stream();
    if request.stream_name != stream {
        return Err(ApiError::stream_mismatch());
    }
    apply_subject_name(subject, &mut request.config)?;
    if request.config.num_replicas > 1 && !context.streams.is_clustered() {
        return Err(ApiError::replicas_not_supported());
    }
    let action = request.action();
    let pedantic = request.pedantic;
    let mut config =
        config::ConsumerConfig::from(request.config).with_owner(context.route_grant().as_deref());
    if is_reserved(config.deliver_subject.as_bytes()) {
        return Err(ApiError::unsupported_consumer_config(
            "the deliver subject is reserved".to_owned(),
        ));
    }
    let is_for_remote_copy = config.direct && config.sourcing && !config.name.is_empty();
    if is_for_remote_copy {
        let origin = context.streams.config(context.account, stream);
        adapt_to_origin(&mut config, origin.map(|origin| origin.retention));
    }
    // An update keeps an existing pause. Copy it now, because a pause raises the required API level that is recorded next.
    if let Some(existing) = context
        .streams
        .consumers()
        .config(context.account, stream, &config.name)
    {
        config.pause_until_ns = existing.pause_until_ns;
        // A mirror or source names its current position, but its durable consumer has its own.
        if config.sourcing && config.is_durable() {
            config.deliver_policy = existing.deliver_policy;
            config.opt_start_seq = existing.opt_start_seq;
            config.opt_start_time_ns = existing.opt_start_time_ns;
        }
    }
    version::set_consumer_api_level(&mut config);
    let info = context
        .streams
        .consumers()
        .create_if(
            context.account,
            stream,
            config,
            action,
            pedantic,
            context.request.expected_version,
        )
        .await?;
    let mut info = ConsumerInfo::new(info, InfoDetail::WithVersions, context.streams.wall_ns());
    if is_for_remote_copy {
        let bounds = context.streams.reads().bounds(context.account, stream)?;
        info.stream_created = Some(Time(bounds.created_ns));
        info.stream_synced = context
            .streams
            .config(context.account, stream)
            .is_some_and(|origin| origin.is_synced());
    }
    Ok(Some(info))
}

/// Another server's mirror or source always asks for the same ephemeral consumer. As in nats-server, an origin that removes
/// acknowledged messages makes it durable, and any other gives each request a consumer of its own.
fn adapt_to_origin(config: &mut config::ConsumerConfig, retention: Option<config::Retention>) {
    if retention.is_none_or(|retention| retention == config::Retention::Limits) {
        config.name = format!("{}-{}", config.name, digest(&config.deliver_subject)).into();
        return;
    }
    config.direct = false;
    config.durable = config.name.clone();
    config.ack_policy = config::AckPolicy::FlowControl;
    config.ack_wait_ns = 0;
    config.max_deliver = 0;
    config.inactive_threshold_ns = 0;
}

/// Takes the consumer's name from the subject, and checks that the configuration agrees with the subject.
fn apply_subject_name(subject: ConsumerSubject<'_>, config: &mut ConsumerConfig) -> Result<(), ApiError> {
    let name = match subject {
        ConsumerSubject::Ephemeral { .. } => &config.name,
        ConsumerSubject::Durable { durable, .. } => durable,
        ConsumerSubject::Named { name, .. } => name,
    };
    if name.contains(['/', '\\']) {
        return Err(ApiError::consumer_name_with_separator());
    }
    match subject {
        ConsumerSubject::Ephemeral { .. } if !config.durable_name.is_empty() => {
            return Err(ApiError::ephemeral_with_durable());
        }
        ConsumerSubject::Ephemeral { .. } => {}
        ConsumerSubject::Durable { durable, .. } => {
            if config.durable_name.is_empty() {
                return Err(ApiError::durable_not_set());
            }
            if *config.durable_name != *durable {
                return Err(ApiError::durable_mismatch());
            }
            config.name = durable.into();
        }
        ConsumerSubject::Named { name, filter, .. } => {
            if !config.durable_name.is_empty() && *config.durable_name != *name {
                return Err(ApiError::durable_mismatch());
            }
            config.name = name.into();
            check_filter(filter, config)?;
        }
    }
    Ok(())
}

/// Checks that a filter in the subject equals the configured one, since permissions may rely on the subject.
fn check_filter(filter: Option<&str>, config: &ConsumerConfig) -> Result<(), ApiError> {
    let Some(filter) = filter else { return Ok(()) };
    if !config.filter_subjects.is_empty() {
        return Err(ApiError::filters_in_subject());
    }
    if *config.filter_subject == *filter {
        Ok(())
    } else {
        Err(ApiError::filter_mismatch())
    }
}
