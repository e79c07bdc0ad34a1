//! Open files: as many as the system allows. Some are kept for the store and other nodes, so that clients can not take them.

use std::sync::Arc;

use front_nats::config::NatsConfig;
use mainstem_config::options::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// Connections of other nodes and of monitoring, the log, and what threads wait on: so many, or an eighth of few files.
const OF_OTHERS: usize = 256;
/// What other nodes may open connections to at least: two nodes that come again before the old connections are gone.
const LEAST_OF_NODES: usize = 20;
/// One in so many of the clients' files is for connections that come or go: in a handshake, or told that there are too many.
const PASSING: usize = 16;
/// Connections beyond which nobody asks why there can not be more.
const MANY: usize = 65_536;

/// How the open files of the process are shared out.
pub(in crate::start) struct OpenFiles {
    /// What the process may have open.
    all: usize,
    /// What of it connections of clients may take, those that come or go included.
    of_clients: usize,
    /// Places for these, whichever port they came to.
    places: Arc<Semaphore>,
}

impl OpenFiles {
    /// Raises the limit of the process as far as it may, which Go does for nats-server.
    pub(in crate::start) fn raise(options: &Options) -> Self {
        let limit = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        };
        let current = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => limit.maximum,
            // The limit stays as it was.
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

    /// Places for the connections of all listeners together.
    pub(in crate::start) fn places(&self) -> Arc<Semaphore> {
        Arc::clone(&self.places)
    }

    /// Connections that other nodes may open.
    pub(in crate::start) fn of_nodes(&self) -> usize {
        (self.all / 8).clamp(LEAST_OF_NODES, OF_OTHERS)
    }

    /// Lowers the bound of connections to what there are files for.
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
        // 1,575 of the store, 256 of others, and one in 16 of the rest.
        assert_eq!(clients(65_536, true, 65_536), 59_724);
        assert_eq!(clients(65_536, false, 65_536), 61_200);
        // 0 is no bound.
        assert_eq!(clients(65_536, true, 0), 59_724);
        assert_eq!(clients(65_536, true, 100), 100);
        assert_eq!(clients(1024, true, 65_536), 601);
        // Clients get half of the files at least.
        assert_eq!(clients(200, true, 65_536), 94);
        assert_eq!(clients(2, true, 65_536), 1);
        assert_eq!(clients(usize::MAX, true, 65_536), 65_536);
    }
}
