//! Monitoring, metrics and health checks over HTTP.
//!
//! This crate knows no messaging protocol: the frontends and the server add endpoints, metric sources and health checks to a
//! [`Registry`], which [`serve`] exposes. The crate itself provides `/` (an index), `/healthz`, `/metrics` (Prometheus text) and
//! process metrics.
//!
//! Everything is bounded: connections, concurrent requests, the size of a request head, an endpoint's run time and a
//! connection's age (see [`limits`]). A slow reader holds one slot for at most [`limits::MAX_CONNECTION_AGE`] plus
//! [`limits::LINGER`], and is then disconnected.

pub mod config;
mod error;
mod health;
mod index;
pub mod limits;
mod listener;
pub mod metrics;
mod offload;
pub mod process;
mod registry;
mod reply;
mod request;
mod site;

use std::future::Future;
use std::pin::Pin;

pub use error::AdminError;
pub use health::{HealthCheck, Unhealthy};
pub use listener::{MonitoringServer, serve};
pub use registry::{Handler, Registry, RequestCounts, handler};
pub use reply::Reply;
pub use request::{BadQuery, Query, Request};

/// A boxed future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
