//! Routing destinations: this node's workers and its peers, each one bit of a 64-bit set.

/// A bit set of destinations: first this node's workers, then its peers.
pub type Destinations = u64;

pub const MAX_WORKERS: usize = 48;
/// Maximum number of other nodes that a node can be linked to.
pub const MAX_PEERS: usize = 16;

/// The bits of workers; the rest are peers.
pub(crate) const WORKER_MASK: Destinations = (1 << MAX_WORKERS) - 1;

/// Iterates over the destinations in a set, in ascending order.
#[inline]
pub(crate) fn each(mut set: Destinations) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let destination = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(destination)
    })
}

/// Whether the destination is a worker rather than a peer.
#[inline]
pub(crate) fn is_worker(destination: usize) -> bool {
    destination < MAX_WORKERS
}
