//! Tiered limits: an account's separate limits for the streams with each number of replicas.

use std::sync::Arc;

use mainstem_core::limits::Limit;

use crate::Streams;
use crate::config::{Storage, StreamConfig};
use crate::error::Error;
use crate::meta::StreamRecord;
use crate::metadata::replication::wanted_replicas;
use crate::types::{AccountInfo, AccountLimits};

impl Streams {
    /// Replaces an account's limit tiers, keyed by replica count. An account with tiers can create only streams that fit a tier.
    /// The account-wide limits still apply to all streams together, except that tiers count reserved bytes, once per stream.
    pub fn set_account_tiers(&self, account: &str, tiers: Vec<(i32, AccountLimits)>) {
        *self.registry.usage(account).tiers.lock() = tiers;
    }

    /// Returns the limits and the cluster-wide usage of each of an account's tiers, by number of replicas.
    #[crate::boxed]
    pub async fn tier_infos(&self, account: &str) -> Vec<(i32, AccountInfo)> {
        let tiers = self.registry.usage(account).tiers.lock().clone();
        let mut infos = Vec::new();
        for (replicas, limits) in tiers {
            let mut info = AccountInfo {
                limits,
                ..AccountInfo::default()
            };
            let records = self.records_in_tier(account, replicas);
            info.streams = records.len();
            info.reserved_memory_bytes = reserved_bytes(&records, Storage::Memory) as u64;
            info.reserved_store_bytes = reserved_bytes(&records, Storage::File) as u64;
            for stream in self.describe_all(&records).await {
                let bytes = stream.state.local_bytes().saturating_mul(replicas as u64);
                match stream.config.storage {
                    Storage::Memory => info.memory_bytes += bytes,
                    Storage::File => info.store_bytes += bytes,
                }
                info.consumers += stream.state.consumers;
            }
            infos.push((replicas, info));
        }
        infos
    }

    /// The limits of the stream's tier, or else of its account.
    pub(crate) fn limits_for(&self, account: &str, config: &StreamConfig) -> AccountLimits {
        let usage = self.registry.usage(account);
        let tier = tier_of(&usage.tiers.lock(), config);
        tier.unwrap_or_else(|| usage.limits())
    }

    /// Checks a new or changed stream against the limits for its replica count. Returns whether the account has such tiered
    /// limits. `previous` is the number of bytes that the stream already reserves.
    pub(super) fn check_tier(
        &self,
        account: &str,
        config: &StreamConfig,
        previous: i64,
    ) -> Result<bool, Error> {
        let tiers = self.registry.usage(account).tiers.lock().clone();
        if tiers.is_empty() {
            return Ok(false);
        }
        let replicas = tier_replicas(&tiers, config);
        let refuse = |limit: Limit, error| {
            limit.report_in(
                account,
                format_args!("refused stream {:?} in tier R{replicas}", config.name),
            );
            Err(error)
        };
        let Some(limits) = tier_of(&tiers, config) else {
            let error = Error::api(
                400,
                10120,
                "no JetStream default or applicable tiered limit present",
            );
            return refuse(Limit::AccountStreams, error);
        };
        let records = self.records_in_tier(account, replicas);
        let is_member = records.iter().any(|record| record.config.name == config.name);
        let is_moving = !is_member
            && self
                .meta
                .with(|catalog| catalog.find(account, &config.name).is_some());
        let previous = if is_moving { 0 } else { previous };
        let is_new = !is_member && previous == 0;
        if is_new && limits.max_streams > 0 && records.len() as i64 >= limits.max_streams {
            return refuse(Limit::AccountStreams, Error::MaximumStreams);
        }
        let wanted = match config.max_bytes {
            ..=0 => i64::from(is_new),
            bytes => bytes - previous,
        };
        let (limit, error) = match config.storage {
            Storage::Memory => (limits.max_memory_bytes, Error::MemoryExceeded),
            Storage::File => (limits.max_store_bytes, Error::StorageExceeded),
        };
        if limit >= 0 && wanted > 0 && reserved_bytes(&records, config.storage).saturating_add(wanted) > limit
        {
            return refuse(crate::limits::account_limit(config.storage), error);
        }
        Ok(true)
    }

    fn records_in_tier(&self, account: &str, replicas: i32) -> Vec<Arc<StreamRecord>> {
        let tiers = self.registry.usage(account).tiers.lock().clone();
        let is_in_tier = |record: &&Arc<StreamRecord>| tier_replicas(&tiers, &record.config) == replicas;
        self.meta
            .with(|catalog| catalog.in_account(account).filter(is_in_tier).cloned().collect())
    }
}

/// The replica count that selects the stream's tier. Few accounts have a tier for two replicas; without one, a stream that is waiting
/// for its third replica already counts as having it.
fn tier_replicas(tiers: &[(i32, AccountLimits)], config: &StreamConfig) -> i32 {
    if config.num_replicas == 2 && tiers.iter().all(|(replicas, _)| *replicas != 2) {
        wanted_replicas(config)
    } else {
        config.num_replicas.max(1)
    }
}

fn tier_of(tiers: &[(i32, AccountLimits)], config: &StreamConfig) -> Option<AccountLimits> {
    let tier = tiers
        .iter()
        .find(|(replicas, _)| *replicas == tier_replicas(tiers, config));
    tier.map(|(_, limits)| *limits)
}

fn reserved_bytes(records: &[Arc<StreamRecord>], storage: Storage) -> i64 {
    let configs = records.iter().map(|record| &record.config);
    configs
        .filter(|config| config.storage == storage)
        .fold(0, |sum: i64, config| sum.saturating_add(config.max_bytes.max(0)))
}
