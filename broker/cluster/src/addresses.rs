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
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);

/// A node that is not seen or reported for this long is forgotten. If it returns, it connects or other nodes report it.
const NODE_EXPIRY: Duration = Duration::from_secs(60);

/// The candidate addresses of each known node.
#[derive(Debug, Default)]
pub(crate) struct AddressBook(BTreeMap<NodeId, NodeAddresses>);

#[derive(Debug)]
struct NodeAddresses {
    /// Never empty. The first address is the one in use.
    addresses: Vec<String>,
    /// The time at which the current address was selected or last worked.
    tried_at: Instant,
    /// The last time the node was seen or reported.
    seen_at: Instant,
    is_connected: bool,
}

impl AddressBook {
    /// Returns the address in use for each node.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, String> {
        let used = |entry: &NodeAddresses| entry.addresses.first().cloned();
        let all = self.0.iter();
        all.filter_map(|(id, entry)| Some((*id, used(entry)?))).collect()
    }

    /// Updates each node's connection state, rotates the addresses of unreachable nodes, and forgets expired ones.
    pub(crate) fn refresh(&mut self, is_connected: impl Fn(NodeId) -> bool, now: Instant) {
        for (id, entry) in &mut self.0 {
            entry.is_connected = is_connected(*id);
            if entry.is_connected {
                (entry.tried_at, entry.seen_at) = (now, now);
            } else if now.duration_since(entry.tried_at) > ADDRESS_TIMEOUT {
                entry.addresses.rotate_left(1);
                entry.tried_at = now;
            }
        }
        self.0
            .retain(|_, entry| now.duration_since(entry.seen_at) <= NODE_EXPIRY);
    }

    /// Records that the node responded at, or connected from, this address. Removes the address from other nodes that are
    /// disconnected.
    pub(crate) fn confirm(&mut self, id: NodeId, address: &str, now: Instant) {
        let mut is_shared = false;
        for (_, other) in self.0.iter_mut().filter(|(other, _)| **other != id) {
            if other.is_connected {
                is_shared |= other.addresses.first().is_some_and(|used| used == address);
            } else {
                other.addresses.retain(|known| known != address);
            }
        }
        self.0.retain(|_, entry| !entry.addresses.is_empty());
        if is_shared {
            // The address is shared by several nodes, any of which may respond, so treat it only as a hint.
            return self.add_hint(id, address, now);
        }
        let Some(entry) = self.touch(id, address, now) else {
            return;
        };
        if entry.addresses.first().is_some_and(|used| used == address) {
            return;
        }
        // A connected node keeps its current address. The new one goes second, in case that connection has already failed.
        let at = usize::from(entry.is_connected);
        entry.addresses.retain(|known| known != address);
        entry.addresses.insert(at, address.to_owned());
        entry.addresses.truncate(MAX_ADDRESSES);
        if at == 0 {
            entry.tried_at = now;
        }
    }

    /// Records an address that another node reported, as the last candidate.
    pub(crate) fn add_hint(&mut self, id: NodeId, address: &str, now: Instant) {
        if let Some(entry) = self.touch(id, address, now)
            && !entry.addresses.iter().any(|known| known == address)
        {
            entry.addresses.truncate(MAX_ADDRESSES - 1);
            entry.addresses.push(address.to_owned());
        }
    }

    /// Marks a node as seen and returns its entry, creating it if needed. Returns `None` if `MAX_NODES` are already tracked.
    fn touch(&mut self, id: NodeId, address: &str, now: Instant) -> Option<&mut NodeAddresses> {
        if self.0.len() >= MAX_NODES && !self.0.contains_key(&id) {
            return None;
        }
        let entry = self.0.entry(id).or_insert_with(|| NodeAddresses {
            addresses: vec![address.to_owned()],
            tried_at: now,
            seen_at: now,
            is_connected: false,
        });
        entry.seen_at = now;
        Some(entry)
    }
}

