//! Copies missing schema versions and settings to the target registry.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use hyper::Method;
use serde::de::IgnoredAny;

use super::Progress;
use super::api::{Api, Refusal};
use super::compare::{self, Gap, Reasons};
use super::settings::{self, Kind, Setting};
use super::snapshot::{Key, MaxId, Snapshot};
use crate::http::encode;

const IN_CONFLICT: &str = "not copied, because the subject has a conflict";

pub struct Copier<'a> {
    pub api: &'a Api,
    pub origin: &'a Snapshot,
    pub target: &'a Snapshot,
    pub overwrites_settings: bool,
    pub reasons: Reasons,
    /// The number of schema versions added to the target registry.
    pub copied: u64,
}

/// The phases of copying registry settings. Writable modes go first and restrictive modes last.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    WritableModes,
    Configs,
    OtherModes,
}

impl Copier<'_> {
    pub async fn run(&mut self) -> Result<()> {
        let gaps = compare::gaps(self.api, self.origin, self.target).await?;
        // Skip subjects with conflicting schemas: other applications may use them, so their latest version must not change.
        let conflicts = gaps.iter().filter(|(_, gap)| matches!(gap, Gap::Conflict(_)));
        let skipped: BTreeSet<_> = conflicts.map(|((subject, _), _)| &**subject).collect();
        self.copy_settings(Step::WritableModes, &skipped).await?;
        // Reserve the origin's schema IDs first, so that a schema registered in the target during the copy cannot take one.
        self.reserve_ids().await?;
        self.copy_versions(&gaps, &skipped).await?;
        self.copy_deletions(&gaps, &skipped).await?;
        self.copy_settings(Step::Configs, &skipped).await?;
        self.copy_settings(Step::OtherModes, &skipped).await
    }

    async fn reserve_ids(&mut self) -> Result<()> {
        for (context, highest) in &self.origin.max_ids {
            if self.target.max_ids.get(context).is_none_or(|own| own < highest) {
                let path = format!("/schemas/max-id?subject={}", encode(context));
                let body = MaxId {
                    max_id: Some(*highest),
                };
                if let Some(reason) = refusal(self.api.send::<IgnoredAny>(Method::PUT, &path, &body).await)? {
                    self.reasons.max_ids.insert(context.clone(), reason);
                }
            }
        }
        Ok(())
    }

    /// Imports each missing version once the target has the versions that it refers to.
    async fn copy_versions(&mut self, gaps: &BTreeMap<Key, Gap>, skipped: &BTreeSet<&str>) -> Result<()> {
        let origin = self.origin;
        let is_there = |key: &&Key| matches!(gaps.get(*key), None | Some(Gap::NotDeleted));
        let mut present: BTreeSet<_> = origin.versions.keys().filter(is_there).collect();
        let mut waiting = Vec::new();
        for (key, _) in gaps.iter().filter(|(_, gap)| matches!(gap, Gap::Missing)) {
            if skipped.contains(&*key.0) {
                self.reasons.versions.insert(key.clone(), IN_CONFLICT.to_owned());
            } else {
                waiting.push(key);
            }
        }
        let mut progress = Progress::new("versions copied".to_owned(), waiting.len());
        loop {
            let is_ready = |key: &mut &Key| origin.referenced(key).all(|other| present.contains(&other));
            let ready: Vec<_> = waiting.extract_if(.., is_ready).collect();
            if ready.is_empty() {
                break;
            }
            for key in ready {
                let path = format!("/subjects/{}/versions?import=true", encode(&key.0));
                let imported = self
                    .api
                    .send::<IgnoredAny>(Method::POST, &path, &origin.versions[key])
                    .await;
                if let Some(reason) = refusal(imported)? {
                    self.reasons.versions.insert(key.clone(), reason);
                } else {
                    present.insert(key);
                    self.copied += 1;
                    progress.advance();
                }
            }
        }
        for key in waiting {
            if let Some((subject, version)) = origin.referenced(key).find(|other| !present.contains(other)) {
                let reason = format!("it refers to version {version} of {subject}, which was not copied");
                self.reasons.versions.insert(key.clone(), reason);
            }
        }
        Ok(())
    }

    /// Soft-deletes the schema versions that the origin has deleted since an earlier run. The target refuses to delete a version
    /// that is still referenced, so refused deletions are retried until a pass deletes nothing.
    async fn copy_deletions(&mut self, gaps: &BTreeMap<Key, Gap>, skipped: &BTreeSet<&str>) -> Result<()> {
        let due = gaps
            .iter()
            .filter(|(key, gap)| matches!(gap, Gap::NotDeleted) && !skipped.contains(&*key.0));
        let mut waiting: Vec<_> = due.map(|(key, _)| key).collect();
        loop {
            let mut refused = BTreeMap::new();
            for key in &waiting {
                let path = format!("/subjects/{}/versions/{}", encode(&key.0), key.1);
                if let Some(reason) = refusal(self.api.delete::<IgnoredAny>(&path).await)? {
                    refused.insert(Key::clone(key), reason);
                }
            }
            if refused.len() == waiting.len() {
                self.reasons.versions.extend(refused);
                return Ok(());
            }
            waiting.retain(|key| refused.contains_key(*key));
        }
    }

    async fn copy_settings(&mut self, step: Step, skipped: &BTreeSet<&str>) -> Result<()> {
        let is_complete = self.reasons.versions.is_empty() && skipped.is_empty();
        let differences: Vec<_> = self.origin.settings.differences(&self.target.settings).collect();
        for (place, wanted, old) in differences {
            let own_step = match (place.1, wanted.and_then(Setting::restriction)) {
                (Kind::Config, _) => Step::Configs,
                (Kind::Mode, None) => Step::WritableModes,
                (Kind::Mode, Some(_)) => Step::OtherModes,
            };
            let reason = if own_step != step {
                None
            } else if skipped.contains(&*place.0) {
                Some(IN_CONFLICT.to_owned())
            } else if old.is_some() && !self.overwrites_settings {
                Some("replace it with --overwrite-settings".to_owned())
            } else if step == Step::OtherModes && !is_complete {
                Some("it is set once all versions are copied".to_owned())
            } else {
                refusal(settings::write(self.api, place, wanted, old.is_some()).await)?
            };
            self.reasons
                .settings
                .extend(reason.map(|reason| (place.clone(), reason)));
        }
        Ok(())
    }
}

/// Returns the error text if the target registry rejected only this request. Propagates any other error.
fn refusal<T>(result: Result<T>) -> Result<Option<String>> {
    let Err(error) = result else { return Ok(None) };
    let reason = Refusal::of_request(&error).map(ToString::to_string);
    reason.map(Some).ok_or(error)
}
