//! Reading stored messages without a consumer.

mod bulk;
mod count;
pub(crate) mod fetch;
pub(crate) mod messages;
pub(crate) mod peek;
mod subjects;
mod surplus;
pub(crate) mod tail;
mod trace;
mod transactions;
pub(crate) mod watermarks;
