//! The process's interface to the operating system: resource limits, signals, systemd, and the pid and ports files.

pub(super) mod files;
pub(super) mod memory;
pub(super) mod open_files;
pub(super) mod signals;
pub(super) mod systemd;
