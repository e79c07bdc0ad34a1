//! Live messages between the nodes of a cluster.
//!
//! This crate owns the links that carry the core's traffic for a peer ([`mainstem_core::Peer`]): interest, message batches and
//! forwarded runs. Each node has one outgoing link to each peer, and a receiver for that peer's link. It also owns peer
//! discovery, and the choice of the node that bootstraps a new cluster ([`Discovery`]). It must not depend on a messaging
//! protocol or on consensus: a cluster without a quorum still carries messages.
//!
//! **A link** opens with a request, sends the full interest, and then drains the peer's queue. It regularly sends a *fence*,
//! which the receiver acknowledges once its workers have processed everything before it. At most [`Options::window_bytes`] are
//! in flight, so a slow receiver backs up the sender's queue instead of its own memory. The acknowledgement also reveals lost
//! data, after which the link reopens. Two nodes are linked only if each reaches the other, since the interest of an
//! unreachable node is useless.

mod addresses;
mod bootstrap;
mod cluster;
mod codec;
mod inbound;
mod link;
mod outgoing;
mod probe;
mod snapshot;
mod urls;

pub use bootstrap::{Decision, Discovery};
pub use cluster::{Cluster, Options};
/// Exported only for the fuzz target; cargo-fuzz sets this flag.
#[cfg(fuzzing)]
pub use codec::check_round_trips;
pub use mainstem_transport::NodeId;
pub use probe::{RunningPeers, probe_peers};
pub use snapshot::PeerSnapshot;
pub use urls::ClientUrls;
