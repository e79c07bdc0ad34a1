//! Finds the differences between the origin and target schema registries of a migration.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use hyper::Method;
use serde::Serialize;
use serde_json::json;

use super::api::{Api, Refusal};
use super::settings::{Place, Setting};
use super::snapshot::{Key, Snapshot, Version};
use crate::escape;
use crate::http::encode;

/// Registry settings that clients depend on. Without a default rule set, for example, clients leave a field unencrypted.
pub const ESSENTIAL_SETTINGS: [&str; 5] = [
    "alias",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

/// How a schema version in the target registry differs from the origin's.
pub enum Gap {
    Missing,
    /// The schema version is soft-deleted in the origin registry, but not in the target.
    NotDeleted,
    Conflict(String),
}

/// The reasons why schema versions, settings or highest schema IDs were not copied to the target registry.
#[derive(Default)]
pub struct Reasons {
    pub versions: BTreeMap<Key, String>,
    pub settings: BTreeMap<Place, String>,
    pub max_ids: BTreeMap<String, String>,
}

#[derive(Serialize)]
pub struct Difference {
    /// Where the registries differ: a subject, a schema context, or an empty string for the whole registry.
    subject: String,
    version: Option<u32>,
    problem: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self
            .version
            .map(|version| format!(", version {version}"))
            .unwrap_or_default();
        write!(
            f,
            "{}{version}: {}",
            label(&self.subject),
            escape::text(&self.problem)
        )
    }
}

pub fn label(name: &str) -> String {
    escape::text(if name.is_empty() { "(global)" } else { name })
}

pub async fn gaps(api: &Api, origin: &Snapshot, target: &Snapshot) -> Result<BTreeMap<Key, Gap>> {
    let mut gaps = BTreeMap::new();
    for (key, original) in &origin.versions {
        let gap = match target.versions.get(key) {
            None => Gap::Missing,
            Some(copy) if copy.id != original.id => Gap::Conflict(format!(
                "has ID {} in the origin and {} in the target",
                original.id, copy.id
            )),
            Some(copy) if !is_same_schema(api, &key.0, original, copy).await? => {
                Gap::Conflict(format!("ID {} is another schema in the target", copy.id))
            }
            Some(copy) if copy.deleted == original.deleted => continue,
            Some(copy) if copy.deleted => Gap::Conflict("is deleted only in the target".to_owned()),
            Some(_) => Gap::NotDeleted,
        };
        gaps.insert(key.clone(), gap);
    }
    for (key, version) in &target.versions {
        if !version.deleted && !origin.versions.contains_key(key) {
            gaps.insert(key.clone(), Gap::Conflict("is only in the target".to_owned()));
        }
    }
    Ok(gaps)
}

/// Whether two versions have the same schema. Registries format schemas differently, so if the texts differ, this looks up the
/// original schema in the target registry.
async fn is_same_schema(api: &Api, subject: &str, original: &Version, copy: &Version) -> Result<bool> {
    if original.content == copy.content {
        return Ok(true);
    }
    let path = format!("/subjects/{}?deleted=true", encode(subject));
    match api.send::<Version>(Method::POST, &path, original).await {
        // Compare the content too, because the same schema can be registered under several IDs.
        Ok(found) => Ok(found.id == copy.id || found.content == copy.content),
        Err(error) if Refusal::of_request(&error).is_some() => Ok(false),
        Err(error) => Err(error),
    }
}

pub async fn differences(
    api: &Api,
    origin: &Snapshot,
    target: &Snapshot,
    reasons: &Reasons,
) -> Result<Vec<Difference>> {
    let mut found = Vec::new();
    let mut add = |subject: &str, version, problem: String, reason: Option<&String>| {
        found.push(Difference {
            subject: subject.to_owned(),
            version,
            problem: match reason {
                Some(reason) => format!("{problem}: {reason}"),
                None => problem,
            },
        });
    };
    for (key, gap) in gaps(api, origin, target).await? {
        let problem = match gap {
            Gap::Missing => "is missing in the target".to_owned(),
            Gap::NotDeleted => "is deleted only in the origin".to_owned(),
            Gap::Conflict(problem) => problem,
        };
        add(&key.0, Some(key.1), problem, reasons.versions.get(&key));
    }
    let show = |setting: Option<&Setting>| {
        setting.map_or_else(|| "not set".to_owned(), |set| json!(set).to_string())
    };
    for (place, original, copy) in origin.settings.differences(&target.settings) {
        let kind = place.1.as_str();
        let problem = format!(
            "{kind} is {} in the origin and {} in the target",
            show(original),
            show(copy)
        );
        add(&place.0, None, problem, reasons.settings.get(place));
    }
    for (name, field) in &origin.settings.unsupported {
        if ESSENTIAL_SETTINGS.contains(&&**field) {
            add(
                name,
                None,
                format!("Mainstem does not support the setting {field}"),
                None,
            );
        }
    }
    for (context, highest) in &origin.max_ids {
        if target.max_ids.get(context).is_some_and(|own| own < highest) {
            let problem =
                format!("the origin has used IDs up to {highest}, which the target could assign again");
            add(context, None, problem, reasons.max_ids.get(context));
        }
    }
    Ok(found)
}
