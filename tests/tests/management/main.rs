//! The administration service: the admin API, its roles, and RabbitMQ's management API.

mod access;
mod clients;
mod cluster;
mod data;
mod rabbitmq;
mod resources;
mod support;
