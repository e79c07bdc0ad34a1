//! Tests of multi-process clusters. They share one test binary because linking each separately takes longer than some of the
//! tests.

mod addresses;
pub mod admission;
mod client_only;
mod consistency;
mod core;
mod damage;
mod departures;
mod formation;
mod harness;
mod hung_disk;
mod late_node;
mod links;
mod local;
mod lost_deliveries;
mod maintenance;
mod memory_streams;
mod message_trace;
mod moves;
mod nodes;
mod operations;
mod queue_groups;
mod ready;
mod recover;
mod replication;
mod restart;
mod scale;
mod shared;
mod spread;
mod status;
mod zones;
