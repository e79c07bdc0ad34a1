//! Token users, managed users and quotas.

mod backup;
mod console;
mod kafka;
mod managed;
mod oidc;
mod permissions;
mod quotas;
mod rabbitmq;
