//! Clients inside the broker process, which act for a principal. The HTTP gateway and fixtures use them.
//!
//! The MQTT, AMQP and STOMP clients talk to the real frontends over a pipe in memory, so this crate must not repeat a
//! protocol's rules. The NATS client is a connection of the core, because NATS itself cannot confirm a publish to all
//! destinations. Dropping a client disconnects it. After an error, connect again.

pub mod amqp;
mod error;
mod link;
mod message;
pub mod mqtt;
pub mod nats;
pub mod stomp;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_recursion::async_recursion as boxed;
use front_common::embedded::Embedded;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_net::Pipe;
use mainstem_routing::Router;
use mainstem_streams::{ClientOnlyNode, Streams};
use send_sync::SendSync;

pub use error::{Error, Kind, Result};
pub use message::{Headers, Inbox, Message, Verdict, buffer_limit};

/// Operation timeout. Longer than the frontends wait for a leader, so that their more specific errors arrive first.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Opens a connection to a frontend.
pub type Connector = Box<dyn Fn(Arc<Embedded>) -> Pipe + Send + Sync>;

/// The node's frontends and services, to which in-process clients connect.
#[derive(SendSync)]
pub struct Clients {
    pub node: Arc<Node>,
    pub access: Arc<Access>,
    pub mqtt: Connector,
    pub amqp: Connector,
    pub stomp: Connector,
    /// The current `nats.max_payload`.
    pub nats_max_payload: Box<dyn Fn() -> usize + Send + Sync>,
    pub streams: ArcSwapOption<Streams>,
    pub router: ArcSwapOption<Router>,
    /// Set only on a client-only node, which stores no streams.
    pub client_only: ArcSwapOption<ClientOnlyNode>,
}

async fn with_timeout<T>(operation: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(TIMEOUT, operation).await?
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn check_length(field: &str, length: usize, limit: usize) -> Result<()> {
    if length > limit {
        Err(Kind::Invalid.with_message(format!("{field} is longer than {limit} bytes")))
    } else {
        Ok(())
    }
}
