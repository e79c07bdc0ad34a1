//! Stores the subscription interest of leaf links' remote sides in the node-wide subject trie.
//!
//! Between nodes, a link's interest and its messages are encoded as those of a synthetic queue group. The names of such groups
//! start with [`MARK`], which no client can send: NATS names have no space, and all others are UTF-8.

use std::sync::Arc;

pub(super) const MARK: &[u8] = b"\xff ";
/// The length of an encoded [`LinkKey`]: the mark, the link's ID, its origin and its role.
const KEY_BYTES: usize = MARK.len() + 8 + 8 + 1;

/// Whether a queue group name is synthetic, encoding a leaf link's interest or a list of links, rather than a client's group.
#[inline]
pub(crate) fn is_for_links(name: &[u8]) -> bool {
    name.starts_with(MARK)
}

/// Identifies a leaf link across all nodes of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkKey {
    /// A hash of the remote cluster's name.
    pub(super) origin: u64,
    pub(super) is_spoke: bool,
    /// The link's ID. The lowest byte is the index of its worker, and the rest is random.
    pub(super) id: u64,
}

pub(super) fn worker_of(id: u64) -> usize {
    (id & 0xff) as usize
}

impl LinkKey {
    /// Encodes the synthetic queue group name under which this link's interest is stored, for `queue` or for
    /// non-queue subscribers.
    pub(super) fn name(self, queue: Option<&[u8]>) -> Vec<u8> {
        let parts: [&[u8]; 5] = [
            MARK,
            &self.id.to_le_bytes(),
            &self.origin.to_le_bytes(),
            &[u8::from(self.is_spoke)],
            queue.unwrap_or_default(),
        ];
        parts.concat()
    }

    fn parse(name: &[u8]) -> Option<Self> {
        let (id, rest) = name.strip_prefix(MARK)?.split_first_chunk()?;
        let (origin, rest) = rest.split_first_chunk()?;
        Some(Self {
            origin: u64::from_le_bytes(*origin),
            is_spoke: *rest.first()? != 0,
            id: u64::from_le_bytes(*id),
        })
    }
}

/// One leaf link's interest in a filter.
#[derive(Clone)]
pub(crate) struct LinkInterest {
    pub(super) key: LinkKey,
    pub(crate) name: Arc<[u8]>,
    /// The worker or peer that owns the leaf link.
    pub(crate) destination: usize,
    pub(crate) weight: u32,
}

impl LinkInterest {
    pub(crate) fn queue(&self) -> Option<&[u8]> {
        let entry = split_conditions(&self.name).0;
        entry.get(KEY_BYTES..).filter(|queue| !queue.is_empty())
    }

    /// The [conditions](crate::permissions::meets_conditions) under which the link serves the queue group.
    pub(super) fn conditions(&self) -> &[u8] {
        split_conditions(&self.name).1
    }
}

/// Splits an interest entry's name into its identity (leaf link and queue group) and the permission conditions that follow.
fn split_conditions(name: &[u8]) -> (&[u8], &[u8]) {
    let at = name.iter().skip(KEY_BYTES).position(|byte| *byte == b'\n');
    name.split_at(at.map_or(name.len(), |at| KEY_BYTES + at))
}

/// All links' interest in one filter. An empty list takes the space of one pointer.
#[derive(Clone, Default)]
pub(crate) struct LinkList(Option<Arc<Vec<LinkInterest>>>);

impl LinkList {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LinkInterest> {
        self.0.iter().flat_map(|list| list.iter())
    }

    /// Sets a link's interest entry, or removes it if `weight` is 0. Returns the change in the number of entries.
    pub(crate) fn set(&mut self, destination: usize, name: &[u8], weight: u32) -> isize {
        let Some(key) = LinkKey::parse(name) else {
            return 0;
        };
        let list = Arc::make_mut(self.0.get_or_insert_default());
        let before = list.len();
        let replaced = split_conditions(name).0;
        list.retain(|entry| {
            entry.key != key
                || entry.destination != destination
                || split_conditions(&entry.name).0 != replaced
        });
        if weight > 0 {
            list.push(LinkInterest {
                key,
                name: name.into(),
                destination,
                weight,
            });
        }
        let after = list.len();
        if after == 0 {
            self.0 = None;
        }
        after as isize - before as isize
    }
}
