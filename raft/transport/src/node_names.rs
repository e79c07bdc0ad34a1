//! Maps node IDs to names, so that log messages can show the names.
//!
//! The table is global because the logger is, and because libraries write node IDs into their lines too.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::NodeId;

/// Maximum node names kept; the least recently recorded is evicted. A client-only node has a new ID after each start.
const MAX_NODES: usize = 1024;
const MAX_NAME_CHARS: usize = 128;

static NAMES: Mutex<Names> = Mutex::new(Names::new());

/// Where a name comes from, in ascending order of authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The node's address stands in for its name.
    Address,
    /// The name comes from the cluster's member list.
    Membership,
    /// The node reported its own name.
    Node,
}

struct Entry {
    name: String,
    /// The source of the name, and the logical time at which it was recorded.
    rank: (Source, u64),
    mentioned_at: u64,
}

struct Names {
    nodes: BTreeMap<NodeId, Entry>,
    tick: u64,
}

/// Records a node's name, unless a better source has given one.
pub fn record(id: NodeId, name: &str, source: Source) {
    NAMES.lock().record(id, name, source);
}

/// Returns a known node's name, which needs no escaping in a JSON string. If a later node has taken the name, as after a
/// replacement, the last digits of the ID follow it: `n1~4821`.
pub fn find(id: NodeId) -> Option<String> {
    NAMES.lock().find(id)
}

impl Names {
    const fn new() -> Self {
        Self {
            nodes: BTreeMap::new(),
            tick: 0,
        }
    }

    fn record(&mut self, id: NodeId, name: &str, source: Source) {
        self.tick += 1;
        if let Some(known) = self.nodes.get_mut(&id) {
            known.mentioned_at = self.tick;
            if known.rank.0 > source {
                return;
            }
        }
        if name.is_empty() {
            return;
        }
        let printable = |c: char| {
            if c.is_control() || matches!(c, '"' | '\\') {
                '_'
            } else {
                c
            }
        };
        let entry = Entry {
            name: name.chars().take(MAX_NAME_CHARS).map(printable).collect(),
            rank: (source, self.tick),
            mentioned_at: self.tick,
        };
        self.nodes.insert(id, entry);
        if self.nodes.len() > MAX_NODES
            && let Some((&oldest, _)) = self.nodes.iter().min_by_key(|(_, entry)| entry.mentioned_at)
        {
            self.nodes.remove(&oldest);
        }
    }

    fn find(&self, id: NodeId) -> Option<String> {
        let Entry { name, rank, .. } = self.nodes.get(&id)?;
        let is_taken = self
            .nodes
            .values()
            .any(|other| other.rank > *rank && other.name == *name);
        Some(if is_taken {
            format!("{name}~{:04}", id % 10_000)
        } else {
            name.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_source_names_a_node() {
        let mut names = Names::new();
        assert_eq!(names.find(7), None);
        names.record(7, "host:6222", Source::Address);
        assert_eq!(names.find(7).unwrap(), "host:6222");
        names.record(7, "a\"\n", Source::Node);
        names.record(7, "stale", Source::Membership);
        assert_eq!(names.find(7).unwrap(), "a__");
    }

    #[test]
    fn a_replaced_node_is_told_from_its_successor() {
        let mut names = Names::new();
        names.record(1_230_042, "n1", Source::Node);
        names.record(9, "n1", Source::Node);
        assert_eq!(names.find(1_230_042).unwrap(), "n1~0042");
        assert_eq!(names.find(9).unwrap(), "n1");
    }

    #[test]
    fn departed_nodes_are_forgotten_before_current_peers() {
        let mut names = Names::new();
        names.record(0, "member", Source::Node);
        for id in 1..2 * MAX_NODES as u64 {
            names.record(id, "client-only", Source::Node);
            names.record(0, "host:6222", Source::Address);
        }
        assert_eq!(names.nodes.len(), MAX_NODES);
        assert_eq!((names.find(0).unwrap().as_str(), names.find(1)), ("member", None));
    }
}
