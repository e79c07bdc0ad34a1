//! Requests of frontends that create, change, delete or describe streams and consumers.

mod again;
mod consumer_control;
mod consumers;
mod create;
mod deletion;
mod epoch;
mod holds;
pub(crate) mod import;
pub(crate) mod inquiries;
mod ledger;
pub(crate) mod outbox;
pub(crate) mod own;
mod schedules;
pub(crate) mod streams;
pub(crate) mod survey;
pub(crate) mod turns;
