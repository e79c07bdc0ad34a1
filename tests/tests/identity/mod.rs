//! Tests OIDC token logins, API-managed users and quotas.

mod admin_roles;
mod backup;
mod console;
mod kafka;
mod managed;
pub mod oidc;
mod permissions;
mod provisioning;
mod quota_shares;
mod quota_turns;
mod quotas;
mod rabbitmq;
pub(crate) mod rabbitmq_tags;
