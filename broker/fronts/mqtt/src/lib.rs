//! The MQTT frontend: versions 3.1, 3.1.1 and 5.0 on the routing core and on streams.
//!
//! Owns sessions, packet IDs, acknowledgements, wills and retained messages. A topic maps to a subject (`a/b` is `a.b`), so
//! clients of other protocols see the same messages. It must not depend on another frontend, or access the disk directly.
//!
//! Each account has three streams, which `mainstem-mqtt-store` maintains:
//! - `$MQTT_msgs` stores QoS 1 and 2 messages, once for all sessions.
//! - `$MQTT_rmsgs` stores retained messages, as the last message of each subject.
//! - `$MQTT_sess` stores persistent sessions.
//!
//! Deliberate deviation: a denied publish from a 3.x client is acknowledged as usual, because those versions have no negative
//! acknowledgement.

mod admin;
pub mod config;
mod connection;
mod consume;
mod error;
mod front;
mod publish;
mod serve;
mod session;

use async_recursion::async_recursion as boxed;

pub use admin::metrics::register;
pub use connection::Local;
pub use connection::in_process::{SessionLeader, SessionSummary};
pub use connection::workers::WorkerConnections;
pub use consume::deliveries::SharedDeliveries;
pub use error::CloseReason;
pub use front::Front;
pub use mainstem_streams::Error as StoreError;
pub use session::bridge_store::BridgeStore;
pub use wire_mqtt::Property;
