//! Serves an axum router as a frontend: connections, limits, authentication, origin checks and forwarding between nodes.
//!
//! An API supplies an [`App`], whose handlers extract the [`Caller`]. This crate must never know an API's routes.

mod administration;
mod app;
mod body;
mod caller;
mod config;
mod connection;
mod content;
mod event_stream;
mod forward;
mod front;
mod login;
mod metrics;
mod origin;
mod parsed;
mod socket;
mod trace_context;

use async_recursion::async_recursion as boxed;

pub use administration::{LoggedIn, PublicRequest, RequestActor, SESSION_COOKIE, Sessions, cookie};
pub use app::{App, Rejection};
pub use caller::Caller;
pub use config::{Api, HttpConfig};
pub use content::{JsonScanner, media_type, negotiate, parse_json};
pub use event_stream::EVENT_STREAM;
pub use forward::{ForwardError, Relay, identity};
pub use front::Front;
pub use front_common::responses::ReadPermit;
pub use metrics::Metrics;
pub use parsed::charge_json;
pub use trace_context::trace_context;
