//! An OTLP receiver of traces and metrics, built on the `opentelemetry-proto` package (`clients/python/otlp_receiver.py`).

mod span;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::sync::watch;

pub use self::span::{Span, Trace, traceparent};
use crate::clients::Client;
use crate::deadline::in_time;
use crate::process::{Process, Timed as _};

/// How the receiver responds to exports.
#[derive(Clone, Copy, Debug)]
pub enum Mode {
    Accept,
    /// The receiver accepts requests, but does not record their spans or metrics.
    Discard,
    /// The receiver leaves export requests unanswered until its mode changes.
    Stall,
    /// The receiver answers with HTTP 503 or gRPC `UNAVAILABLE`, which an exporter may retry.
    Refuse,
    /// Like `Refuse`, but the receiver asks for a pause of an hour, with `Retry-After` or `RetryInfo`.
    Throttle,
    /// The receiver answers with HTTP 400 or gRPC `INVALID_ARGUMENT`.
    Reject,
    /// The receiver answers with an OTLP partial success that rejects one span, and records no spans.
    Partial,
}

/// The spans, metrics and export requests that the OTLP receiver has received, in arrival order.
#[derive(Debug, Default)]
struct Received {
    spans: Vec<Span>,
    metrics: Vec<Value>,
    requests: Vec<Value>,
    mode_changes: usize,
}

/// An OTLP receiver process that listens for gRPC and HTTP on two free loopback ports, until it is dropped.
#[derive(Debug)]
pub struct Receiver {
    process: Process,
    scheme_and_host: &'static str,
    ports: Value,
    received: Arc<watch::Sender<Received>>,
}

impl Receiver {
    /// # Errors
    /// The Python OTLP receiver is not installed, or fails to start.
    pub fn start() -> Result<Self> {
        Self::spawn("http://127.0.0.1", &[])
    }

    /// Starts a receiver with TLS on its gRPC and HTTP ports. With `client_ca`, it requires a client certificate.
    ///
    /// # Errors
    /// As for [`Receiver::start`].
    pub fn start_tls(certificate: &Path, key: &Path, client_ca: Option<&Path>) -> Result<Self> {
        let files: Vec<_> = [certificate, key].into_iter().chain(client_ca).collect();
        Self::spawn("https://localhost", &files)
    }

    fn spawn(scheme_and_host: &'static str, files: &[&Path]) -> Result<Self> {
        let mut command = Client::Python.program("otlp_receiver")?;
        command.args(files).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.timed_spawn()?;
        let mut lines = BufReader::new(process.stdout.take().context("no output")?)
            .lines()
            .map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
        let ports = lines.next().context("the OTLP receiver did not start")?;
        let received = Arc::new(watch::Sender::new(Received::default()));
        let sender = Arc::clone(&received);
        thread::spawn(move || {
            for line in lines {
                sender.send_modify(|received| match line["is"].as_str() {
                    Some("span") => received.spans.push(Span::from_json(&line)),
                    Some("metric") => received.metrics.push(line),
                    Some("request") => received.requests.push(line),
                    _ => received.mode_changes += 1,
                });
            }
        });
        Ok(Self {
            process,
            scheme_and_host,
            ports,
            received,
        })
    }

    #[must_use]
    pub fn grpc_endpoint(&self) -> String {
        format!("{}:{}", self.scheme_and_host, self.ports["grpc"])
    }

    /// Returns the base URL, without `/v1/traces`.
    #[must_use]
    pub fn http_endpoint(&self) -> String {
        format!("{}:{}", self.scheme_and_host, self.ports["http"])
    }

    /// Sets how the receiver responds to exports, and waits until the new mode is in effect.
    ///
    /// # Errors
    /// The receiver has exited.
    pub async fn set_mode(&mut self, mode: Mode) -> Result<()> {
        let before = self.received.borrow().mode_changes;
        let stdin = self.process.stdin.as_mut().context("no input")?;
        stdin.write_all(format!("{mode:?}\n").to_lowercase().as_bytes())?;
        self.until(|received| (received.mode_changes > before).then_some(()))
            .await
    }

    /// Returns the spans received so far.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        self.received.borrow().spans.clone()
    }

    /// Returns the export requests so far, including those that were not accepted.
    #[must_use]
    pub fn requests(&self) -> Vec<Value> {
        self.received.borrow().requests.clone()
    }

    /// Waits until at least `count` received spans satisfy `matches`, and returns all matching spans.
    ///
    /// # Errors
    /// The wait times out; the error shows all spans.
    pub async fn await_spans(&self, count: usize, matches: impl Fn(&Span) -> bool) -> Result<Vec<Span>> {
        self.until(|received| {
            let found: Vec<_> = received.spans.iter().filter(|s| matches(s)).cloned().collect();
            (found.len() >= count).then_some(found)
        })
        .await
        .with_context(|| format!("the receiver has:\n{}", Trace { spans: self.spans() }))
    }

    /// Waits for a received span that satisfies `matches`, and returns it.
    ///
    /// # Errors
    /// As for [`Receiver::await_spans`].
    pub async fn await_span(&self, matches: impl Fn(&Span) -> bool) -> Result<Span> {
        Ok(self.await_spans(1, matches).await?.swap_remove(0))
    }

    /// Waits until the spans of one trace are `complete`.
    ///
    /// # Errors
    /// The wait times out; the error shows the trace.
    pub async fn await_trace(&self, trace_id: &str, complete: impl Fn(&Trace) -> bool) -> Result<Trace> {
        self.until(|received| Some(Trace::select(&received.spans, trace_id)).filter(&complete))
            .await
            .with_context(|| {
                format!(
                    "trace {trace_id} has:\n{}",
                    Trace::select(&self.spans(), trace_id)
                )
            })
    }

    /// Waits for a metric data point that satisfies `matches`, and returns the latest match.
    ///
    /// # Errors
    /// The wait times out.
    pub async fn await_metric(&self, matches: impl Fn(&Value) -> bool) -> Result<Value> {
        self.until(|received| received.metrics.iter().rfind(|m| matches(m)).cloned())
            .await
    }

    /// Waits for an export request that matches, and returns the latest one.
    ///
    /// # Errors
    /// The wait times out.
    pub async fn await_request(&self, matches: impl Fn(&Value) -> bool) -> Result<Value> {
        self.until(|received| received.requests.iter().rfind(|r| matches(r)).cloned())
            .await
    }

    async fn until<T>(&self, find: impl Fn(&Received) -> Option<T>) -> Result<T> {
        let mut changes = self.received.subscribe();
        in_time(async {
            loop {
                let found = find(&changes.borrow_and_update());
                if let Some(found) = found {
                    return Ok(found);
                }
                changes.changed().await?;
            }
        })
        .await?
    }
}
