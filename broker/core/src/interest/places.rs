//! Routing destinations: this node's workers and its peers, each one bit of a 64-bit set.

/// A bit set of destinations: first this node's workers, then its peers.
pub type Places = u64;

pub const MAX_WORKERS: usize = 48;
/// Maximum number of other nodes that a node can be linked to.
pub const MAX_PEERS: usize = 16;

/// The bits of workers; the rest are peers.
pub(crate) const WORKERS: Places = (1 << MAX_WORKERS) - 1;

/// Iterates over the destinations in a set, in ascending order.
#[inline]
pub(crate) fn each(mut places: Places) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let place = (places != 0).then(|| places.trailing_zeros() as usize)?;
        places &= places - 1;
        Some(place)
    })
}

/// Whether the destination is a worker rather than a peer.
#[inline]
pub(crate) fn is_worker(place: usize) -> bool {
    place < MAX_WORKERS
}
