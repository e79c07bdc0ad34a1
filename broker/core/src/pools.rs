//! Sizes of the thread pools.

/// Configured thread pool sizes. For each that is 0, its method derives a default from the number of cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pools {
    pub cores: usize,
    pub service_threads: usize,
    pub stream_threads: usize,
    pub reader_threads: usize,
    pub compute_threads: usize,
    pub storage_jobs: usize,
    pub stream_groups: usize,
}

impl Pools {
    /// Returns the configured or detected number of cores. Detection honors the CPU affinity mask and cgroup quotas.
    pub fn cores(&self) -> usize {
        configured_or_default(self.cores, || {
            std::thread::available_parallelism().map_or(1, usize::from)
        })
    }

    pub fn service_threads(&self) -> usize {
        configured_or_default(self.service_threads, || self.cores().max(2))
    }

    /// Returns the number of threads that run stream groups. A standalone node with at most two cores defaults to one: a second
    /// only adds context switches, and 16 synchronous publishers are a sixth faster without it. A cluster node defaults to at
    /// least two, so that a busy group does not delay the heartbeats of others.
    pub fn stream_threads(&self, is_clustered: bool) -> usize {
        configured_or_default(self.stream_threads, || match self.cores() {
            ..=2 if !is_clustered => 1,
            cores => cores.max(2),
        })
    }

    /// Returns the number of storage reader threads. They mostly wait for the disk, so the default is at least four even with
    /// fewer cores.
    pub fn reader_threads(&self) -> usize {
        configured_or_default(self.reader_threads, || self.cores().max(4))
    }

    /// Returns the size of each of the two CPU-bound pools: password hashing and schema processing.
    pub fn compute_threads(&self) -> usize {
        configured_or_default(self.compute_threads, || (self.cores() / 2).max(2))
    }

    pub fn storage_jobs(&self) -> usize {
        configured_or_default(self.storage_jobs, || (self.cores() / 2).max(2))
    }

    /// Raft groups of a standalone node. Each can keep two threads busy: one stores while another delivers.
    pub fn stream_groups(&self) -> usize {
        configured_or_default(self.stream_groups, || self.cores().div_ceil(2))
    }
}

fn configured_or_default(configured: usize, derive: impl FnOnce() -> usize) -> usize {
    if configured == 0 { derive() } else { configured }
}
