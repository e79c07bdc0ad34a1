//! The connection over which one signal (traces or metrics) is sent to its collector, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::retry::{Backoff, LogThrottle, jitter};
use mainstem_net::http::Client;
use opentelemetry_proto::tonic::resource::v1::Resource;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::config::{Protocol, Signal};
use crate::failure::Failure;
use crate::plan::Plan;
use crate::request;
use crate::resource::NodeInfo;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// The longest pause that a collector can ask for, so that one wrong response does not end the export.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// Minimum time between export warnings, separately for traces and for metrics.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The current configuration and shutdown flag of an export task.
#[derive(Clone)]
pub(crate) struct Orders {
    pub(crate) plan: Arc<Plan>,
    /// Whether the task must flush its remaining data at once and exit.
    pub(crate) is_stopping: bool,
}

pub(crate) struct Link {
    signal: Signal,
    node: NodeInfo,
    orders: watch::Receiver<Orders>,
    /// The cached HTTP client, and the configuration that it was built from.
    client: Option<(Arc<Plan>, Client)>,
    /// The end of the pause that the collector asked for. It also holds back later requests, until a reload or shutdown.
    paused_until: Option<Instant>,
    warnings: LogThrottle,
    /// Whether an export failure was logged, and no recovery since.
    is_logged_as_failing: bool,
}

impl Link {
    pub(crate) fn new(signal: Signal, node: NodeInfo, orders: watch::Receiver<Orders>) -> Self {
        Self {
            signal,
            node,
            orders,
            client: None,
            paused_until: None,
            warnings: LogThrottle::default(),
            is_logged_as_failing: false,
        }
    }

    /// Returns the current configuration and shutdown flag. Closes the connection if the configuration was reloaded.
    pub(crate) fn orders(&mut self) -> Orders {
        let mut orders = self.orders.borrow_and_update().clone();
        orders.is_stopping |= self.orders.has_changed().is_err();
        let outdated = self.client.take_if(|(plan, _)| !Arc::ptr_eq(plan, &orders.plan));
        if outdated.is_some() || orders.is_stopping {
            self.paused_until = None;
        }
        orders
    }

    /// Waits for `event`. Returns false if a reload or shutdown comes first.
    pub(crate) async fn wait(&mut self, event: impl Future<Output = ()>) -> bool {
        tokio::select! {
            () = event => true,
            _ = self.orders.changed() => false,
        }
    }

    pub(crate) fn resource(&self) -> Resource {
        self.node.resource(&self.orders.borrow().plan.config)
    }

    /// Sends an encoded message, retrying transient failures until `telemetry.retry_timeout` passes. Returns the encoded
    /// response. After a reload, the next attempt goes to the new collector.
    pub(crate) async fn send(&mut self, message: Bytes) -> Result<Bytes, Failure> {
        let deadline = Instant::now() + self.orders().plan.config.retry_timeout;
        let mut backoff = BACKOFF;
        loop {
            let orders = self.orders();
            if let Some(until) = self.paused_until
                && until > Instant::now()
            {
                if self.wait(sleep_until(until.min(deadline))).await && until > deadline {
                    return Err(Failure::permanent(
                        "the collector has asked for a pause".to_owned(),
                    ));
                }
                continue;
            }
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
            let Some(least) = failure.retry_after.filter(|_| !orders.is_stopping) else {
                return Err(failure);
            };
            let paused_until = Instant::now() + least.min(MAX_PAUSE);
            self.paused_until = Some(paused_until);
            let retry_at = paused_until.max(Instant::now() + jitter(backoff.next_delay()));
            if self.wait(sleep_until(retry_at.min(deadline))).await && retry_at >= deadline {
                return Err(failure);
            }
        }
    }

    async fn attempt(&mut self, plan: &Arc<Plan>, message: &Bytes) -> Result<Bytes, Failure> {
        let Some(target) = plan.target(self.signal) else {
            return Err(Failure::permanent("a reload has turned it off".to_owned()));
        };
        let (_, client) = self
            .client
            .get_or_insert_with(|| (Arc::clone(plan), request::client(target)));
        let sending = request::send(client, target, message);
        let outcome = timeout(target.timeout, sending).await;
        outcome.unwrap_or_else(|_| {
            // After a timeout the connection may be dead, so the next attempt opens a new one.
            self.client = None;
            let key = self
                .signal
                .key("timeout", plan.config.signal(self.signal).timeout.is_some());
            Err(Failure::transient(format!("no response within telemetry.{key}")))
        })
    }

    /// Logs a rate-limited warning about an export failure. Returns whether the warning was logged.
    pub(crate) fn warn(&mut self, cause: &str) -> bool {
        let plan = Arc::clone(&self.orders.borrow().plan);
        let Some(endpoint) = plan.config.endpoint_of(self.signal) else {
            return false;
        };
        if !self.warnings.should_log(LOG_INTERVAL) {
            return false;
        }
        // Log the full URL, which reveals a doubled path if the configured endpoint already ends in `/v1/traces` or the like.
        let endpoint = match plan.target(self.signal) {
            Some(target) if target.protocol == Protocol::Http => target.url.to_string(),
            _ => endpoint.to_owned(),
        };
        tracing::warn!("cannot export {} to {endpoint}: {cause}", self.signal.name());
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;
    use crate::config::TelemetryConfig;

    const RETRY_TIMEOUT: Duration = Duration::from_millis(300);

    /// Exports to a mock collector that answers with `response`, and returns the resulting failure.
    async fn fail_with(response: String) -> Failure {
        let collector = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = TelemetryConfig {
            endpoint: Some(format!("http://{}", collector.local_addr().unwrap())),
            retry_timeout: RETRY_TIMEOUT,
            ..TelemetryConfig::default()
        };
        std::thread::spawn(move || {
            let (mut stream, _) = collector.accept()?;
            stream.read_exact(&mut [0])?;
            stream.write_all(response.as_bytes())?;
            stream.read_to_end(&mut Vec::new())
        });
        let orders = watch::Sender::new(Orders {
            plan: Arc::new(Plan::load(&config).unwrap()),
            is_stopping: false,
        });
        let node = NodeInfo {
            name: String::new(),
            host: String::new(),
            cluster: None,
        };
        let mut link = Link::new(Signal::Traces, node, orders.subscribe());
        link.send(Bytes::new()).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_long_retry_after_holds_back_the_next_batch() {
        let started = Instant::now();
        let response = "HTTP/1.1 429 Busy\r\nretry-after: 3600\r\ncontent-length: 0\r\n\r\n";
        assert!(fail_with(response.to_owned()).await.cause.contains("429"));
        assert!(started.elapsed() >= RETRY_TIMEOUT);
    }

    #[tokio::test]
    async fn an_error_keeps_its_status_if_its_body_is_oversized_or_never_arrives() {
        for body in ["x".repeat(100_000), String::new()] {
            let response = format!("HTTP/1.1 400 Bad Request\r\ncontent-length: 100000\r\n\r\n{body}");
            let expected = Failure::permanent("HTTP status 400 Bad Request".to_owned());
            assert_eq!(fail_with(response).await, expected);
        }
    }

    #[tokio::test]
    async fn an_oversized_response_is_not_retried() {
        let body = "x".repeat(100_000);
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let expected = Failure::permanent("the response is too large".to_owned());
        assert_eq!(fail_with(response).await, expected);
    }
}
