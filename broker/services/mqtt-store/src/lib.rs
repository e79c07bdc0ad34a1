//! MQTT's stored state: sessions, their messages, retained values and wills, in each account's `$MQTT_*` streams.
//!
//! Owns the formats of the rows, lookups and takeovers across nodes, expiry, retention, the route by which other protocols'
//! messages reach sessions, and the operators' listings. It must not depend on a frontend, parse packets or hold a connection:
//! it reaches live clients through [`Connections`] and [`admin::Frontend`].

pub mod admin;
mod backlog_limit;
pub mod claims;
mod cleanup;
mod expiry;
mod feed;
pub mod fence;
mod index;
pub mod journal;
mod liveness;
pub mod lookup;
mod maintenance;
pub mod message;
mod needs;
pub mod outcomes;
pub mod presence;
pub mod publish;
pub mod record;
mod remote;
pub mod resends;
mod rest;
mod retention;
mod route;
pub mod shared_groups;
pub mod store;
pub mod subscription;
mod subscription_start;
mod tables;
pub mod takeover;
pub mod will;
mod wills;

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use mainstem_core::account::AccountId;

use crate::message::Message;
use crate::outcomes::TicketOutcome;

/// The frontend's live connections. Each method is called on a worker, and concerns only that worker's connections.
pub trait Connections: Sync {
    /// Offers newly stored messages to their subscribers. `next` is the sequence at which the feed continues.
    fn dispatch_messages(&self, account: AccountId, messages: &[Arc<Message>], next: u64);

    /// Reports the outcomes of the connections' writes.
    fn on_outcomes(&self, outcomes: &[TicketOutcome]);

    /// Closes a connection whose session another connection is taking over.
    fn close_for_takeover(&self, conn: u64);

    /// Refreshes this worker's members of shared subscriptions. With `reset_requests`, their outstanding pull requests may have
    /// been lost.
    fn refresh_shared_members(&self, reset_requests: bool);
}
