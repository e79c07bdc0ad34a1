//! One signal's connection to its collector, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use opentelemetry_proto::tonic::resource::v1::Resource;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::config::Signal;
use crate::plan::Plan;
use crate::request::{self, Client, Failure};
use crate::resource::NodeInfo;

const FIRST_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Minimum time between warnings about one signal.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a signal's task is told to do.
#[derive(Clone)]
pub(crate) struct Orders {
    pub(crate) plan: Arc<Plan>,
    /// Send what is left without waiting, and end.
    pub(crate) is_stopping: bool,
}

pub(crate) struct Link {
    signal: Signal,
    node: NodeInfo,
    orders: watch::Receiver<Orders>,
    /// With the plan that it was made for.
    client: Option<(Arc<Plan>, Client)>,
    warned_at: Option<Instant>,
    /// Whether the log's last word is that exports fail.
    is_logged_as_failing: bool,
}

impl Link {
    pub(crate) fn new(signal: Signal, node: NodeInfo, orders: watch::Receiver<Orders>) -> Self {
        Self {
            signal,
            node,
            orders,
            client: None,
            warned_at: None,
            is_logged_as_failing: false,
        }
    }

    /// Returns the current orders, and closes a connection that they have outdated.
    pub(crate) fn orders(&mut self) -> Orders {
        let mut orders = self.orders.borrow_and_update().clone();
        orders.is_stopping |= self.orders.has_changed().is_err();
        self.client.take_if(|(plan, _)| !Arc::ptr_eq(plan, &orders.plan));
        orders
    }

    /// Waits for `event`. Returns false if new orders arrive first.
    pub(crate) async fn wait(&mut self, event: impl Future<Output = ()>) -> bool {
        tokio::select! {
            () = event => true,
            _ = self.orders.changed() => false,
        }
    }

    pub(crate) fn resource(&self) -> Resource {
        self.node.resource(&self.orders.borrow().plan.config)
    }

    /// Sends an encoded message until the collector answers for good, or `telemetry.retry_timeout` passes. Returns the encoded
    /// response. After a reload, the next attempt goes to the new collector.
    pub(crate) async fn send(&mut self, message: Bytes) -> Result<Bytes, Failure> {
        let deadline = Instant::now() + self.orders().plan.config.retry_timeout;
        let mut backoff = FIRST_BACKOFF;
        loop {
            let orders = self.orders();
            let failure = match self.attempt(&orders.plan, &message).await {
                Ok(response) => {
                    if std::mem::take(&mut self.is_logged_as_failing) {
                        tracing::info!("exporting {} works again", self.signal.name());
                    }
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            self.is_logged_as_failing |= self.warn(&failure.cause);
            let jittered = backoff.mul_f64(rand::random_range(0.5..1.0));
            let retry_at = failure
                .retry_after
                .map(|least| Instant::now() + least.max(jittered));
            let Some(retry_at) = retry_at.filter(|at| *at < deadline && !orders.is_stopping) else {
                return Err(failure);
            };
            self.wait(sleep_until(retry_at)).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    async fn attempt(&mut self, plan: &Arc<Plan>, message: &Bytes) -> Result<Bytes, Failure> {
        let Some(target) = plan.target(self.signal) else {
            return Err(Failure::permanent("a reload has turned it off".to_owned()));
        };
        let (_, client) = self
            .client
            .get_or_insert_with(|| (Arc::clone(plan), request::client(target)));
        let sending = request::send(client, target, message, plan.config.gzip);
        let outcome = timeout(plan.config.timeout, sending).await;
        outcome.unwrap_or_else(|_| {
            // The connection may be dead.
            self.client = None;
            Err(Failure::transient(
                "no response within telemetry.timeout".to_owned(),
            ))
        })
    }

    /// Logs a problem at a limited rate. Returns whether it did.
    pub(crate) fn warn(&mut self, cause: &str) -> bool {
        let plan = Arc::clone(&self.orders.borrow().plan);
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        let Some(endpoint) = plan.config.endpoint_of(self.signal).filter(|_| is_due) else {
            return false;
        };
        self.warned_at = Some(Instant::now());
        tracing::warn!("cannot export {} to {endpoint}: {cause}", self.signal.name());
        true
    }
}
