//! The configurations and modes of a registry, its contexts and its subjects.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::api::Api;
use super::snapshot::{CONCURRENT_READS, Names};
use crate::http::encode;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Config,
    Mode,
}

/// Identifies a registry setting by scope (a subject, a context, or empty for global) and kind (configuration or mode).
pub type Place = (String, Kind);

/// The JSON body of a schema registry's `/config` or `/mode` endpoint.
#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Setting {
    #[serde(
        rename(deserialize = "compatibilityLevel"),
        skip_serializing_if = "Option::is_none"
    )]
    compatibility: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compatibility_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    normalize: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
}

#[derive(Default, Deserialize)]
struct Response {
    #[serde(flatten)]
    setting: Setting,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Default)]
pub struct Settings {
    /// The registry's settings, except for global settings that have their default values.
    pub values: BTreeMap<Place, Setting>,
    /// The registry settings that Mainstem does not support, each as its subject or context and its field name.
    pub unsupported: Vec<(String, String)>,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Mode => "mode",
        }
    }

    fn path(self, name: &str) -> String {
        let separator = if name.is_empty() { "" } else { "/" };
        format!("/{}{separator}{}", self.as_str(), encode(name))
    }

    fn inherited_path(self, name: &str) -> String {
        format!("{}?defaultToGlobal=true", self.path(name))
    }
}

impl Setting {
    /// Returns the registry mode if it keeps clients from registering schemas, as all modes but `READWRITE` do.
    pub fn restriction(&self) -> Option<&str> {
        self.mode.as_deref().filter(|mode| *mode != "READWRITE")
    }

    fn is_default(&self) -> bool {
        self.restriction().is_none()
            && self
                .compatibility
                .as_deref()
                .is_none_or(|level| level == "BACKWARD")
            && self
                .compatibility_policy
                .as_deref()
                .is_none_or(|policy| policy == "STRICT")
            && self.compatibility_group.is_none()
            && self.normalize != Some(true)
    }
}

impl Settings {
    pub async fn read(api: &Api, names: &Names) -> Result<Self> {
        let mut settings = Self::default();
        for kind in [Kind::Config, Kind::Mode] {
            let global: Response = api.find(&kind.path("")).await?.unwrap_or_default();
            for context in &names.contexts {
                let mut found: Option<Response> = api.find(&kind.path(context)).await?;
                // Read the context's effective setting: contexts inherit the global settings in Mainstem, but need not in
                // Confluent's registry.
                if found.is_none() {
                    found = api.find(&kind.inherited_path(context)).await?;
                    found = found.filter(|inherited| inherited.setting != global.setting);
                }
                settings.add(context, kind, with_level(api, kind, context, found).await?);
            }
            settings.add("", kind, Some(global));
            let mut reads = stream::iter(&names.subjects)
                .map(|subject| async move {
                    let found = api.find(&kind.path(subject)).await?;
                    anyhow::Ok((subject, with_level(api, kind, subject, found).await?))
                })
                .buffered(CONCURRENT_READS);
            while let Some((subject, found)) = reads.try_next().await? {
                settings.add(subject, kind, found);
            }
        }
        Ok(settings)
    }

    fn add(&mut self, name: &str, kind: Kind, found: Option<Response>) {
        let Response { setting, others } = found.unwrap_or_default();
        let used = others
            .into_iter()
            .filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
        self.unsupported
            .extend(used.map(|(field, _)| (name.to_owned(), field)));
        if setting != Setting::default() && !(name.is_empty() && setting.is_default()) {
            self.values.insert((name.to_owned(), kind), setting);
        }
    }

    /// Lists the settings that differ between two registries, with each registry's value.
    pub fn differences<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a Place, Option<&'a Setting>, Option<&'a Setting>)> {
        let only_other = other
            .values
            .keys()
            .filter(|place| !self.values.contains_key(place));
        let places = self.values.keys().chain(only_other);
        places
            .map(|place| (place, self.values.get(place), other.values.get(place)))
            .filter(|(_, own, other)| own != other)
    }
}

/// Fills in the inherited compatibility level if a configuration has none. The target registry always reports a level, so the
/// configurations would otherwise never compare equal.
async fn with_level(
    api: &Api,
    kind: Kind,
    name: &str,
    mut found: Option<Response>,
) -> Result<Option<Response>> {
    if let Some(Response { setting, .. }) = &mut found
        && kind == Kind::Config
        && setting.compatibility.is_none()
        && *setting != Setting::default()
    {
        let inherited: Response = api.find(&kind.inherited_path(name)).await?.unwrap_or_default();
        setting.compatibility = inherited.setting.compatibility;
    }
    Ok(found)
}

/// Sets or removes a registry setting. An existing configuration is deleted first, because an update keeps omitted fields.
pub async fn write(api: &Api, (name, kind): &Place, wanted: Option<&Setting>, has_old: bool) -> Result<()> {
    let path = kind.path(name);
    if has_old && (*kind == Kind::Config || wanted.is_none()) {
        api.delete::<IgnoredAny>(&path).await?;
    }
    if let Some(setting) = wanted {
        api.send::<IgnoredAny>(Method::PUT, &format!("{path}?force=true"), setting)
            .await?;
    }
    Ok(())
}
