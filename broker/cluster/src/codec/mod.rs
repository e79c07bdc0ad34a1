//! The wire format of a link: each message is a version followed by records.
//!
//! Integers are LEB128, and byte strings are length-prefixed. Records are self-contained, except that an [`ACCOUNT`] record sets
//! the account for those after it. Input from a peer is untrusted: any bytes either decode or fail with an error.

mod decode;
mod encode;
#[cfg(fuzzing)]
mod fuzz;
mod packer;
mod request;
#[cfg(test)]
mod tests;

#[cfg(fuzzing)]
pub use fuzz::check_round_trips;

pub(crate) use decode::{Malformed, Record, decode};
pub(crate) use packer::Packer;
pub(crate) use request::{Request, Status};

/// Version of the link protocol. A peer with a different version is refused when it opens its link.
const VERSION: u8 = 1;

const ACCOUNT: u8 = 1;
const INTEREST: u8 = 2;
const RUN: u8 = 3;
const FORWARD: u8 = 4;
const NO_RESPONDERS: u8 = 5;
const URLS: u8 = 6;
const INTEREST_COMPLETE: u8 = 7;
const WEBSOCKET_URLS: u8 = 8;
/// A peer that knows this record also knows leaf links.
pub(crate) const LEAF_URLS: u8 = 9;

/// Flag bits for a record's optional fields and properties.
mod flag {
    pub(super) const QUEUE: u8 = 1;
    pub(super) const ORIGIN: u8 = 2;
    pub(super) const ROUTE: u8 = 4;
    pub(super) const SOLE_RECIPIENT: u8 = 8;
    pub(super) const TAPPED: u8 = 16;
    pub(super) const RETURNED: u8 = 32;
    pub(super) const DECLINED_PEERS: u8 = 64;
    pub(super) const LAST_OFFER: u8 = 128;
}
