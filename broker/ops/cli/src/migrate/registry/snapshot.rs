//! Reading a registry's versions and settings.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Progress;
use super::api::Api;
use super::settings::Settings;
use crate::http::encode;
use crate::jetstream::nullable;

pub const CONCURRENT_READS: usize = 8;
/// Maximum bytes read from one schema registry. This is several times the schema data that an account can hold.
const MAX_BYTES: usize = 1 << 30;
/// The overhead that each subject and schema version counts towards `MAX_BYTES`, in addition to its text.
const ITEM_BYTES: usize = 1024;

/// Identifies a schema version by its subject and version number.
pub type Key = (String, u32);

/// A schema version, in the JSON form used both to read it from a registry and to import it.
#[derive(Debug, Deserialize, Serialize)]
pub struct Version {
    pub id: u32,
    pub version: u32,
    #[serde(default)]
    pub deleted: bool,
    #[serde(flatten)]
    pub content: Content,
}

#[derive(Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Content {
    schema: String,
    schema_type: Option<String>,
    #[serde(default, deserialize_with = "nullable")]
    references: Vec<Reference>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
}

#[derive(Debug, PartialEq, Deserialize, Serialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MaxId {
    pub max_id: Option<u32>,
}

pub struct Snapshot {
    pub versions: BTreeMap<Key, Version>,
    pub settings: Settings,
    /// The highest schema ID that each registry context has assigned, including IDs of permanently deleted schemas.
    pub max_ids: BTreeMap<String, u32>,
}

/// The names of a schema registry's subjects and contexts. A context has the form `:.NAME:`.
pub struct Names {
    pub subjects: BTreeSet<String>,
    pub contexts: BTreeSet<String>,
}

impl Names {
    pub async fn read(api: &Api) -> Result<Self> {
        let mut subjects = BTreeSet::<String>::new();
        // Page until no new subject appears: a registry may silently cap a list, and old registries ignore `offset`.
        loop {
            let known = subjects.len();
            let page: Vec<String> = api.get(&format!("/subjects?deleted=true&offset={known}")).await?;
            subjects.extend(page);
            if subjects.len() == known {
                break;
            }
            check_size(api, subjects.iter().map(|name| name.len() + ITEM_BYTES).sum())?;
        }
        let listed: Vec<String> = api.find("/contexts").await?.unwrap_or_default();
        let listed = listed.iter().map(|name| format!(":{name}:"));
        let used = subjects.iter().map(|subject| context_of(subject).to_owned());
        let contexts = listed
            .chain(used)
            .filter(|name| !["", ":.:", ":.__GLOBAL:"].contains(&&**name));
        Ok(Self {
            contexts: contexts.collect(),
            subjects,
        })
    }
}

impl Snapshot {
    pub async fn read(api: &Api, names: &Names) -> Result<Self> {
        let mut progress = Progress::new(
            format!("subjects read from the {}", api.role),
            names.subjects.len(),
        );
        let mut numbers = Vec::new();
        let mut lists = stream::iter(&names.subjects)
            .map(|subject| list_versions(api, subject))
            .buffered(CONCURRENT_READS);
        while let Some(list) = lists.try_next().await? {
            numbers.extend(list);
            check_size(api, numbers.len() * ITEM_BYTES)?;
            progress.advance();
        }
        let mut progress = Progress::new(format!("versions read from the {}", api.role), numbers.len());
        let mut reads = stream::iter(numbers)
            .map(|(subject, number, deleted)| async move {
                let path = format!("/subjects/{}/versions/{number}?deleted=true", encode(subject));
                let version: Version = api.get(&path).await?;
                anyhow::Ok(((subject.to_owned(), number), Version { deleted, ..version }))
            })
            .buffered(CONCURRENT_READS);
        let mut versions = BTreeMap::new();
        let mut bytes = 0;
        while let Some((key, version)) = reads.try_next().await? {
            bytes += ITEM_BYTES + serde_json::to_vec(&version)?.len();
            check_size(api, bytes)?;
            versions.insert(key, version);
            progress.advance();
        }
        Ok(Self {
            settings: Settings::read(api, names).await?,
            max_ids: read_max_ids(api, &versions).await?,
            versions,
        })
    }

    /// Lists the schema versions that the version `key` references.
    pub fn referenced<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = Key> + 'a {
        self.versions[key].content.references.iter().map(|reference| {
            let subject = match context_of(&reference.subject) {
                "" => format!("{}{}", context_of(&key.0), reference.subject),
                _ => reference.subject.trim_start_matches(":.:").to_owned(),
            };
            // A negative version means the latest.
            let number = u32::try_from(reference.version).unwrap_or_else(|_| {
                let mut all = self
                    .versions
                    .range((subject.clone(), 0)..=(subject.clone(), u32::MAX));
                all.rfind(|(_, version)| !version.deleted)
                    .map_or(0, |(key, _)| key.1)
            });
            (subject, number)
        })
    }
}

/// Lists a subject's version numbers, and whether each is soft-deleted.
async fn list_versions<'a>(api: &Api, subject: &'a str) -> Result<Vec<(&'a str, u32, bool)>> {
    let path = format!("/subjects/{}/versions", encode(subject));
    let all: BTreeSet<u32> = api
        .find(&format!("{path}?deleted=true"))
        .await?
        .unwrap_or_default();
    let live: BTreeSet<u32> = api.find(&path).await?.unwrap_or_default();
    let numbers = all.union(&live);
    Ok(numbers
        .map(|number| (subject, *number, !live.contains(number)))
        .collect())
}

async fn read_max_ids(api: &Api, versions: &BTreeMap<Key, Version>) -> Result<BTreeMap<String, u32>> {
    let mut samples = BTreeMap::new();
    for ((subject, _), version) in versions {
        let sample = samples.entry(context_of(subject)).or_insert((0, subject));
        *sample = (*sample).max((version.id, subject));
    }
    let mut max_ids = BTreeMap::new();
    for (context, (id, subject)) in samples {
        let path = format!("/schemas/ids/{id}?fetchMaxId=true&subject={}", encode(subject));
        let reported = api.find::<MaxId>(&path).await?.and_then(|found| found.max_id);
        max_ids.insert(context.to_owned(), id.max(reported.unwrap_or(0)));
    }
    Ok(max_ids)
}

fn check_size(api: &Api, bytes: usize) -> Result<()> {
    ensure!(
        bytes <= MAX_BYTES,
        "the {} holds more than {MAX_BYTES} bytes",
        api.role
    );
    Ok(())
}

/// Returns a registry subject's context prefix (`:.NAME:`), or an empty string if it has none.
fn context_of(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    &subject[..end.map_or(0, |end| end + 3)]
}
