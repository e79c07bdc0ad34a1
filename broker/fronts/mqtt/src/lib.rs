//! The MQTT front: 3.1, 3.1.1 and 5.0 on the hot core and on streams.
//!
//! Owns sessions, their packet ids and acknowledgements, wills, and retained messages. A topic is a subject (`a/b` is `a.b`),
//! so clients of other protocols see the same messages. What is published with QoS 1 or 2 goes to the stream `$MQTT_msgs` of
//! the account, once for all sessions; retained messages are the last ones of their subjects in `$MQTT_rmsgs`, and sessions
//! that outlive their connections are messages of `$MQTT_sess`. It must never know another front, or a disk.
//!
//! Deliberate deviations:
//! - A client of 3.x that publishes what it may not is told that all is well, as it has no word for anything else.

mod client;
pub mod config;
mod connect;
mod connection;
mod elsewhere;
mod encoder;
mod error;
mod feed;
mod filter_index;
mod front;
mod groups;
mod hello;
mod inbound;
mod inside;
mod keeper;
mod leave;
mod limit;
mod login;
mod lookup;
mod message;
mod metrics;
mod missed;
mod operate;
mod outbox;
mod publish;
mod reading;
mod record;
mod requests;
mod retained;
mod route;
mod saved;
mod scram;
mod serve;
mod session;
mod shares;
mod store;
mod storing;
mod subscribe;
mod takeover;
mod tickets;
mod waiting;
mod will;

use async_recursion::async_recursion as boxed;

pub use connection::Local;
pub use error::CloseReason;
pub use front::Front;
pub use inside::{Keeper, Kept};
pub use metrics::register;
pub use operate::Operator;
pub use store::Store;
pub use tickets::Tickets;
