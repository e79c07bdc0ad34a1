//! Raises the open file limit, and reserves descriptors for the store and for peers, so that clients cannot exhaust them.

use std::sync::Arc;

use front_nats::config::NatsConfig;
use mainstem_config::options::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// Descriptors reserved for peers, monitoring, the log and the runtimes. With a low limit, one eighth of it is reserved instead.
const RESERVED_FILES: usize = 256;
/// Minimum limit on inbound peer connections: enough for two nodes to reconnect before their old connections have closed.
const MIN_PEER_CONNECTIONS: usize = 20;
/// One in this many client descriptors is reserved for transient connections: those in a handshake, or being refused at the
/// connection limit.
const TRANSIENT_DIVISOR: usize = 16;
/// No warning is logged if the connection limit is at least this high.
const WARN_BELOW_CONNECTIONS: usize = 65_536;

/// The process's budget of file descriptors.
pub(in crate::start) struct OpenFiles {
    /// The process's open file limit.
    limit_files: usize,
    /// The share for client connections, including transient ones.
    client_files: usize,
    /// One permit per client connection, shared by all listeners.
    permits: Arc<Semaphore>,
}

impl OpenFiles {
    /// Raises the soft limit to the hard limit, as the Go runtime does for nats-server.
    pub(in crate::start) fn raise(options: &Options) -> Self {
        let limit = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        };
        let current = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => limit.maximum,
            // The limit is unchanged.
            Err(_) => limit.current,
        };
        let limit_files = current.and_then(|files| usize::try_from(files).ok());
        Self::partition(limit_files.unwrap_or(usize::MAX), options.streams.enabled)
    }

    fn partition(limit_files: usize, has_store: bool) -> Self {
        let store_files = if has_store {
            usize::try_from(mainstem_storage::open_files(limit_files as u64)).unwrap_or(usize::MAX)
        } else {
            0
        };
        let reserved = store_files.saturating_add(RESERVED_FILES.min(limit_files / 8));
        let client_files = (limit_files - reserved.min(limit_files / 2)).min(Semaphore::MAX_PERMITS);
        Self {
            limit_files,
            client_files,
            permits: Arc::new(Semaphore::new(client_files)),
        }
    }

    /// Returns the connection permits that all listeners share.
    pub(in crate::start) fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// Returns the limit on inbound connections from peers.
    pub(in crate::start) fn max_peer_connections(&self) -> usize {
        (self.limit_files / 8).clamp(MIN_PEER_CONNECTIONS, RESERVED_FILES)
    }

    /// Lowers `max_connections` to the number of available descriptors.
    pub(in crate::start) fn cap_connections(&self, nats: &mut NatsConfig) {
        let available = (self.client_files - self.client_files / TRANSIENT_DIVISOR).max(1);
        let wanted = match nats.max_connections {
            0 => usize::MAX,
            connections => connections,
        };
        if available >= wanted {
            return;
        }
        nats.max_connections = available;
        if available < wanted.min(WARN_BELOW_CONNECTIONS) {
            tracing::warn!(
                "client connections limited to {available}: the open file limit is {}, of which {} are reserved \
                 for storage and cluster connections; raise the hard limit (ulimit -Hn, systemd \
                 LimitNOFILE=, docker --ulimit) to allow more",
                self.limit_files,
                self.limit_files - self.client_files
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clients(limit_files: usize, has_store: bool, configured: usize) -> usize {
        let mut nats = NatsConfig {
            max_connections: configured,
            ..NatsConfig::default()
        };
        OpenFiles::partition(limit_files, has_store).cap_connections(&mut nats);
        nats.max_connections
    }

    #[test]
    fn all_listeners_share_the_permits() {
        let files = OpenFiles::partition(1024, true);
        let permits = files.permits().available_permits();
        let _taken = files.permits().try_acquire_owned();
        assert_eq!(files.permits().available_permits(), permits - 1);
    }

    #[test]
    fn client_limit_excludes_reserved_descriptors() {
        assert_eq!(clients(1 << 20, true, 65_536), 65_536);
        // The limit minus 1,703 descriptors for the store, 256 reserved ones, and one in 16 of the rest.
        assert_eq!(clients(65_536, true, 65_536), 59_604);
        assert_eq!(clients(65_536, false, 65_536), 61_200);
        // 0 means no limit.
        assert_eq!(clients(65_536, true, 0), 59_604);
        assert_eq!(clients(65_536, true, 100), 100);
        assert_eq!(clients(1024, true, 65_536), 603);
        // Clients get at least half of the descriptors.
        assert_eq!(clients(200, true, 65_536), 94);
        assert_eq!(clients(2, true, 65_536), 1);
        assert_eq!(clients(usize::MAX, true, 65_536), 65_536);
    }
}
