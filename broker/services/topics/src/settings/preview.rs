//! Predicts what a change of settings does to a topic, without making it.

use mainstem_streams::config::StreamConfig;

use super::Compaction;
use crate::commands::ConfigChange;
use crate::error::Refused;
use crate::topic::MARK_KEY;

/// Returns the configuration that a topic has after a change of settings.
pub fn changed(
    config: &StreamConfig,
    settings: Vec<(String, Option<String>)>,
) -> Result<StreamConfig, Refused> {
    ConfigChange {
        settings,
        ..ConfigChange::default()
    }
    .apply(config)
}

/// Returns the configuration of a new topic with these settings.
pub fn created(settings: Vec<(String, Option<String>)>) -> Result<StreamConfig, Refused> {
    let mut config = changed(&StreamConfig::default(), settings)?;
    config.metadata.insert(MARK_KEY.into(), "".into());
    Ok(config)
}

/// The ways in which a new configuration can delete records that the old one keeps.
pub fn data_loss(before: &StreamConfig, after: &StreamConfig) -> Vec<String> {
    let mut reasons = Vec::new();
    for (name, old, new) in [
        ("retention.ms", before.max_age_ns, after.max_age_ns),
        ("retention.bytes", before.max_bytes, after.max_bytes),
    ] {
        if new > 0 && (old <= 0 || new < old) {
            reasons.push(format!("the effective {name} is lower"));
        }
    }
    if after.discards_tier() && !before.discards_tier() {
        reasons.push("remote.log.delete.on.disable drops the records in tiered storage".into());
    }
    match [before, after].map(Compaction::from_config) {
        [None, Some(_)] => reasons.push("cleanup.policy starts compaction".into()),
        [Some(old), Some(new)]
            if new.min_lag_ms < old.min_lag_ms || new.tombstone_retention_ms < old.tombstone_retention_ms =>
        {
            reasons.push("compaction removes records or tombstones earlier".into());
        }
        _ => {}
    }
    reasons
}
