//! Describes and alters topic, group and broker configs.

use mainstem_streams::config::StreamConfig;
use mainstem_topics::error::{Refused, error_fields, plain};
use mainstem_topics::settings;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AlterConfigsRequest, AlterConfigsResponse, AlteredConfig, AlteredResourceResult, ConfigResource,
    CreatedConfig, DescribeConfigsRequest, DescribeConfigsResponse, DescribedConfig, DescribedResource,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest, ListConfigResourcesResponse,
    ListedConfigResource,
};

use crate::admin::topics::{MAX_DESCRIBED, too_many_entries};
use crate::connection::{Client, Context};

/// The Kafka version that the broker follows, and its feature level. Tools enable their features by one or the other.
const METADATA_VERSION: &str = "4.3-IV0";
pub(crate) const METADATA_VERSION_LEVEL: i16 = 30;

/// Config resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

/// IncrementalAlterConfigs operations.
const SET: i8 = 0;
const RESET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Handles IncrementalAlterConfigs, which changes individual settings.
pub(crate) async fn alter_incrementally(
    context: &Context<'_>,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut resources = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let topic = context.topic(&resource.name);
        let before = topic.map(|topic| topic.config).unwrap_or_default();
        let target = (resource.kind, resource.name);
        let settings: Result<_, Refused> = resource
            .configs
            .into_iter()
            .map(|config| apply_operation(&before, config))
            .collect();
        resources.push(alter_resource(context, target, settings, false, request.validate_only).await);
    }
    AlterConfigsResponse {
        throttle_ms: 0,
        resources,
    }
}

fn apply_operation(
    before: &StreamConfig,
    config: AlteredConfig,
) -> Result<(String, Option<String>), Refused> {
    let values = config.value.as_deref().unwrap_or_default();
    match (
        config.operation,
        settings::edit_list(before, &config.name, values, config.operation == APPEND),
    ) {
        (SET, _) => Ok((config.name, config.value)),
        (RESET, _) => Ok((config.name, None)),
        (APPEND | SUBTRACT, Some(list)) => Ok((config.name, Some(list))),
        _ => Err((
            ErrorCode::INVALID_CONFIG,
            format!("{:.100} supports only the SET and DELETE operations", config.name),
        )),
    }
}

/// Handles AlterConfigs, which replaces all settings: omitted ones revert to their defaults.
pub(crate) async fn alter_configs(
    context: &Context<'_>,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut resources = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let target = (resource.kind, resource.name);
        let settings = resource.configs.into_iter();
        let settings = settings.map(|config| (config.name, config.value)).collect();
        resources.push(alter_resource(context, target, Ok(settings), true, request.validate_only).await);
    }
    AlterConfigsResponse {
        throttle_ms: 0,
        resources,
    }
}

async fn alter_resource(
    context: &Context<'_>,
    (kind, name): (i8, String),
    settings: Result<Vec<(String, Option<String>)>, Refused>,
    replace: bool,
    validate_only: bool,
) -> AlteredResourceResult {
    let changed = match settings {
        Ok(settings) if kind == GROUP => {
            context
                .configure_group(&name, settings, replace, validate_only)
                .await
        }
        Ok(_) if kind != TOPIC => {
            let reason = "broker settings can only be changed in the configuration file";
            Err((ErrorCode::INVALID_REQUEST, reason.to_owned()))
        }
        Ok(settings) => {
            context
                .configure_topic(&name, settings, replace, validate_only)
                .await
        }
        Err(refused) => Err(refused),
    };
    let (error, reason) = changed.err().unwrap_or_default();
    AlteredResourceResult {
        error,
        error_message: (!reason.is_empty()).then_some(reason),
        kind,
        name,
    }
}

