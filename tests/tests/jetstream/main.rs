//! JetStream streams and consumers on a single node, tested through the client protocol. These tests share one binary, because
//! linking one per module takes longer than running them.

mod accounts;
mod acknowledged;
mod acks;
mod churn;
mod direct;
mod mistakes;
mod older;
mod pace;
mod pull;
mod push;
mod retention;
mod streams;
