//! The MQTT front: 3.1, 3.1.1 and 5.0 on the hot core and on streams.
//!
//! Owns sessions, their packet ids and acknowledgements, wills, and retained messages. A topic is a subject (`a/b` is `a.b`),
//! so clients of other protocols see the same messages. What is published with QoS 1 or 2 goes to the stream `$MQTT_msgs` of
//! the account, once for all sessions; retained messages are the last ones of their subjects in `$MQTT_rmsgs`, and sessions
//! that outlive their connections are messages of `$MQTT_sess`. It must never know another front, or a disk.
//!
//! Those streams and their maintenance are in `mainstem-mqtt-store`.
//!
//! Deliberate deviations:
//! - A client of 3.x that publishes what it may not is told that all is well, as it has no word for anything else.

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
