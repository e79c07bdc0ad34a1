//! JetStream features on three replicas: through a follower, and across failover, stream moves and crashes.

mod advisories;
mod backup;
mod batches;
mod clock;
mod compression;
mod consumers;
mod migrate;
mod republish;
mod sources;
mod support;
mod timed;
mod wrong_clock_forwarding;
