//! Requests of frontends that create, change, delete or describe streams and consumers.

mod consumer_control;
pub(crate) mod consumer_queries;
mod consumers;
mod create;
mod deletion;
mod epoch;
pub(crate) mod frontend_writes;
mod holds;
pub(crate) mod import;
pub(crate) mod jobs;
pub(crate) mod outbox;
mod retry;
mod schedules;
pub(crate) mod streams;
pub(crate) mod striped_lock;
pub(crate) mod survey;
mod tiers;
mod transactions;
pub(crate) mod turnover;
