//! The known addresses of the other nodes.
//!
//! A node may have several: the configured one, the source of its connections, and those that other nodes use. A working address
//! is kept, so that learning another one never breaks a connection.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstem_transport::NodeId;
use tokio::time::Instant;

/// Maximum nodes tracked, and addresses per node.
const MAX_NODES: usize = 64;
const MAX_ADDRESSES: usize = 4;

/// Time that an unreachable address is tried before moving on to the next.
const TRY: Duration = Duration::from_secs(3);

/// A node that is not seen or reported for this long is forgotten. If it returns, it connects or other nodes report it.
const PATIENCE: Duration = Duration::from_secs(60);

/// The candidate addresses of each known node.
#[derive(Debug, Default)]
pub(crate) struct Places(BTreeMap<NodeId, Place>);

#[derive(Debug)]
struct Place {
    /// Never empty. The first address is the one in use.
    addresses: Vec<String>,
    /// The time at which the current address was selected or last worked.
    tried: Instant,
    /// The last time the node was seen or reported.
    noticed: Instant,
    is_connected: bool,
}

impl Places {
    /// Returns the address in use for each node.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, String> {
        let used = |place: &Place| place.addresses.first().cloned();
        let all = self.0.iter();
        all.filter_map(|(id, place)| Some((*id, used(place)?))).collect()
    }

    /// Updates each node's connection state, rotates the addresses of unreachable nodes, and forgets expired ones.
    pub(crate) fn look(&mut self, is_connected: impl Fn(NodeId) -> bool, now: Instant) {
        for (id, place) in &mut self.0 {
            place.is_connected = is_connected(*id);
            if place.is_connected {
                (place.tried, place.noticed) = (now, now);
            } else if now.duration_since(place.tried) > TRY {
                place.addresses.rotate_left(1);
                place.tried = now;
            }
        }
        self.0
            .retain(|_, place| now.duration_since(place.noticed) <= PATIENCE);
    }

    /// Records that the node responded at, or connected from, this address. Removes the address from other nodes that are
    /// disconnected.
    pub(crate) fn is_at(&mut self, id: NodeId, address: &str, now: Instant) {
        let mut is_shared = false;
        for (_, other) in self.0.iter_mut().filter(|(other, _)| **other != id) {
            if other.is_connected {
                is_shared |= other.addresses.first().is_some_and(|used| used == address);
            } else {
                other.addresses.retain(|known| known != address);
            }
        }
        self.0.retain(|_, place| !place.addresses.is_empty());
        if is_shared {
            // The address is shared by several nodes, any of which may respond, so treat it only as a hint.
            return self.may_be_at(id, address, now);
        }
        let Some(place) = self.place(id, address, now) else {
            return;
        };
        if place.addresses.first().is_some_and(|used| used == address) {
            return;
        }
        // A connected node keeps its current address. The new one goes second, in case that connection has already failed.
        let at = usize::from(place.is_connected);
        place.addresses.retain(|known| known != address);
        place.addresses.insert(at, address.to_owned());
        place.addresses.truncate(MAX_ADDRESSES);
        if at == 0 {
            place.tried = now;
        }
    }

    /// Records an address that another node reported, as the last candidate.
    pub(crate) fn may_be_at(&mut self, id: NodeId, address: &str, now: Instant) {
        if let Some(place) = self.place(id, address, now)
            && !place.addresses.iter().any(|known| known == address)
        {
            place.addresses.truncate(MAX_ADDRESSES - 1);
            place.addresses.push(address.to_owned());
        }
    }

    /// Marks a node as seen and returns its entry, creating it if needed. Returns `None` if `MAX_NODES` are already tracked.
    fn place(&mut self, id: NodeId, address: &str, now: Instant) -> Option<&mut Place> {
        if self.0.len() >= MAX_NODES && !self.0.contains_key(&id) {
            return None;
        }
        let place = self.0.entry(id).or_insert_with(|| Place {
            addresses: vec![address.to_owned()],
            tried: now,
            noticed: now,
            is_connected: false,
        });
        place.noticed = now;
        Some(place)
    }
}

