//! Settings of topics, as clients see and change them.

use mainstem_streams::Streams;
use mainstem_streams::config::StreamConfig;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AlterConfigsRequest, AlterConfigsResponse, AlteredConfig, AlteredResourceResult, ConfigResource,
    CreatedConfig, DescribeConfigsRequest, DescribeConfigsResponse, DescribedConfig, DescribedResource,
    IncrementalAlterConfigsRequest,
};

use crate::brokers;
use crate::connection::Client;
use crate::error::Refused;
use crate::manage::{Doing, find};
use crate::orders::{Change, Order};
use crate::settings;
use crate::topics::Topic;

/// What settings are of.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// What is to become of a setting.
const SET: i8 = 0;
const RESET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Changes single settings.
pub(crate) async fn alter(
    client: &Client,
    streams: &Streams,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut resources = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let topic = Topic::find(streams, client.account(), &resource.name);
        let before = topic.map(|topic| topic.config).unwrap_or_default();
        let of = (resource.kind, resource.name);
        let settings: Result<_, Refused> = resource
            .configs
            .into_iter()
            .map(|config| altered(&before, config))
            .collect();
        let change = settings.map(|settings| Change {
            settings,
            ..Change::default()
        });
        resources.push(result(client, streams, of, change, request.validate_only).await);
    }
    AlterConfigsResponse {
        throttle_ms: 0,
        resources,
    }
}

fn altered(before: &StreamConfig, config: AlteredConfig) -> Result<(String, Option<String>), Refused> {
    let values = config.value.as_deref().unwrap_or_default();
    match (
        config.operation,
        settings::listed(before, &config.name, values, config.operation == APPEND),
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

/// Sets all settings: what is not named is as by default.
pub(crate) async fn set(
    client: &Client,
    streams: &Streams,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut resources = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let of = (resource.kind, resource.name);
        let settings = resource.configs.into_iter();
        let change = Change {
            is_whole: true,
            settings: settings.map(|config| (config.name, config.value)).collect(),
            ..Change::default()
        };
        resources.push(result(client, streams, of, Ok(change), request.validate_only).await);
    }
    AlterConfigsResponse {
        throttle_ms: 0,
        resources,
    }
}

async fn result(
    client: &Client,
    streams: &Streams,
    (kind, name): (i8, String),
    change: Result<Change, Refused>,
    validate_only: bool,
) -> AlteredResourceResult {
    let changed = match change {
        Ok(_) if kind != TOPIC => {
            let why = "broker settings can only be changed in the configuration file";
            Err((ErrorCode::INVALID_REQUEST, why.to_owned()))
        }
        Ok(change) => change_topic(client, streams, &name, change, validate_only).await,
        Err(refused) => Err(refused),
    };
    let (error, why) = changed.err().unwrap_or_default();
    AlteredResourceResult {
        error,
        error_message: (!why.is_empty()).then_some(why),
        kind,
        name,
    }
}

/// All partitions are set up in the same way. The first one, which clients are shown, comes last.
async fn change_topic(
    client: &Client,
    streams: &Streams,
    name: &str,
    change: Change,
    validate_only: bool,
) -> Result<(), Refused> {
    let topic = find(client, streams, name, Doing::Update).await?;
    change.apply(&topic.config)?;
    if validate_only {
        return Ok(());
    }
    let order = Order::Change(change);
    for partition in (0..topic.partitions as i32).rev() {
        if let Some(stream) = topic.partition(streams, client.account(), partition) {
            order.give(&client.front, streams, &stream, topic.mark()).await?;
        }
    }
    Ok(())
}

pub(crate) fn describe_configs(
    client: &Client,
    streams: &Streams,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let describe = |resource: &ConfigResource| {
        let found = configs_of(client, streams, resource);
        let (error, mut configs) = match found {
            Ok(configs) => (ErrorCode::NONE, configs),
            Err(error) => (error, Vec::new()),
        };
        if let Some(keys) = &resource.keys {
            configs.retain(|config| keys.contains(&config.name));
        }
        if !request.with_synonyms {
            configs.iter_mut().for_each(|config| config.synonyms.clear());
        }
        DescribedResource {
            error,
            kind: resource.kind,
            name: resource.name.clone(),
            configs,
            ..DescribedResource::default()
        }
    };
    DescribeConfigsResponse {
        throttle_ms: 0,
        results: request.resources.iter().map(describe).collect(),
    }
}

fn configs_of(
    client: &Client,
    streams: &Streams,
    resource: &ConfigResource,
) -> Result<Vec<DescribedConfig>, ErrorCode> {
    match resource.kind {
        TOPIC => {
            let topic = Topic::find(streams, client.account(), &resource.name);
            let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
            let may = client
                .identity()
                .is_some_and(|identity| topic.may_read(identity) || topic.may_write(identity));
            match may {
                true => Ok(shown(client, &topic.config)),
                false => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            }
        }
        BROKER => {
            let config = client.front.config.load();
            let (host, port) = brokers::reached_at(&client.front, client.local);
            let sasl = if client.front.auth.load().is_required() {
                "SASL_"
            } else {
                ""
            };
            let layer = if config.tls.is_some() { "SSL" } else { "PLAINTEXT" };
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host
            };
            Ok(vec![
                settings::of_broker("advertised.listeners", format!("{sasl}{layer}://{host}:{port}")),
                settings::of_broker("default.replication.factor", streams.usual_replicas()),
                settings::of_broker("transaction.max.timeout.ms", config.max_transaction_ms),
                settings::of_broker("auto.create.topics.enable", config.auto_create),
                settings::of_broker("num.partitions", config.partitions),
                settings::of_broker("message.max.bytes", config.max_batch_bytes),
            ])
        }
        _ => Err(ErrorCode::INVALID_REQUEST),
    }
}

pub(crate) fn shown(client: &Client, config: &StreamConfig) -> Vec<DescribedConfig> {
    settings::show(config, client.front.config.load().max_batch_bytes)
}

pub(crate) fn created(config: DescribedConfig) -> CreatedConfig {
    CreatedConfig {
        name: config.name,
        value: config.value,
        is_read_only: config.is_read_only,
        source: config.source,
        is_sensitive: false,
    }
}
