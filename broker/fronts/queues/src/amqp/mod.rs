//! What AMQP 0-9-1 and AMQP 1.0 share: one port with its settings and counters, logins, and RabbitMQ's rules for declarations.

pub mod config;
pub mod declarations;
mod encoder;
pub mod header_cache;
pub mod login;
pub mod presence;
mod requeues;

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use front_common::Connection;
use front_common::connection_registry::InspectSession;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use mainstem_core::retry::LogThrottle;
use mainstem_queues::operations::OperationError;
use parking_lot::Mutex;
use wire_amqp::ReplyCode;

use self::config::AmqpConfig;
pub use self::encoder::NO_ENCODER;
pub use self::requeues::RecentRequeues;
use crate::count;
use crate::publish::PublishHost;

/// Limit on the total size of the `CC` and `BCC` routing keys. Each counts one extra byte, so that empty keys are limited too,
/// since every key is routed separately.
pub const MAX_EXTRA_KEYS_BYTES: usize = 16 << 10;
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// A session of either AMQP version.
pub trait AmqpSession:
    PublishHost<Config = AmqpConfig, State = State> + InspectSession<Close: PartialEq>
{
}

/// The state that all AMQP connections share.
#[derive(Default)]
pub struct State {
    /// The name of this node, once the server has registered the frontend.
    pub node_name: OnceLock<String>,
    pub recent_requeues: RecentRequeues,
    /// Channels, sessions and links that the broker has ended with an error.
    pub channel_errors: AtomicU64,
    /// Messages that were not routed to any queue.
    pub unroutable: AtomicU64,
    /// Publishes without confirms that a destination may not have stored.
    pub unconfirmed_failures: AtomicU64,
    unconfirmed_log: Mutex<LogThrottle>,
}

impl State {
    /// Counts and logs the failure of a publish without a confirm. The publisher may have disconnected.
    pub fn record_unconfirmed_failure(&self, conn_id: u64, error: &dyn std::fmt::Display) {
        count(&self.unconfirmed_failures);
        if self.unconfirmed_log.lock().should_log(FAILURE_LOG_INTERVAL) {
            tracing::warn!(
                cid = conn_id,
                "failed to store an AMQP message that was published without confirms: {error}"
            );
        }
    }
}

/// Checks that a connection with this many `consumers` may start another.
pub fn check_consumer_limit<S: AmqpSession>(
    connection: &Connection<S>,
    conn: &Conn,
    consumers: usize,
) -> Result<(), OperationError> {
    let refuse = |text| Err(OperationError::new(ReplyCode::NOT_ALLOWED, text));
    if !conn.allows_subscription(consumers) {
        return refuse("too many consumers (the JWT's subs limit)");
    }
    if consumers >= connection.local.front.config.load().max_consumers {
        Limit::AmqpConsumers.report("refused a consumer");
        return refuse("too many consumers (amqp.max_consumers)");
    }
    Ok(())
}
