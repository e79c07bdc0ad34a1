//! Exports spans and metrics to an OpenTelemetry collector, by OTLP over gRPC or HTTP.
//!
//! Spans come from the queue in `mainstem_core::telemetry`, and metrics from the monitoring registry. Each signal has one task,
//! which no message ever waits for. This crate reads no environment variables: `mainstem-config` does.

pub mod config;
mod counts;
mod envelope;
mod failure;
mod link;
mod metrics;
mod plan;
mod request;
mod resource;
mod traces;

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::telemetry;
use mainstem_monitoring::Registry;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::config::Signal;
use self::counts::Counts;
use self::link::{Link, Orders};
pub use self::plan::{BadSetting, Plan};
pub use self::resource::NodeInfo;

/// Time limit at shutdown for sending the remaining spans and metrics.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit at shutdown for the last reading of the metrics.
const GATHER_TIMEOUT: Duration = Duration::from_secs(1);

/// Owns the tasks that export traces and metrics. A process has only one exporter, because the span queue is global.
pub struct Exporter {
    node: NodeInfo,
    runtime: Handle,
    counts: Arc<Counts>,
    traces: watch::Sender<Orders>,
    metrics: watch::Sender<Orders>,
    /// A channel that closes once the metrics task has read the metric sources for the last time.
    sources_in_use: watch::Sender<()>,
    tasks: JoinSet<()>,
}

impl Exporter {
    /// Starts exporting spans, if `plan` says so. Connects only when there is something to send.
    pub fn start(plan: Plan, node: NodeInfo, runtime: &Handle) -> Self {
        activate(&plan, None);
        let orders = Orders {
            plan: Arc::new(plan),
            is_stopping: false,
        };
        let traces = watch::Sender::new(orders.clone());
        let counts = Arc::<Counts>::default();
        let link = Link::new(Signal::Traces, node.clone(), traces.subscribe());
        let mut tasks = JoinSet::new();
        tasks.spawn_on(traces::run(link, Arc::clone(&counts)), runtime);
        Self {
            node,
            runtime: runtime.clone(),
            counts,
            traces,
            metrics: watch::Sender::new(orders),
            sources_in_use: watch::Sender::new(()),
            tasks,
        }
    }

    /// Adds the exporter's own metrics to `registry`, and starts pushing the metrics of all sources registered so far.
    pub fn register(&mut self, registry: &mut Registry) {
        registry.add_metric_source(Arc::<Counts>::clone(&self.counts));
        let link = Link::new(Signal::Metrics, self.node.clone(), self.metrics.subscribe());
        let pushing = metrics::run(
            link,
            registry.gatherer(),
            Arc::clone(&self.counts),
            self.sources_in_use.subscribe(),
        );
        self.tasks.spawn_on(pushing, &self.runtime);
    }

    /// Applies a new configuration. Waiting spans go to the new collector.
    pub fn reload(&self, plan: Plan) {
        let plan = Arc::new(plan);
        let previous = Arc::clone(&self.traces.borrow().plan);
        for orders in [&self.traces, &self.metrics] {
            orders.send_modify(|orders| orders.plan = Arc::clone(&plan));
        }
        activate(&plan, Some(&previous));
    }

    /// Gathers the metrics for the last time, and starts pushing them. Call it before the metric sources shut down.
    pub async fn stop_metrics(&self) {
        self.metrics.send_modify(|orders| orders.is_stopping = true);
        // Ignore a timeout here: `stop` logs a warning if the last push does not finish.
        let _ = tokio::time::timeout(GATHER_TIMEOUT, self.sources_in_use.closed()).await;
    }

    /// Flushes the remaining telemetry, with a timeout. Call [`stop_metrics`](Self::stop_metrics) first.
    pub async fn stop(mut self) {
        self.traces.send_modify(|orders| orders.is_stopping = true);
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(FLUSH_TIMEOUT, ended).await.is_err() {
            let spans = self.counts.pending_spans();
            tracing::warn!(spans, "stopped before the collector had taken all telemetry");
        }
    }
}

/// Applies the trace settings to the broker core, and logs the collector endpoints that have changed.
fn activate(plan: &Plan, previous: Option<&Plan>) {
    telemetry::configure(
        plan.config.trace_settings.clone(),
        plan.target(Signal::Traces).is_some(),
    );
    for signal in [Signal::Traces, Signal::Metrics] {
        let endpoint = plan.config.endpoint_of(signal);
        match endpoint {
            _ if endpoint == previous.and_then(|plan| plan.config.endpoint_of(signal)) => {}
            Some(endpoint) => tracing::info!("Exporting {} to {endpoint}", signal.name()),
            None => tracing::info!("Stopped exporting {}", signal.name()),
        }
    }
}