/// Parses the peer list in `Hello::extra`. It follows the 8-byte bootstrap vote, with each node as `[ID u64][length
/// u16][address]`, little-endian. Stops at the first malformed entry.
pub(crate) fn reported_nodes(extra: &[u8]) -> Vec<(NodeId, String)> {
    let mut nodes = Vec::new();
    let mut rest = extra.get(8..).unwrap_or_default();
    while let Some((id, remaining)) = rest.split_first_chunk::<8>()
        && let Some((len, remaining)) = remaining.split_first_chunk::<2>()
        && let Some((address, remaining)) = remaining.split_at_checked(usize::from(u16::from_le_bytes(*len)))
        && let Ok(address) = std::str::from_utf8(address)
    {
        nodes.push((NodeId::from_le_bytes(*id), address.to_owned()));
        rest = remaining;
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address_of(book: &AddressBook, id: NodeId) -> Option<String> {
        book.all().remove(&id)
    }

    #[test]
    fn hello_lists_connected_nodes() {
        let mut extra = 7_u64.to_le_bytes().to_vec();
        for (id, address) in [(1_u64, "a:1"), (2, "bb:22")] {
            extra.extend_from_slice(&id.to_le_bytes());
            extra.extend_from_slice(&(address.len() as u16).to_le_bytes());
            extra.extend_from_slice(address.as_bytes());
        }
        assert_eq!(
            reported_nodes(&extra),
            [(1, "a:1".to_owned()), (2, "bb:22".to_owned())]
        );
        for at in 0..extra.len() {
            assert!(reported_nodes(&extra[..at]).len() < 2);
        }
    }

    #[test]
    fn working_address_is_kept() {
        let mut book = AddressBook::default();
        let now = Instant::now();
        book.confirm(1, "n1:1", now);
        book.refresh(|_| true, now);
        book.confirm(1, "10.0.0.1:1", now);
        book.add_hint(1, "localhost:1", now);
        book.refresh(|_| true, now + 2 * ADDRESS_TIMEOUT);
        assert_eq!(address_of(&book, 1).as_deref(), Some("n1:1"));
        // The node moved to another address, and its old connection has now closed.
        let later = now + 4 * ADDRESS_TIMEOUT;
        book.refresh(|_| false, later);
        assert_eq!(address_of(&book, 1).as_deref(), Some("10.0.0.1:1"));
        book.refresh(|_| false, later + ADDRESS_TIMEOUT);
        assert_eq!(
            address_of(&book, 1).as_deref(),
            Some("10.0.0.1:1"),
            "it has its time"
        );
        book.confirm(1, "10.0.0.9:1", later + ADDRESS_TIMEOUT);
        assert_eq!(address_of(&book, 1).as_deref(), Some("10.0.0.9:1"));
    }

    #[test]
    fn node_whose_addresses_are_all_reused_is_forgotten() {
        let mut book = AddressBook::default();
        let now = Instant::now();
        book.confirm(6, "a:1", now);
        book.confirm(6, "10.0.0.1:1", now);
        book.confirm(8, "b:1", now);
        book.confirm(7, "a:1", now);
        assert_eq!(book.all().len(), 3, "it has another address");
        book.confirm(7, "10.0.0.1:1", now);
        assert_eq!(book.all().into_keys().collect::<Vec<_>>(), [7, 8]);
    }

    #[test]
    fn shared_address_is_tried_last() {
        let mut book = AddressBook::default();
        let now = Instant::now();
        book.confirm(1, "all:1", now);
        book.refresh(|_| true, now);
        book.confirm(2, "10.0.0.2:1", now);
        book.confirm(2, "all:1", now);
        assert_eq!(address_of(&book, 1).as_deref(), Some("all:1"));
        assert_eq!(address_of(&book, 2).as_deref(), Some("10.0.0.2:1"));
    }

    #[test]
    fn unseen_nodes_expire() {
        let mut book = AddressBook::default();
        let now = Instant::now();
        for id in 0..100 {
            book.add_hint(id, &format!("n{id}:1"), now);
        }
        assert_eq!(book.all().len(), MAX_NODES);
        book.refresh(|id| id == 3, now + NODE_EXPIRY);
        book.refresh(|_| false, now + 2 * NODE_EXPIRY);
        assert_eq!(book.all().into_keys().collect::<Vec<_>>(), [3]);
        for port in 0..9 {
            book.add_hint(3, &format!("n3:{port}"), now + 2 * NODE_EXPIRY);
        }
        assert_eq!(book.0[&3].addresses.len(), MAX_ADDRESSES);
    }
}
