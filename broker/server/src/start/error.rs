//! Startup errors and their exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use front_common::port::BindError;
use front_common::ports;
use mainstem_storage::StorageError;

use crate::exit::Exit;

/// The reason why the broker cannot start, or must restart.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Front(#[from] front_nats::StartError),
    #[error(transparent)]
    Ports(#[from] ports::StartError),
    #[error(transparent)]
    Admin(#[from] mainstem_monitoring::AdminError),
    #[error("cannot listen for cluster connections on {listen}: {source}")]
    ListenForNodes { listen: String, source: io::Error },
    #[error(
        "anyone who can reach the cluster port {0} could read and write all data: give all nodes the same `cluster.secret` or \
         `cluster.secret_file`, or set `cluster.tls`. If only trusted hosts can reach the port, set `cluster.insecure: true`"
    )]
    OpenClusterPort(SocketAddr),
    #[error("the data directory does not belong to the cluster in `cluster.peers`: {0}")]
    OtherCluster(String),
    #[error(
        "a forced recovery is scheduled, but most of `cluster.peers` are running as a cluster, whose clients this node would \
         split: stop those nodes, or remove them from `cluster.peers`. To cancel the recovery, delete the file `recover` in the \
         data directory"
    )]
    RecoveryBesideCluster,
    #[error(
        "the forced recovery was cancelled, because the file `recover` was deleted: start the node again"
    )]
    RecoveryCancelled,
    #[error("{what}: {source}")]
    File { what: String, source: io::Error },
    #[error("cannot start threads: {0}")]
    Threads(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] mainstem_net::tls::TlsError),
    #[error("{source}; {advice}")]
    Store { source: StorageError, advice: String },
    #[error("cannot start streams: {0}")]
    Streams(String),
    #[error("{0}")]
    Fixtures(String),
    #[error("{0}")]
    Issuer(mainstem_identity::IssuerError),
    #[error(transparent)]
    Telemetry(#[from] mainstem_otlp::BadSetting),
    #[error(transparent)]
    TieredStorage(#[from] mainstem_bucket::BadSetting),
    /// A cluster node has lost part of its data, and must not participate with the remainder.
    #[error("{} is damaged: {what}", .directory.display())]
    Damaged { what: String, directory: PathBuf },
    /// The store is intact, but must be reopened.
    #[error("the store must be reopened: {0}")]
    MustReopen(String),
}

impl StartError {
    pub fn exit(&self) -> Exit {
        match self {
            Self::Front(front_nats::StartError::Listen { source, .. })
            | Self::Ports(ports::StartError::Listen {
                error: BindError { source, .. },
                ..
            })
            | Self::ListenForNodes { source, .. } => Exit::from_bind_error(source),
            Self::Front(_)
            | Self::Ports(_)
            | Self::OpenClusterPort(_)
            | Self::OtherCluster(_)
            | Self::RecoveryBesideCluster
            | Self::Tls(_)
            | Self::Fixtures(_)
            | Self::Issuer(_)
            | Self::Telemetry(_)
            | Self::TieredStorage(_) => Exit::Config,
            Self::Admin(_) | Self::RecoveryCancelled => Exit::Unavailable,
            Self::File { .. } => Exit::CannotCreate,
            Self::Threads(_) => Exit::OsError,
            Self::Store {
                source: StorageError::Locked(_),
                ..
            } => Exit::Unavailable,
            Self::Store { .. } | Self::Streams(_) | Self::Damaged { .. } | Self::MustReopen(_) => {
                Exit::IoError
            }
        }
    }
}
