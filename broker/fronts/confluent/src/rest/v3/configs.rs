//! Topic configs.

use axum::http::StatusCode;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use wire_kafka::messages::DescribedConfig;

use super::resource::{Reply, Resource};
use crate::rest::error::{Code, Result};
use crate::rest::request::{BoundedList, Context, Lenient, parse};

const DEFAULT_SOURCE: &str = "DEFAULT_CONFIG";

#[derive(Deserialize)]
pub(super) struct Setting {
    name: String,
    value: Option<Lenient<String>>,
    operation: Option<Operation>,
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Operation {
    Set,
    Delete,
}

impl Setting {
    pub(super) fn into_pair(self) -> (String, Option<String>) {
        (
            self.name,
            self.value
                .filter(|_| self.operation != Some(Operation::Delete))
                .map(|value| value.0),
        )
    }
}

fn source_name(number: i8) -> &'static str {
    match number {
        1 => "DYNAMIC_TOPIC_CONFIG",
        4 => "STATIC_BROKER_CONFIG",
        _ => DEFAULT_SOURCE,
    }
}

fn describe(topic: &Resource, config: DescribedConfig) -> Value {
    let synonyms = config.synonyms.iter().map(
        |synonym| json!({"name": synonym.name, "value": synonym.value, "source": source_name(synonym.source)}),
    );
    let fields = json!({
        "value": config.value,
        "is_default": source_name(config.source) == DEFAULT_SOURCE,
        "is_read_only": config.is_read_only,
        "is_sensitive": false,
        "source": source_name(config.source),
        "synonyms": synonyms.collect::<Value>(),
    });
    topic
        .child("config", "name", config.name)
        .describe("KafkaTopicConfig", fields)
}

/// Returns one config or all configs of a topic. The topic name `-` stands for all topics.
pub(super) async fn get(context: Context) -> Reply {
    let cluster = Resource::cluster(&context);
    let wanted = context.path.config.as_ref();
    let topics = match (context.path.topic.as_str(), wanted) {
        ("-", None) => context.scope().topics(),
        _ => vec![context.topic(Code::UNKNOWN_TOPIC).await?],
    };
    let items = topics.iter().flat_map(|topic| {
        let resource = cluster.topic(&topic.name);
        let mut configs = context.topic_configs(topic);
        configs.retain(|config| wanted.is_none_or(|wanted| *wanted == config.name));
        configs.into_iter().map(move |config| describe(&resource, config))
    });
    cluster
        .topic(&context.path.topic)
        .list("/configs", "KafkaTopicConfig", wanted.is_some(), items)
}

pub(super) async fn set(context: Context, body: Bytes) -> Result<StatusCode> {
    #[derive(Deserialize)]
    struct Update {
        value: Lenient<String>,
    }
    let value = parse::<Update>(&body)?.value.0;
    apply(
        &context,
        vec![(context.path.config.clone().unwrap_or_default(), Some(value))],
        false,
    )
    .await
}

pub(super) async fn reset(context: Context) -> Result<StatusCode> {
    apply(
        &context,
        vec![(context.path.config.clone().unwrap_or_default(), None)],
        false,
    )
    .await
}

pub(super) async fn alter(context: Context, body: Bytes) -> Result<StatusCode> {
    #[derive(Deserialize)]
    struct Alter {
        data: BoundedList<Setting>,
        validate_only: Option<bool>,
    }
    let Alter { data, validate_only } = parse(&body)?;
    apply(
        &context,
        data.0.into_iter().map(Setting::into_pair).collect(),
        validate_only.unwrap_or_default(),
    )
    .await
}

async fn apply(
    context: &Context,
    settings: Vec<(String, Option<String>)>,
    validate_only: bool,
) -> Result<StatusCode> {
    context
        .scope()
        .configure_topic(&context.path.topic, settings, false, validate_only)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
