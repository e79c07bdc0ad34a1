//! Streams and consumers of one broker, as clients see them. One program: linking each by itself takes longer than the tests.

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
