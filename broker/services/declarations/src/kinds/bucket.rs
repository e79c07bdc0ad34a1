//! Key-value and object buckets.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::jetstream::require;
use super::source::{Republish, Source};
use super::stream::{Compression, Discard, Placement, Storage, Stream};
use crate::units::{ByteSize, Nanoseconds};
use crate::{Declaration, Invalid, ResourceKind};

const MAX_HISTORY: i64 = 64;

/// A key-value or object bucket. An omitted limit is unlimited.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Bucket {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: BucketType,
    pub description: String,
    /// The number of values kept for each key, from 1 (the default) to 64.
    pub history: Option<i64>,
    /// The age at which a value or object is deleted.
    pub ttl: Option<Nanoseconds>,
    /// The size at which the bucket refuses writes.
    pub max_bytes: Option<ByteSize>,
    /// The maximum size of a value, or of one chunk of an object.
    pub max_value_bytes: Option<ByteSize>,
    /// The lifetime of the marker that tells watchers that a key has expired. It also allows a TTL for each key.
    pub limit_marker_ttl: Option<Nanoseconds>,
    pub storage: Storage,
    /// If omitted, a new bucket gets the cluster's default, and an existing one keeps its replicas.
    pub replicas: Option<i32>,
    pub placement: Option<Placement>,
    pub compression: Compression,
    /// The stream that this bucket copies, such as `KV_settings`.
    pub mirror: Option<Source>,
    /// The streams whose messages are appended. Each needs a subject transform to this bucket's subjects.
    pub sources: Vec<Source>,
    pub republish: Option<Republish>,
    /// Permanently forbids changes to the content.
    pub sealed: bool,
    pub metadata: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BucketType {
    #[default]
    Kv,
    Object,
}

impl BucketType {
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Kv => "KV_",
            Self::Object => "OBJ_",
        }
    }
}

impl Bucket {
    /// The bucket that a stream of this name stores, if any, with default settings.
    pub fn stored_in(stream: &str) -> Option<Self> {
        [BucketType::Kv, BucketType::Object].into_iter().find_map(|kind| {
            Some(Self {
                name: stream.strip_prefix(kind.prefix())?.to_owned(),
                kind,
                ..Self::default()
            })
        })
    }

    pub fn stream_name(&self) -> String {
        format!("{}{}", self.kind.prefix(), self.name)
    }

    /// This bucket with the settings of its stream.
    #[must_use]
    pub fn with_settings_of(&self, stream: Stream) -> Self {
        Self {
            name: self.name.clone(),
            kind: self.kind,
            description: stream.description,
            history: match (self.kind, stream.max_messages_per_subject) {
                (BucketType::Object, _) | (_, Some(1)) => None,
                // Only the stream API can exceed the maximum.
                (BucketType::Kv, limit) => Some(limit.unwrap_or(MAX_HISTORY).min(MAX_HISTORY)),
            },
            ttl: stream.max_age,
            max_bytes: stream.max_bytes,
            max_value_bytes: stream.max_message_bytes,
            limit_marker_ttl: stream.subject_delete_marker_ttl,
            storage: stream.storage,
            replicas: stream.replicas,
            placement: stream.placement,
            compression: stream.compression,
            mirror: stream.mirror,
            sources: stream.sources,
            republish: stream.republish,
            sealed: stream.sealed,
            metadata: stream.metadata,
        }
    }

    /// The bucket's stream. The settings that a bucket lacks come from `current`, or else are those that NATS clients expect.
    pub fn to_stream(&self, current: Option<&Stream>) -> Stream {
        let bucket = self.clone();
        let name = &self.name;
        let is_kv = self.kind == BucketType::Kv;
        let mut stream = Stream {
            description: bucket.description,
            max_age: bucket.ttl,
            max_bytes: bucket.max_bytes,
            max_message_bytes: bucket.max_value_bytes,
            subject_delete_marker_ttl: bucket.limit_marker_ttl,
            storage: bucket.storage,
            replicas: bucket.replicas,
            placement: bucket.placement,
            compression: bucket.compression,
            mirror: bucket.mirror,
            sources: bucket.sources,
            republish: bucket.republish,
            sealed: bucket.sealed,
            metadata: bucket.metadata,
            ..current.cloned().unwrap_or_else(|| Stream {
                name: self.stream_name(),
                discard: Discard::New,
                deny_delete: is_kv || self.sealed,
                deny_purge: self.sealed,
                allow_rollup: !self.sealed,
                allow_direct: true,
                allow_message_ttl: self.limit_marker_ttl > Some(Nanoseconds(0)),
                mirror_direct: true,
                ..Stream::default()
            })
        };
        stream.mirror_direct &= stream.is_external_mirror();
        if is_kv
            && current.is_none_or(|current| self.with_settings_of(current.clone()).history != self.history)
        {
            stream.max_messages_per_subject = self.history.or(Some(1));
        }
        if self.ttl > Some(Nanoseconds(0)) {
            stream.duplicate_window = stream.duplicate_window.min(self.ttl);
        }
        if self.mirror.is_none() && current.is_none_or(|current| current.mirror.is_some()) {
            stream.subjects = match self.kind {
                BucketType::Kv => vec![format!("$KV.{name}.>")],
                BucketType::Object => vec![format!("$O.{name}.C.>"), format!("$O.{name}.M.>")],
            };
        }
        stream
    }
}

impl Declaration for Bucket {
    const KIND: ResourceKind = ResourceKind::Bucket;
    const SECTION: &str = "buckets";

    /// A key-value bucket and an object bucket can have the same name.
    fn name(&self) -> String {
        match self.kind {
            BucketType::Kv => self.name.clone(),
            BucketType::Object => format!("{} (object)", self.name),
        }
    }

    fn validate(&self) -> Result<(), Invalid> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        require(
            !self.name.is_empty() && self.name.bytes().all(is_allowed),
            &["name"],
            "bucket names may contain only ASCII letters, digits, '_' and '-'",
        )?;
        if let Some(history) = self.history {
            require(
                self.kind == BucketType::Kv,
                &["history"],
                "an object bucket has no history",
            )?;
            require(
                (1..=MAX_HISTORY).contains(&history),
                &["history"],
                format_args!("must be between 1 and {MAX_HISTORY}"),
            )?;
        }
        self.to_stream(None).validate()
    }
}
