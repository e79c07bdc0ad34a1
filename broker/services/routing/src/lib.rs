//! Durable routing: decides which streams store a subject, and when its publisher may be acknowledged.
//!
//! Owns each account's routing table ([`Routes`]), the [`publish`] call of all frontends, the [`Forwarder`], the
//! [`Republisher`] and [`sources`]. It must not know any protocol's frames, nor about queues, sessions or topics: those
//! register a [`Destination`].

mod backlog;
mod capture;
mod checkpoint;
mod copies;
mod destination;
mod dispatch;
mod failures;
mod forward;
mod imports;
mod ingest;
mod lease;
mod links;
mod marks;
mod message;
mod outcomes;
mod owned_routes;
pub mod permissions;
mod pressure;
mod publish;
mod republish;
mod router;
mod routes;
pub mod sources;
pub mod supervisor;
mod table;
#[cfg(test)]
mod tests;
mod undeliverable;

use async_recursion::async_recursion as boxed;

pub use capture::Admission;
pub use checkpoint::Checkpoint;
pub use copies::{Committed, Copies};
pub use destination::{BoxFuture, Destination, Overflow, RouteSource, Sessions, Target};
pub use failures::{is_permanent, is_transient};
pub use forward::{ForwardError, ForwardedMessage, Forwarder};
pub use imports::{rewrite_headers, without_forged_info};
pub use ingest::{HeldMessage, Ingest, OnRefusal, Receipt};
pub use marks::Marks;
pub use message::Message;
pub use owned_routes::stream_routes;
pub use publish::{Ack, AuthorizedPublish, Publication, Sender, inject, publish, publish_live};
pub use republish::Republisher;
pub use router::Router;
pub use routes::Routes;
pub use undeliverable::{UNDELIVERABLE_STREAM, Undeliverable};
