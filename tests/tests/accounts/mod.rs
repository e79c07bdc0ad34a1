//! Tests subject mappings, account imports and exports, JWTs, the auth callout and system events.

mod callout;
mod events;
mod imports;
pub mod issuing;
mod jetstream;
mod mappings;
mod operator;
mod protocols;
mod resolver;
mod withdrawal;
