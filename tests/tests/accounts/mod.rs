//! Mappings, imports and exports, JWTs, the auth callout and system events.

pub mod issuing;
mod callout;
mod events;
mod imports;
mod jetstream;
mod mappings;
mod operator;
mod protocols;
mod resolver;
