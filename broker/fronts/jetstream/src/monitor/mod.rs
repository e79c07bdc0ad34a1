//! JetStream monitoring: `/jsz`, its section of `/varz`, stream and consumer health checks, and metrics.

mod cluster;
mod jsz;
mod metrics;
mod raftz;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstem_monitoring::{BadQuery, HealthCheck, Registry, Reply, Request, Unhealthy, handler};
use mainstem_streams::{AccountInfo, InfoOptions};
use serde::Serialize;

use super::json::info::ApiStats;
use super::json::is_default;
use super::{FrontContext, JetStream, RequestLimits};

/// The error for a `leader-only` request on a node that does not lead the metadata group. If the request was broadcast, such a
/// node sends no response.
pub const NOT_LEADER: &str = "filtered response: not leader";

/// Registers `/jsz`, `/raftz`, the metrics and the health checks. They look up the JetStream service on each request.
pub fn register(registry: &mut Registry, front: &Arc<FrontContext>) {
    let served = Arc::clone(front);
    let respond = move |request: Request| {
        let front = Arc::clone(&served);
        async move {
            let options = jsz::Options::parse(&request.query)?;
            let jetstream = front.jetstream();
            let is_leader = jetstream
                .as_ref()
                .is_some_and(|jetstream| cluster::is_metadata_leader(jetstream));
            if options.leader_only && !is_leader {
                return Ok(Reply::error(400, NOT_LEADER));
            }
            let respond = match &jetstream {
                Some(jetstream) => jsz::build_jsz(jetstream, &options).await,
                None => jsz::Jsz::disabled(&front),
            };
            Ok::<_, BadQuery>(Reply::json(&respond))
        }
    };
    registry.route("/jsz", handler(respond));
    let served = Arc::clone(front);
    let respond = move |request: Request| {
        let jetstream = served.jetstream();
        async move {
            match jetstream {
                Some(jetstream) => raftz::serve(jetstream, request).await,
                None => Reply::error(404, "No Raft nodes registered"),
            }
        }
    };
    registry.route("/raftz", handler(respond));
    registry.add_health_check("JETSTREAM", if_enabled(front, cluster::health_check));
    registry.add_metric_source(Arc::new(metrics::Metrics(Arc::clone(front))));
    registry.add_health_check("STREAM", if_enabled(front, stream_health_check));
}

/// Wraps a health check so that it passes while JetStream is disabled.
fn if_enabled(front: &Arc<FrontContext>, check: fn(&Arc<JetStream>) -> HealthCheck) -> HealthCheck {
    let front = Arc::clone(front);
    Arc::new(move |request| match front.jetstream() {
        Some(jetstream) => check(&jetstream)(request),
        None => Box::pin(async { Ok(()) }),
    })
}

/// The `jetstream` section of `/varz`.
#[derive(Clone, Debug, Serialize)]
pub struct JetStreamVarz {
    config: Config,
    stats: Stats,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<cluster::MetaCluster>,
    limits: RequestLimits,
}

impl JetStreamVarz {
    /// Clears the store directory, which is meaningful only on this machine.
    pub fn without_store_dir(self) -> Self {
        let config = Config {
            store_dir: String::new(),
            ..self.config
        };
        Self { config, ..self }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
struct Config {
    max_memory: u64,
    max_storage: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    store_dir: String,
    /// Always true: writes are synced before they are acknowledged.
    #[serde(skip_serializing_if = "is_default")]
    sync_always: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<Box<str>>,
    #[serde(skip_serializing_if = "is_default")]
    strict: bool,
}

/// Resource usage.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Stats {
    memory: u64,
    storage: u64,
    reserved_memory: u64,
    reserved_storage: u64,
    accounts: usize,
    ha_assets: usize,
    api: ApiStats,
}

impl JetStream {
    /// JetStream's section of `/varz`.
    pub fn varz(&self) -> JetStreamVarz {
        JetStreamVarz {
            config: self.monitor_config(),
            stats: self.stats(),
            meta: cluster::meta_cluster(self),
            limits: self.config.limits,
        }
    }

    fn monitor_config(&self) -> Config {
        let [max_memory, max_storage] =
            [0, 1].map(|index| self.storage_limits[index].load(Ordering::Relaxed));
        Config {
            max_memory,
            max_storage,
            store_dir: self.config.store_dir.display().to_string(),
            sync_always: true,
            domain: self.config.domain.clone(),
            strict: self.config.strict,
        }
    }

    fn stats(&self) -> Stats {
        let usage = self.account_usage();
        let sum = |part: fn(&AccountInfo) -> u64| usage.iter().map(|(_, info)| part(info)).sum();
        Stats {
            memory: sum(|info| info.memory_bytes),
            storage: sum(|info| info.store_bytes),
            reserved_memory: sum(|info| info.reserved_memory_bytes),
            reserved_storage: sum(|info| info.reserved_store_bytes),
            accounts: usage.len(),
            ha_assets: self
                .streams()
                .map_or(0, |streams| cluster::replicated_group_count(&streams)),
            api: self.api.stats(),
        }
    }

    /// The usage of each account that has JetStream, sorted by name.
    fn account_usage(&self) -> Vec<(String, AccountInfo)> {
        let Some(streams) = self.streams() else {
            return Vec::new();
        };
        let mut usage: Vec<_> = self
            .enabled_accounts()
            .into_iter()
            .map(|name| {
                let info = streams.account_info(&name);
                (name, info)
            })
            .collect();
        usage.sort_by(|(one, _), (other, _)| one.cmp(other));
        usage
    }
}

fn stream_health_check(jetstream: &Arc<JetStream>) -> HealthCheck {
    let jetstream = Arc::clone(jetstream);
    Arc::new(move |request: Request| {
        let jetstream = Arc::clone(&jetstream);
        Box::pin(async move { check(&jetstream, &request).await })
    })
}

/// Checks that JetStream is running, and that the account, stream and consumer named in the query exist.
async fn check(jetstream: &JetStream, request: &Request) -> Result<(), Unhealthy> {
    let query = &request.query;
    let is_set = |switch: &str| query.bool(switch).unwrap_or_default();
    if is_set("js-server-only") {
        return Ok(());
    }
    let Some(streams) = jetstream.streams() else {
        return Err(Unhealthy::unavailable(
            "JetStream is not current with the meta leader",
        ));
    };
    let Some(account) = query.get("account") else {
        return Ok(());
    };
    if !jetstream.enabled_accounts().iter().any(|name| name == account) {
        let error = format!("JetStream account {account:?} not found");
        return Err(Unhealthy::unavailable(error));
    }
    let Some(stream) = query.get("stream") else {
        return Ok(());
    };
    let options = InfoOptions::default();
    if streams.stream_info(account, stream, &options).await.is_err() {
        let error = format!("JetStream stream {stream:?} not found on account {account:?}");
        return Err(Unhealthy::unavailable(error));
    }
    let Some(consumer) = query.get("consumer") else {
        return Ok(());
    };
    match streams.consumers().info(account, stream, consumer).await {
        Ok(_) => Ok(()),
        Err(_) => {
            let error = format!(
                "JetStream consumer {consumer:?} not found for stream {stream:?} on account {account:?}"
            );
            Err(Unhealthy::unavailable(error))
        }
    }
}
