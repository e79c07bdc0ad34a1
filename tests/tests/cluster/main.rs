//! Tests of multi-process clusters. They share one test binary because linking each separately takes longer than some of the
//! tests.

mod addresses;
mod core;
mod damage;
mod formation;
mod guest;
mod harness;
mod journey;
mod links;
mod local;
mod moves;
mod nodes;
mod operations;
mod ready;
mod recover;
mod replication;
mod restart;
mod scale;
mod shared;
mod young;
mod zones;
