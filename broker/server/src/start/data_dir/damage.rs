//! Detects damaged data on a cluster node, and restarts the process without it.

use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use mainstem_config::options::{ClusterOptions, Options};
use mainstem_storage::{Storage, StorageError};

use super::{peer_file, quarantine};
use crate::exit::Exit;
use crate::logging::LogHandle;
use crate::start::StartError;
use crate::start::streams::{CurrentStreams, StreamHandles};

/// Interval between checks for damage.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the node has known or configured peers, from which it can restore lost data. A node without peers keeps its damaged
/// data, and serves what is still readable.
pub(in crate::start) fn has_peers(options: &Options) -> bool {
    let cluster = &options.cluster;
    let has_configured_peers =
        || cluster.peers.len() > 1 || cluster.peers.iter().any(|peer| is_other_node(cluster, peer));
    cluster.listen.is_some()
        && (peer_file::has_any(&crate::start::streams::store_dir(options)) || has_configured_peers())
}

/// Whether `peer` certainly refers to another node. With a wildcard listener, any host name with the same port may be this node.
fn is_other_node(cluster: &ClusterOptions, peer: &str) -> bool {
    let own = [&cluster.listen, &cluster.advertise];
    let is_own = |own: &String| {
        let (host, port) = own.rsplit_once(':').unwrap_or((own, ""));
        let host = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_wildcard = host.is_ok_and(|ip| ip.is_unspecified());
        own == peer || (is_wildcard && peer.rsplit_once(':').is_some_and(|(_, theirs)| theirs == port))
    };
    !own.into_iter().flatten().any(is_own)
}

/// Returns the damage that made the store read-only, if any. A full disk is not damage.
pub(in crate::start) fn store_damage(store: &Storage) -> Option<StorageError> {
    store.read_only().filter(is_damage)
}

pub(in crate::start) fn is_damage(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::Damaged { .. } | StorageError::Truncated { .. }
    )
}

/// Resolves when the process must restart: the store rejects writes until it is reopened, or a cluster node with peers finds its
/// data damaged or rolled back. Peers are checked each time, since they may have joined after startup.
pub(in crate::start) async fn wait_for_restart_cause(
    current_streams: &CurrentStreams,
    options: &Options,
    is_clustered: bool,
) -> StartError {
    loop {
        // Hold no handles between checks, because a reload may stop or replace the streams.
        if let Some(error) = current_streams
            .get()
            .and_then(|handles| restart_cause(&handles, options, is_clustered))
        {
            return error;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn restart_cause(handles: &StreamHandles, options: &Options, is_clustered: bool) -> Option<StartError> {
    if let Some(reason) = handles.store.reopen_reason() {
        return Some(StartError::MustReopen(reason.to_owned()));
    }
    let rolled_back = "data directory is stale: it was rolled back";
    let cause = store_damage(&handles.store).map(|damage| damage.to_string());
    let cause = cause.or_else(|| {
        handles
            .streams
            .controller()
            .is_rolled_back()
            .then(|| rolled_back.to_owned())
    });
    let what = cause.filter(|_| is_clustered && has_peers(options))?;
    let dir = crate::start::streams::store_dir(options);
    Some(StartError::Damaged { what, directory: dir })
}

/// Quarantines a cluster node's damaged data directory, and restarts the process without it.
pub(in crate::start) fn quarantine_and_restart(what: &str, dir: &Path, log: &LogHandle) -> ExitCode {
    tracing::error!("{} is damaged: {what}", dir.display());
    let error = match quarantine::quarantine_dir(dir) {
        Ok(quarantined) => {
            tracing::error!(
                "damaged data directory quarantined as {}: nothing was deleted; this node will restart with \
                 a new node ID and resynchronize from its peers",
                quarantined.display()
            );
            log.flush();
            quarantine::restart_process()
        }
        Err(error) => error,
    };
    crate::fatal!("{}: {error}", dir.display());
    Exit::IoError.into()
}

/// Restarts the process with the same data directory, which is intact: RocksDB only rejects writes until it is reopened.
pub(in crate::start) fn restart_to_reopen(reason: &str, log: &LogHandle) -> ExitCode {
    tracing::warn!("restarting the broker to reopen its store: {reason}");
    log.flush();
    let error = quarantine::restart_process();
    crate::fatal!("cannot restart: {error}");
    Exit::IoError.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_peers_if_it_names_or_knows_others() {
        let dir = tempfile::tempdir().unwrap();
        let options = |listen: &str, peers: &[&str]| Options {
            data_dir: dir.path().to_owned(),
            cluster: ClusterOptions {
                listen: Some(listen.to_owned()),
                peers: peers.iter().map(|peer| (*peer).to_owned()).collect(),
                ..ClusterOptions::default()
            },
            ..Options::default()
        };
        let table: [(&str, &[&str], bool); 7] = [
            ("10.0.0.1:1", &[], false),
            ("10.0.0.1:1", &["10.0.0.1:1"], false),
            ("10.0.0.1:1", &["10.0.0.2:1"], true),
            ("0.0.0.0:1", &["n1:1"], false),
            ("[::]:1", &["n1:1"], false),
            ("0.0.0.0:1", &["n1:2"], true),
            ("0.0.0.0:1", &["n1:1", "n2:1"], true),
        ];
        for (listen, peers, expected) in table {
            assert_eq!(has_peers(&options(listen, peers)), expected, "{listen} {peers:?}");
        }
        let alone = options("10.0.0.1:1", &[]);
        let dir = crate::start::streams::store_dir(&alone);
        std::fs::create_dir_all(&dir).unwrap();
        peer_file::write(&dir, &[(2, "n2:1".to_owned())].into()).unwrap();
        assert!(has_peers(&alone));
    }
}
