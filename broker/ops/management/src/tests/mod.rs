//! Tests of the administration rules, through both HTTP APIs of a standalone node in this process.

mod access;
mod admin_api;
mod errors;
mod fixture;
mod rabbitmq;
