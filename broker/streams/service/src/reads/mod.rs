//! Reading stored messages without a consumer.

mod count;
pub(crate) mod fetch;
pub(crate) mod messages;
pub(crate) mod peek;
mod surplus;
pub(crate) mod tail;
mod trace;
pub(crate) mod watermarks;
