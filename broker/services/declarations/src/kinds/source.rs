//! The settings that copy a stream's messages or rename their subjects.

use mainstem_core::subject;
use mainstem_streams::config::{self, StreamSource, is_valid_name};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::jetstream::{Setting, Timestamp, is_default, require, struct_setting};
use crate::Invalid;

/// A stream to copy messages from. It need not exist yet.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Source {
    pub name: String,
    /// Copies only the messages on these subjects.
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    /// Filters that also rename the subjects that they match.
    #[serde(skip_serializing_if = "is_default")]
    pub subject_transforms: Vec<SubjectTransform>,
    #[serde(skip_serializing_if = "is_default")]
    pub start_sequence: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub start_time: Option<Timestamp>,
    /// The JetStream domain of a stream behind a leaf link. A short form of `external`.
    #[serde(skip_serializing_if = "is_default")]
    pub domain: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub external: Option<ExternalStream>,
    #[serde(skip_serializing_if = "is_default")]
    pub consumer: Option<SourceConsumer>,
}

struct_setting!(Source => StreamSource {
    name, filter_subject, subject_transforms, external, consumer;
    start_sequence => opt_start_seq as "opt_start_seq",
    start_time => opt_start_time_ns as "opt_start_time",
});

impl Setting<Box<StreamSource>> for Source {
    fn to_stored(&self) -> Box<StreamSource> {
        Box::new(self.to_stored())
    }

    fn from_stored(stored: &Box<StreamSource>) -> Self {
        Self::from_stored(&**stored)
    }

    fn to_api(stored: &Box<StreamSource>) -> Value {
        Self::to_api(&**stored)
    }
}

impl Source {
    pub(super) fn expand_domain(&mut self) {
        if let Some(domain) = self.domain.take() {
            self.external.get_or_insert_default().api = format!("$JS.{domain}.API");
        }
    }

    pub(super) fn validate(&self, path: &[&str]) -> Result<(), Invalid> {
        let at = |key| [path, &[key]].concat();
        check_name(&self.name, &at("name"), "stream name")?;
        if let Some(domain) = &self.domain {
            check_name(domain, &at("domain"), "domain")?;
            require(self.external.is_none(), &at("external"), "`domain` sets it")?;
        }
        if !self.filter_subject.is_empty() {
            check_filter(&self.filter_subject, &at("filter_subject"))?;
        }
        Ok(())
    }
}

/// The subject prefixes of a stream in another domain or account.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ExternalStream {
    pub api: String,
    #[serde(skip_serializing_if = "is_default")]
    pub deliver: String,
}

struct_setting!(ExternalStream => config::ExternalStream { api, deliver; });

/// An existing durable consumer to read the stream through.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SourceConsumer {
    pub name: String,
    pub deliver_subject: String,
}

struct_setting!(SourceConsumer => config::SourceConsumer { name, deliver_subject; });

/// Renames the subjects that match `src` (default `>`) to `dest`.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SubjectTransform {
    #[serde(skip_serializing_if = "is_default")]
    pub src: String,
    pub dest: String,
}

impl Setting<config::SubjectTransform> for SubjectTransform {
    fn to_stored(&self) -> config::SubjectTransform {
        config::SubjectTransform::new(&*self.src, &*self.dest)
    }

    fn from_stored(stored: &config::SubjectTransform) -> Self {
        Self {
            src: stored.src().into(),
            dest: stored.dest().into(),
        }
    }

    fn to_api(stored: &config::SubjectTransform) -> Value {
        json!(Self::from_stored(stored))
    }
}

/// Publishes the stored messages that match `src` (default `>`) again, on `dest`.
#[derive(Clone, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Republish {
    #[serde(default)]
    pub src: String,
    pub dest: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers_only: bool,
}

impl Setting<config::Republish> for Republish {
    fn to_stored(&self) -> config::Republish {
        config::Republish {
            transform: config::SubjectTransform::new(&*self.src, &*self.dest),
            headers_only: self.headers_only,
        }
    }

    fn from_stored(stored: &config::Republish) -> Self {
        Self {
            src: stored.transform.src().into(),
            dest: stored.transform.dest().into(),
            headers_only: stored.headers_only,
        }
    }

    fn to_api(stored: &config::Republish) -> Value {
        json!(Self::from_stored(stored))
    }
}

pub(super) fn check_name(name: &str, path: &[&str], noun: &str) -> Result<(), Invalid> {
    require(
        is_valid_name(name),
        path,
        format_args!("{name:?} is not a valid {noun}"),
    )
}

pub(super) fn check_filter(filter: &str, path: &[&str]) -> Result<(), Invalid> {
    let is_valid = subject::is_valid_filter(filter.as_bytes()) && !subject::is_reserved(filter.as_bytes());
    require(is_valid, path, format_args!("{filter:?} is not a valid subject"))
}
