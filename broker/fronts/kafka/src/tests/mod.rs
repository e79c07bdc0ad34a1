//! Tests of the frontend's rules, on a standalone node in this process. Error codes, resource types and operations are written
//! as the numbers in Kafka's protocol guide.

mod addresses;
mod admin;
mod client;
mod colocation;
mod connection;
mod fetch_sessions;
mod fixture;
mod identity;
mod records;
