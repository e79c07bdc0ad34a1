//! Delays the rebuild of a damaged cluster node until the Raft groups have a quorum without it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mainstem_config::options::Options;
use mainstem_core::retry::LogThrottle;
use mainstem_monitoring::{MonitoringServer, Registry, Reply, Unhealthy, handler};
use mainstem_streams::RebuildBlocked;
use mainstem_transport::{Hello, Transport};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::admission_files::SavedRules;
use super::{identity, peer_file};
use crate::start::{StartError, cluster, monitoring, node_name};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Timeout for finding the running peers, and again for connecting to them.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Interval at which an unchanged reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Waits until the node may give up the damaged directory `dir`. The broker must have stopped.
pub(in crate::start) async fn wait_for_quorums(options: &Options, dir: &Path) -> Result<(), StartError> {
    let node = identity::stored_id(dir);
    // With a new ID and no address, the peers neither take this transport for a member nor connect to it.
    let transport = Transport::new(mainstem_transport::Options {
        node_id: identity::random_id(),
        name: node_name::announced(options),
        ..cluster::transport_options(&options.cluster)?
    });
    // Only this node's own cluster can tell whether its data is still needed.
    transport.update_admission_rules(|rules| rules.identity.cluster_id = SavedRules::read(dir).cluster_id);
    let mut addresses: BTreeSet<String> = peer_file::read(dir).into_values().collect();
    addresses.extend(options.cluster.peers.iter().cloned());
    let addresses = Vec::from_iter(addresses);
    let reason = watch::Sender::new(RebuildBlocked::Metadata);
    let _probes = serve_probes(options, reason.subscribe()).await?;
    let mut throttle = LogThrottle::default();
    loop {
        connect(&transport, &addresses).await;
        let Err(blocked) = mainstem_streams::check_rebuild(&transport, node).await else {
            return Ok(());
        };
        if reason.send_replace(blocked.clone()) != blocked {
            throttle = LogThrottle::default();
        }
        if throttle.should_log(LOG_INTERVAL) {
            tracing::error!(
                "waiting to rebuild this node, and keeping its data in place: {blocked}. Start the nodes that are \
                 offline; `mainstem cluster status` lists the streams without a leader. To rebuild regardless, stop \
                 this node, move {} aside, and start it",
                dir.display()
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Connects to the nodes that are running now.
async fn connect(transport: &Arc<Transport>, addresses: &[String]) {
    let running =
        mainstem_cluster::probe_peers(transport, addresses, &Hello::default(), CONNECT_TIMEOUT).await;
    transport.set_peers(running.nodes);
    let connected = async {
        while !transport.peers().iter().all(|peer| peer.is_connected) {
            sleep(CONNECT_POLL_INTERVAL).await;
        }
    };
    // A peer that is not connected in time does not count toward a quorum.
    let _ = timeout(CONNECT_TIMEOUT, connected).await;
}

/// Reports the node as unhealthy but alive, because a restart would not help.
async fn serve_probes(
    options: &Options,
    reason: watch::Receiver<RebuildBlocked>,
) -> Result<MonitoringServer, StartError> {
    let unhealthy = handler(move |_| {
        let reason = format!("the data directory is damaged, and {}", *reason.borrow());
        async move { Err::<Reply, _>(Unhealthy::unavailable(reason)) }
    });
    let mut registry = Registry::new();
    registry.route("/healthz", Arc::clone(&unhealthy));
    registry.route("/readyz", unhealthy);
    registry.route("/livez", handler(|_| async { Reply::healthy() }));
    let tls = monitoring::tls(options)?.map(|tls| watch::channel(tls).1);
    let server = mainstem_monitoring::serve(&options.admin, tls, registry, std::future::pending()).await?;
    if let Some(addr) = server.addr {
        tracing::info!("serving only health probes on {addr}");
    }
    Ok(server)
}