pub(crate) async fn describe_configs(
    context: &Context<'_>,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut results = Vec::with_capacity(request.resources.len());
    for (index, resource) in request.resources.iter().enumerate() {
        tokio::task::coop::consume_budget().await;
        let found = if index >= MAX_DESCRIBED {
            Err((ErrorCode::POLICY_VIOLATION, too_many_entries()))
        } else if resource.kind == GROUP {
            context
                .group_settings(&resource.name)
                .await
                .map(|settings| settings.describe())
        } else {
            resource_configs(context, resource).map_err(plain)
        };
        let mut described = DescribedResource {
            kind: resource.kind,
            name: resource.name.clone(),
            ..DescribedResource::default()
        };
        match found {
            Ok(configs) => described.configs = configs,
            Err(refusal) => (described.error, described.error_message) = error_fields(Err(refusal)),
        }
        if let Some(keys) = resource.keys.as_ref().filter(|keys| !keys.is_empty()) {
            described.configs.retain(|config| keys.contains(&config.name));
        }
        if !request.with_synonyms {
            described
                .configs
                .iter_mut()
                .for_each(|config| config.synonyms = Vec::new());
        }
        results.push(described);
    }
    DescribeConfigsResponse {
        throttle_ms: 0,
        results,
    }
}

/// Handles ListConfigResources. Of the groups, it lists those that have settings.
pub(crate) async fn list_resources(
    context: &Context<'_>,
    request: &ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let mut response = ListConfigResourcesResponse::default();
    for kind in [TOPIC, BROKER, GROUP] {
        let names: Vec<String> = match kind {
            _ if !request.kinds.is_empty() && !request.kinds.contains(&kind) => continue,
            TOPIC => context.topics().into_iter().map(|topic| topic.name).collect(),
            BROKER => context
                .brokers()
                .await
                .iter()
                .map(|broker| broker.id.to_string())
                .collect(),
            _ => context.configured_groups().await.unwrap_or_else(|(error, _)| {
                response.error = error;
                Vec::new()
            }),
        };
        response
            .resources
            .extend(names.into_iter().map(|name| ListedConfigResource { name, kind }));
    }
    response
}

fn resource_configs(
    context: &Context<'_>,
    resource: &ConfigResource,
) -> Result<Vec<DescribedConfig>, ErrorCode> {
    let client = context.client;
    let streams = context.streams;
    match resource.kind {
        TOPIC => {
            let topic = context.topic(&resource.name);
            let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
            if context.may_see(&topic) {
                Ok(describe_topic_configs(client, &topic.config))
            } else {
                Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
            }
        }
        BROKER => {
            let config = client.front.config.load();
            let (host, port) = client.listener.address(&client.front, client.local);
            let sasl = if client.front.access.users().is_required() {
                "SASL_"
            } else {
                ""
            };
            let layer = if client.tls.is_some() { "SSL" } else { "PLAINTEXT" };
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host
            };
            let limit = |value: u64| if value == 0 { -1 } else { value as i64 };
            let mut configs = vec![
                settings::describe_broker_setting(
                    "advertised.listeners",
                    format!("{sasl}{layer}://{host}:{port}"),
                ),
                settings::describe_broker_setting("default.replication.factor", streams.default_replicas()),
                settings::describe_broker_setting("transaction.max.timeout.ms", config.max_transaction_ms),
                settings::describe_broker_setting("auto.create.topics.enable", config.auto_create),
                settings::describe_broker_setting("log.retention.ms", limit(config.retention_ms)),
                settings::describe_broker_setting("log.retention.bytes", limit(config.retention_bytes)),
                settings::describe_broker_setting("group.min.session.timeout.ms", config.min_session_ms),
                settings::describe_broker_setting("group.max.session.timeout.ms", config.max_session_ms),
                settings::describe_broker_setting("inter.broker.protocol.version", METADATA_VERSION),
                settings::describe_broker_setting("num.partitions", config.partitions),
                settings::describe_broker_setting("message.max.bytes", config.max_batch_bytes),
            ];
            configs.extend(
                client
                    .front
                    .rack
                    .iter()
                    .map(|rack| settings::describe_broker_setting("broker.rack", rack)),
            );
            Ok(configs)
        }
        _ => Err(ErrorCode::INVALID_REQUEST),
    }
}

pub(crate) fn describe_topic_configs(client: &Client, config: &StreamConfig) -> Vec<DescribedConfig> {
    settings::describe(config, client.front.config.load().max_batch_bytes)
}

pub(crate) fn to_created_config(config: DescribedConfig) -> CreatedConfig {
    CreatedConfig {
        name: config.name,
        value: config.value,
        is_read_only: config.is_read_only,
        source: config.source,
        is_sensitive: false,
    }
}
