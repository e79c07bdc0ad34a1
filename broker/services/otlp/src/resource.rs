//! Describes the node that spans and metrics come from.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;

use crate::config::TelemetryConfig;

const PRODUCT: &str = "mainstem";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The names that identify this node in exported telemetry.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub name: String,
    pub host: String,
    /// The cluster's name; `None` on a standalone node.
    pub cluster: Option<String>,
}

impl NodeInfo {
    pub(crate) fn resource(&self, config: &TelemetryConfig) -> Resource {
        let mut attributes = BTreeMap::from([
            ("service.name", PRODUCT),
            ("service.version", VERSION),
            ("service.instance.id", &self.name),
            ("host.name", &self.host),
        ]);
        attributes.extend(
            self.cluster
                .as_deref()
                .map(|name| ("mainstem.cluster.name", name)),
        );
        attributes.extend(
            config
                .resource_attributes
                .iter()
                .filter_map(|pair| pair.split_once('=')),
        );
        attributes.extend(config.service_name.as_deref().map(|name| ("service.name", name)));
        Resource {
            attributes: attributes
                .into_iter()
                .map(|(key, value)| text(key, value))
                .collect(),
            ..Resource::default()
        }
    }
}

pub(crate) fn scope() -> InstrumentationScope {
    InstrumentationScope {
        name: PRODUCT.to_owned(),
        version: VERSION.to_owned(),
        ..InstrumentationScope::default()
    }
}

pub(crate) fn text(key: impl Into<String>, value: impl Into<String>) -> KeyValue {
    attribute(key.into(), Value::StringValue(value.into()))
}

pub(crate) fn number(key: &str, value: u64) -> KeyValue {
    attribute(key.to_owned(), Value::IntValue(signed(value)))
}

pub(crate) fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn attribute(key: String, value: Value) -> KeyValue {
    KeyValue {
        key,
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}
