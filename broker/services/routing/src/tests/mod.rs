//! Tests of the routing rules, on a standalone node in this process.

mod destinations;
mod fixture;
mod forwarding;
mod outcomes;
mod permissions;
mod publish;
