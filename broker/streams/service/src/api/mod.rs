//! Requests of frontends that create, change, delete or describe streams and consumers.

pub(crate) mod compaction;
mod consumer_control;
mod consumer_input;
pub(crate) mod consumer_queries;
mod consumers;
mod create;
pub(crate) mod deletion;
mod epoch;
pub(crate) mod frontend_writes;
mod holds;
pub(crate) mod import;
pub(crate) mod jobs;
pub(crate) mod outbox;
mod retry;
mod schedules;
mod shares;
pub(crate) mod streams;
pub(crate) mod striped_lock;
pub(crate) mod survey;
mod tiers;
pub(crate) mod turnover;
