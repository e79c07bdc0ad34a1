//! The administration service: the admin API, its roles, and RabbitMQ's management API.

pub mod access;
mod audit;
mod budget;
mod clients;
mod cluster;
mod command_output;
pub mod commands;
mod data;
mod definitions;
mod editing;
mod health_checks;
mod history;
mod internal_streams;
mod lag;
mod limits;
mod live;
mod node_name;
mod nouns;
mod queue_peek;
mod rabbitmq;
mod resources;
mod share_groups;
mod sharing;
mod stuck;
pub mod support;
mod verbs;
mod versions;
