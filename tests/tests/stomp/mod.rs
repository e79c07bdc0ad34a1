//! STOMP tests, using raw frames and stomp.py.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod arguments;
mod clients;
mod cluster;
mod compatibility;
mod connect;
mod delivery_limit;
mod full_dead_letter_queue;
mod queues;
mod selectors;
mod topics;
mod transactions;