/// Parses the nodes listed after the vote in a hello's `extra`, each as `[ID u64][length u16][address]`, little-endian. Stops at
/// the first malformed entry.
pub(crate) fn connected(extra: &[u8]) -> Vec<(NodeId, String)> {
    let mut nodes = Vec::new();
    let mut rest = extra.get(8..).unwrap_or_default();
    while let Some((id, behind)) = rest.split_first_chunk::<8>()
        && let Some((len, behind)) = behind.split_first_chunk::<2>()
        && let Some((address, behind)) = behind.split_at_checked(usize::from(u16::from_le_bytes(*len)))
        && let Ok(address) = std::str::from_utf8(address)
    {
        nodes.push((NodeId::from_le_bytes(*id), address.to_owned()));
        rest = behind;
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(places: &Places, id: NodeId) -> Option<String> {
        places.all().remove(&id)
    }

    #[test]
    fn a_hello_tells_of_others() {
        let mut extra = 7_u64.to_le_bytes().to_vec();
        for (id, address) in [(1_u64, "a:1"), (2, "bb:22")] {
            extra.extend_from_slice(&id.to_le_bytes());
            extra.extend_from_slice(&(address.len() as u16).to_le_bytes());
            extra.extend_from_slice(address.as_bytes());
        }
        assert_eq!(
            connected(&extra),
            [(1, "a:1".to_owned()), (2, "bb:22".to_owned())]
        );
        for at in 0..extra.len() {
            assert!(connected(&extra[..at]).len() < 2);
        }
    }

    #[test]
    fn an_address_that_leads_there_is_kept() {
        let (mut places, now) = (Places::default(), Instant::now());
        places.is_at(1, "n1:1", now);
        places.look(|_| true, now);
        places.is_at(1, "10.0.0.1:1", now);
        places.may_be_at(1, "localhost:1", now);
        places.look(|_| true, now + 2 * TRY);
        assert_eq!(at(&places, 1).as_deref(), Some("n1:1"));
        // The node moved to another address, and its old connection has now closed.
        let later = now + 4 * TRY;
        places.look(|_| false, later);
        assert_eq!(at(&places, 1).as_deref(), Some("10.0.0.1:1"));
        places.look(|_| false, later + TRY);
        assert_eq!(at(&places, 1).as_deref(), Some("10.0.0.1:1"), "it has its time");
        places.is_at(1, "10.0.0.9:1", later + TRY);
        assert_eq!(at(&places, 1).as_deref(), Some("10.0.0.9:1"));
    }

    #[test]
    fn who_is_replaced_is_forgotten() {
        let (mut places, now) = (Places::default(), Instant::now());
        places.is_at(6, "a:1", now);
        places.is_at(6, "10.0.0.1:1", now);
        places.is_at(8, "b:1", now);
        places.is_at(7, "a:1", now);
        assert_eq!(places.all().len(), 3, "it has another address");
        places.is_at(7, "10.0.0.1:1", now);
        assert_eq!(places.all().into_keys().collect::<Vec<_>>(), [7, 8]);
    }

    #[test]
    fn a_name_of_several_nodes_is_the_last_to_be_tried() {
        let (mut places, now) = (Places::default(), Instant::now());
        places.is_at(1, "all:1", now);
        places.look(|_| true, now);
        places.is_at(2, "10.0.0.2:1", now);
        places.is_at(2, "all:1", now);
        assert_eq!(at(&places, 1).as_deref(), Some("all:1"));
        assert_eq!(at(&places, 2).as_deref(), Some("10.0.0.2:1"));
    }

    #[test]
    fn who_is_silent_is_forgotten() {
        let (mut places, now) = (Places::default(), Instant::now());
        for id in 0..100 {
            places.may_be_at(id, &format!("n{id}:1"), now);
        }
        assert_eq!(places.all().len(), MAX_NODES);
        places.look(|id| id == 3, now + PATIENCE);
        places.look(|_| false, now + 2 * PATIENCE);
        assert_eq!(places.all().into_keys().collect::<Vec<_>>(), [3]);
        for port in 0..9 {
            places.may_be_at(3, &format!("n3:{port}"), now + 2 * PATIENCE);
        }
        assert_eq!(places.0[&3].addresses.len(), MAX_ADDRESSES);
    }
}
