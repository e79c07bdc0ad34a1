//! The envelope of v3 resources: kind, links and resource name.

use std::fmt::Display;

use axum::Json;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::rest::error::{Code, Result};
use crate::rest::request::{Context, encode_path_segment};

const MAX_LIST_BYTES: usize = 64 << 20;

pub(super) type Reply = Result<Json<Box<RawValue>>>;

/// A resource's URL and name, with its own ID and those of its parents.
#[derive(Clone)]
pub(super) struct Resource {
    pub(super) url: String,
    name: String,
    ids: Vec<(&'static str, Value)>,
}

impl Resource {
    pub(super) fn root(context: &Context) -> Self {
        Self {
            url: format!("{}/v3", context.base_url()),
            name: "crn://".into(),
            ids: Vec::new(),
        }
    }

    pub(super) fn cluster(context: &Context) -> Self {
        let id = context.proxy.topics.cluster_id();
        Self {
            name: format!("crn:///kafka={}", encode_path_segment(&id)),
            ..Self::root(context).child("cluster", "cluster_id", id)
        }
    }

    /// Returns the child resource at `{noun}s/{id}`. `field` is the JSON field in which responses carry its ID.
    pub(super) fn child(&self, noun: &str, field: &'static str, id: impl Display + Into<Value>) -> Self {
        let escaped = encode_path_segment(&id.to_string()).to_string();
        Self {
            url: format!("{}/{noun}s/{escaped}", self.url),
            name: format!("{}/{noun}={escaped}", self.name),
            ids: self.ids.iter().cloned().chain([(field, id.into())]).collect(),
        }
    }

    pub(super) fn singleton_child(self, noun: &str) -> Self {
        Self {
            url: format!("{}/{noun}", self.url),
            name: format!("{}/{noun}", self.name),
            ids: self.ids,
        }
    }

    pub(super) fn broker(&self, id: i32) -> Self {
        self.child("broker", "broker_id", id)
    }

    pub(super) fn topic(&self, name: &str) -> Self {
        self.child("topic", "topic_name", name)
    }

    pub(super) fn partition(&self, id: i32) -> Self {
        self.child("partition", "partition_id", id)
    }

    pub(super) fn link(&self, path: &str) -> Value {
        json!({"related": format!("{}{path}", self.url)})
    }

    /// Adds the kind, metadata and IDs to `fields`, which must be a JSON object.
    pub(super) fn describe(&self, kind: &str, mut fields: Value) -> Value {
        fields["kind"] = kind.into();
        fields["metadata"] = json!({"self": self.url, "resource_name": self.name});
        self.ids
            .iter()
            .for_each(|(field, id)| fields[*field] = id.clone());
        fields
    }

    /// Renders a collection below this resource or, if `is_item`, only its first item.
    pub(super) fn list(
        &self,
        path: &str,
        kind: &str,
        is_item: bool,
        mut items: impl Iterator<Item = Value>,
    ) -> Reply {
        #[derive(Serialize)]
        struct Collection {
            kind: String,
            metadata: Value,
            data: Vec<Box<RawValue>>,
        }
        if is_item {
            return reply(
                &items
                    .next()
                    .ok_or_else(|| Code::NOT_FOUND.with_message(format!("{kind} not found")))?,
            );
        }
        let mut data = Vec::new();
        let mut bytes = 0;
        for item in items {
            let item = to_raw_value(&item)?;
            bytes += item.get().len();
            if bytes > MAX_LIST_BYTES {
                return Err(
                    Code::UNPROCESSABLE.with_message("the list is too large: request its items individually")
                );
            }
            data.push(item);
        }
        reply(&Collection {
            kind: format!("{kind}List"),
            metadata: json!({"self": format!("{}{path}", self.url), "next": null}),
            data,
        })
    }
}

pub(super) fn reply(body: &impl Serialize) -> Reply {
    Ok(Json(to_raw_value(body)?))
}
