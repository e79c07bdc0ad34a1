//! Starts the monitoring port, with the routes and metrics of all components.

mod apply_stalls;
pub(super) mod identity_metrics;
mod import_metrics;
pub(super) mod limits;
pub(super) mod login_metrics;
mod memory_metrics;
pub(super) mod readiness;
mod store_metrics;
mod tier_metrics;
pub(super) mod traffic_metrics;

use std::sync::Arc;

use front_nats::system::System;
use front_nats::{Collector, Front};
use mainstem_bridge::Bridges;
use mainstem_config::options::{Options, Personality};
use mainstem_monitoring::Registry;
use mainstem_monitoring::process::BuildInfo;
use mainstem_net::tls::{ServerConfig, TlsError, server_config};
use mainstem_otlp::Exporter;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::readiness::Readiness;
use super::fronts::Frontends;
use super::{StartError, announce, streams};

/// Returns the monitoring port's TLS configuration; `None` for plain HTTP.
pub(super) fn tls(options: &Options) -> Result<Option<Arc<ServerConfig>>, TlsError> {
    let Some(tls) = options.nats.tls.as_ref().filter(|_| options.admin.tls) else {
        return Ok(None);
    };
    let mut tls = tls.clone();
    if options.personality == Personality::NatsServer {
        // As in nats-server, monitoring clients need no certificate.
        (tls.verify, tls.verify_and_map) = (false, false);
    }
    server_config(&tls).map(Some)
}

/// Gives the administration service this node's `/leafz`.
pub(super) fn share_leafz(front: &Arc<Front>, frontends: &Frontends) {
    let front = Arc::clone(front);
    frontends.management.set_leafz(Box::new(move || {
        let front = Arc::clone(&front);
        Box::pin(async move { serde_json::json!(front.leafz(None, false).await) })
    }));
}

pub(super) async fn start(
    options: &Options,
    tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    (front, frontends, bridges): (&Arc<Front>, &Frontends, &Arc<Bridges>),
    (streams, readiness): (&streams::CurrentStreams, &Arc<Readiness>),
    telemetry: &mut Exporter,
    mut stopping: watch::Receiver<bool>,
    runtime: &Handle,
) -> Result<(mainstem_monitoring::MonitoringServer, System), StartError> {
    let monitoring = announce::monitoring_address(options);
    let digest = options.config_digest.clone().unwrap_or_default();
    let source: Arc<dyn front_nats::monitor::MonitorSource> =
        Arc::new(Collector::new(Arc::clone(front), monitoring, digest));
    let mut registry = Registry::new();
    if options.admin.host.is_none() {
        // The other endpoints list clients and subscriptions, and nobody has chosen to publish those.
        let access = Arc::clone(&front.access);
        registry.restrict_while(move || access.users().is_required());
    }
    registry.add_metric_source(Arc::new(BuildInfo {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        revision: String::new(),
    }));
    front_nats::monitor::register(&mut registry, &source);
    apply_stalls::register(&mut registry, streams);
    registry.add_metric_source(Arc::new(limits::LimitMetrics {
        node: Arc::clone(&front.node),
        streams: streams.clone(),
    }));
    registry.add_metric_source(Arc::new(memory_metrics::MemoryMetrics {
        plan: super::memory_plan(options),
        node: Arc::clone(&front.node),
        streams: streams.clone(),
    }));
    registry.add_metric_source(Arc::new(import_metrics::ImportMetrics(Arc::clone(&front.node))));
    front_jetstream::register(&mut registry, &front.jetstream_context);
    frontends.register(&mut registry, front);
    mainstem_bridge::register(&mut registry, bridges);
    registry.add_metric_source(Arc::new(streams.clone()));
    registry.add_metric_source(Arc::new(tier_metrics::TierMetrics(streams.clone())));
    registry.add_health_check("JETSTREAM", streams.health());
    let system = System::start(front, &source, &registry, frontends.connections.clone());
    readiness::register(&mut registry, readiness, &front.node);
    telemetry.register(&mut registry);
    let stopped = async move {
        // An error means that the broker has been dropped.
        let _ = stopping.wait_for(|stop| *stop).await;
    };
    let config = options.admin.clone();
    let serving =
        runtime.spawn(async move { mainstem_monitoring::serve(&config, tls, registry, stopped).await });
    let server = serving
        .await
        .map_err(|panic| StartError::Threads(panic.into()))??;
    Ok((server, system))
}
