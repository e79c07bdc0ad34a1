//! SEND frames and their receipts.

pub(crate) mod outcomes;
pub(crate) mod receipts;
pub(crate) mod send;
mod spans;
