//! JetStream streams and consumers on a single node, tested through the client protocol. These tests share one binary, because
//! linking one per module takes longer than running them.

mod accounts;
mod acks;
mod bad_input;
mod churn;
mod direct;
mod durability;
mod many_consumers;
mod memory_plan;
mod older;
mod pacing;
mod pull;
mod push;
mod retention;
mod streams;
