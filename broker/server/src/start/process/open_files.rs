//! Raises the open file limit, and reserves descriptors for the store and for peers, so that clients cannot exhaust them.

use std::sync::Arc;

use front_nats::config::NatsConfig;
use mainstem_config::options::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// Descriptors reserved for peers, monitoring, the log and the runtimes. With a low limit, one eighth of it is reserved instead.
const OF_OTHERS: usize = 256;
/// Minimum limit on inbound peer connections: enough for two nodes to reconnect before their old connections have closed.
const LEAST_OF_NODES: usize = 20;
/// One in this many client descriptors is reserved for transient connections: those in a handshake, or being refused at the
/// connection limit.
const PASSING: usize = 16;
/// No warning is logged if the connection limit is at least this high.
const MANY: usize = 65_536;

/// The process's budget of file descriptors.
pub(in crate::start) struct OpenFiles {
    /// The process's open file limit.
    all: usize,
    /// The share for client connections, including transient ones.
    of_clients: usize,
    /// One permit per client connection, shared by all listeners.
    places: Arc<Semaphore>,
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
        let all = current.and_then(|files| usize::try_from(files).ok());
        Self::share(all.unwrap_or(usize::MAX), options.streams.enabled)
    }

    fn share(all: usize, stores: bool) -> Self {
        let of_store = match stores {
            true => usize::try_from(mainstem_storage::open_files(all as u64)).unwrap_or(usize::MAX),
            false => 0,
        };
        let kept = of_store.saturating_add(OF_OTHERS.min(all / 8));
        let of_clients = (all - kept.min(all / 2)).min(Semaphore::MAX_PERMITS);
        Self {
            all,
            of_clients,
            places: Arc::new(Semaphore::new(of_clients)),
        }
    }

    /// Returns the connection permits that all listeners share.
    pub(in crate::start) fn places(&self) -> Arc<Semaphore> {
        Arc::clone(&self.places)
    }

    /// Returns the limit on inbound connections from peers.
    pub(in crate::start) fn of_nodes(&self) -> usize {
        (self.all / 8).clamp(LEAST_OF_NODES, OF_OTHERS)
    }

    /// Lowers `max_connections` to the number of available descriptors.
    pub(in crate::start) fn bound(&self, nats: &mut NatsConfig) {
        let most = (self.of_clients - self.of_clients / PASSING).max(1);
        let wanted = match nats.max_connections {
            0 => usize::MAX,
            connections => connections,
        };
        if most >= wanted {
            return;
        }
        nats.max_connections = most;
        if most < wanted.min(MANY) {
            tracing::warn!(
                "client connections limited to {most}: the open file limit is {}, of which {} are reserved \
                 for storage and cluster connections; raise the hard limit (ulimit -Hn, systemd \
                 LimitNOFILE=, docker --ulimit) to allow more",
                self.all,
                self.all - self.of_clients
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clients(all: usize, stores: bool, configured: usize) -> usize {
        let mut nats = NatsConfig {
            max_connections: configured,
            ..NatsConfig::default()
        };
        OpenFiles::share(all, stores).bound(&mut nats);
        nats.max_connections
    }

    #[test]
    fn all_listeners_share_the_places() {
        let files = OpenFiles::share(1024, true);
        let places = files.places().available_permits();
        let _taken = files.places().try_acquire_owned();
        assert_eq!(files.places().available_permits(), places - 1);
    }

    #[test]
    fn clients_get_what_the_store_and_nodes_leave() {
        assert_eq!(clients(1 << 20, true, 65_536), 65_536);
        // Minus 1,575 for the store, 256 reserved, and one in 16 of the rest.
        assert_eq!(clients(65_536, true, 65_536), 59_724);
        assert_eq!(clients(65_536, false, 65_536), 61_200);
        // 0 means no limit.
        assert_eq!(clients(65_536, true, 0), 59_724);
        assert_eq!(clients(65_536, true, 100), 100);
        assert_eq!(clients(1024, true, 65_536), 601);
        // Clients get at least half of the descriptors.
        assert_eq!(clients(200, true, 65_536), 94);
        assert_eq!(clients(2, true, 65_536), 1);
        assert_eq!(clients(usize::MAX, true, 65_536), 65_536);
    }
}
