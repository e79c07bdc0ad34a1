//! MQTT 3.1, 3.1.1 and 5.0: real clients, and each rule of the protocol packet by packet.

mod acknowledged;
mod clients;
mod cluster;
mod connect;
mod crash;
mod flow;
mod imported_users;
mod limits;
mod malformed;
mod nats;
mod operate;
mod permissions;
mod properties;
mod publish;
mod retained;
mod rumqttc_v4;
mod rumqttc_v5;
mod scram;
mod sessions;
mod shares;
mod subscriptions;
mod topics;
mod users;
mod users_file;
mod wills;
