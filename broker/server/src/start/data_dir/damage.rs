//! Detects damaged data on a cluster node, and restarts the process without it.

use std::fs::{self, File};
use std::io;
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

/// Interval at which a damaged cluster node without peers checks whether it has gained any.
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Marker file of a directory that was rolled back.
const STALE_MARKER: &str = "stale";

pub(super) const ROLLED_BACK: &str = "data directory is stale: it was rolled back";

/// Records a rollback. The node may be restarted before it is rebuilt, and its peers may have lost the evidence by then.
pub(in crate::start) fn mark_stale(dir: &Path) {
    if let Err(error) = File::create(dir.join(STALE_MARKER)).and_then(|_| File::open(dir)?.sync_all()) {
        tracing::warn!("cannot mark {} as stale: {error}", dir.display());
    }
}

pub(super) fn is_marked_stale(dir: &Path) -> bool {
    dir.join(STALE_MARKER).exists()
}

pub(super) fn clear_stale_marker(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(STALE_MARKER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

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
        let Some(handles) = current_streams.get() else {
            current_streams.changed.notified().await;
            continue;
        };
        let mut rollback = handles.streams.controller().rollback_changes();
        if let Some(error) = restart_cause(&handles, options, is_clustered) {
            return error;
        }
        let lacks_peers = is_clustered && (*rollback.borrow() || store_damage(&handles.store).is_some());
        // Hold no handles between checks, because a reload may stop or replace the streams.
        drop(handles);
        tokio::select! {
            () = current_streams.changed.notified() => {}
            Ok(()) = rollback.changed() => {}
            () = tokio::time::sleep(PEER_POLL_INTERVAL), if lacks_peers => {}
        }
    }
}

fn restart_cause(handles: &StreamHandles, options: &Options, is_clustered: bool) -> Option<StartError> {
    if let Some(reason) = handles.store.reopen_reason() {
        return Some(StartError::MustReopen(reason.to_owned()));
    }
    let is_rolled_back = handles.streams.controller().is_rolled_back();
    let cause = store_damage(&handles.store).map(|damage| damage.to_string());
    let cause = cause.or_else(|| is_rolled_back.then(|| ROLLED_BACK.to_owned()));
    let what = cause.filter(|_| is_clustered && has_peers(options))?;
    let dir = crate::start::streams::store_dir(options);
    if is_rolled_back {
        mark_stale(&dir);
    }
    Some(StartError::Damaged { what, directory: dir })
}

/// Quarantines a cluster node's damaged data directory, and restarts the process without it.
pub(in crate::start) fn quarantine_and_restart(dir: &Path, log: &LogHandle) -> ExitCode {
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
