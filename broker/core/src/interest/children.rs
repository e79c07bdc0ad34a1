//! The literal children of a trie node: a hash array mapped trie (Bagwell, "Ideal Hash Trees"), so that changing one
//! of 200,000 children copies a few small arrays and not the whole map.

use std::sync::{Arc, LazyLock};

use super::trie::Node;

const BITS_PER_LEVEL: u32 = 5;
const LEVEL_MASK: u64 = (1 << BITS_PER_LEVEL) - 1;
/// Beyond this shift the hash has no bits left, and colliding nodes share a list.
const MAX_SHIFT: u32 = 60;

static HASHER: LazyLock<foldhash::fast::RandomState> = LazyLock::new(foldhash::fast::RandomState::default);

/// Hashes a token. The seed is random per process, so that clients cannot provoke collisions.
pub(super) fn hash(token: &[u8]) -> u64 {
    use std::hash::{BuildHasher, Hasher};
    let mut hasher = HASHER.build_hasher();
    hasher.write(token);
    hasher.finish()
}

#[derive(Clone)]
pub(super) struct Children<V>(Option<Arc<Branch<V>>>);

#[derive(Clone)]
struct Branch<V> {
    /// Bit `i` is set if there is a slot for hash chunk `i`. The slot's index is the number of lower bits that are set.
    bitmap: u32,
    slots: Vec<Slot<V>>,
}

#[derive(Clone)]
enum Slot<V> {
    Leaf(Arc<Node<V>>),
    Branch(Arc<Branch<V>>),
    /// Nodes with colliding hashes.
    Collision(Vec<Arc<Node<V>>>),
}

impl<V> Children<V> {
    pub(super) fn new() -> Self {
        Self(None)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn get(&self, token: &[u8]) -> Option<&Arc<Node<V>>> {
        let mut branch = self.0.as_deref()?;
        let hash = hash(token);
        let mut shift = 0;
        loop {
            match branch.slot(hash, shift)? {
                Slot::Leaf(node) => return (*node.token == *token).then_some(node),
                Slot::Collision(nodes) => return nodes.iter().find(|node| *node.token == *token),
                Slot::Branch(next) => branch = next,
            }
            shift += BITS_PER_LEVEL;
        }
    }
}

impl<V> Children<V> {
    pub(super) fn for_each<'t>(&'t self, visit: &mut dyn FnMut(&'t Node<V>)) {
        if let Some(branch) = &self.0 {
            branch.for_each(visit);
        }
    }
}

impl<V: Clone> Children<V> {
    pub(super) fn get_or_insert(&mut self, token: &[u8]) -> &mut Node<V> {
        let hash = hash(token);
        Arc::make_mut(self.entry(token, hash, || Arc::new(Node::new(token, hash))))
    }

    /// Inserts a node, replacing any with the same token.
    pub(super) fn put(&mut self, node: &Arc<Node<V>>) {
        *self.entry(&node.token, node.hash, || Arc::clone(node)) = Arc::clone(node);
    }

    /// Returns the node for a token, creating it with `make` if necessary.
    fn entry(&mut self, token: &[u8], hash: u64, make: impl Fn() -> Arc<Node<V>>) -> &mut Arc<Node<V>> {
        let branch = self.0.get_or_insert_with(|| {
            Arc::new(Branch {
                bitmap: 0,
                slots: Vec::new(),
            })
        });
        Branch::node(branch, token, hash, 0, &make)
    }

    pub(super) fn remove(&mut self, token: &[u8]) {
        if let Some(branch) = &mut self.0
            && Branch::remove(branch, token, hash(token), 0)
        {
            self.0 = None;
        }
    }
}

impl<V> Branch<V> {
    fn slot_index(&self, bit: u32) -> usize {
        (self.bitmap & (bit - 1)).count_ones() as usize
    }

    fn for_each<'t>(&'t self, visit: &mut dyn FnMut(&'t Node<V>)) {
        for slot in &self.slots {
            match slot {
                Slot::Leaf(node) => visit(node),
                Slot::Branch(next) => next.for_each(visit),
                Slot::Collision(nodes) => nodes.iter().for_each(|node| visit(node)),
            }
        }
    }

    fn slot(&self, hash: u64, shift: u32) -> Option<&Slot<V>> {
        let bit = slot_bit(hash, shift);
        (self.bitmap & bit != 0).then(|| &self.slots[self.slot_index(bit)])
    }
}

impl<V: Clone> Branch<V> {
    fn node<'a>(
        this: &'a mut Arc<Self>,
        token: &[u8],
        hash: u64,
        shift: u32,
        make: &impl Fn() -> Arc<Node<V>>,
    ) -> &'a mut Arc<Node<V>> {
        let this = Arc::make_mut(this);
        let bit = slot_bit(hash, shift);
        let index = this.slot_index(bit);
        if this.bitmap & bit == 0 {
            this.bitmap |= bit;
            this.slots.reserve_exact(1);
            this.slots.insert(index, Slot::Leaf(make()));
        } else {
            this.slots[index].split_leaf(token, hash, shift);
        }
        match &mut this.slots[index] {
            Slot::Leaf(node) => node,
            Slot::Branch(next) => Self::node(next, token, hash, shift + BITS_PER_LEVEL, make),
            Slot::Collision(nodes) => {
                let at = nodes
                    .iter()
                    .position(|node| *node.token == *token)
                    .unwrap_or_else(|| {
                        nodes.push(make());
                        nodes.len() - 1
                    });
                &mut nodes[at]
            }
        }
    }

    /// Removes a token's node. Returns true if the branch is now empty.
    fn remove(this: &mut Arc<Self>, token: &[u8], hash: u64, shift: u32) -> bool {
        let bit = slot_bit(hash, shift);
        if this.bitmap & bit == 0 {
            return false;
        }
        let this = Arc::make_mut(this);
        let index = this.slot_index(bit);
        let emptied = match &mut this.slots[index] {
            Slot::Leaf(node) => *node.token == *token,
            Slot::Branch(next) => Self::remove(next, token, hash, shift + BITS_PER_LEVEL),
            Slot::Collision(nodes) => {
                nodes.retain(|node| *node.token != *token);
                nodes.is_empty()
            }
        };
        if emptied {
            this.slots.remove(index);
            this.bitmap &= !bit;
        }
        this.slots.is_empty()
    }
}

impl<V> Slot<V> {
    /// If this slot holds another token's leaf, moves it one level down, or into a collision list if the hashes cannot be told
    /// apart.
    fn split_leaf(&mut self, token: &[u8], hash: u64, shift: u32) {
        let Slot::Leaf(other) = self else { return };
        if *other.token == *token {
            return;
        }
        let other = Arc::clone(other);
        *self = if shift >= MAX_SHIFT || other.hash == hash {
            Slot::Collision(vec![other])
        } else {
            let bitmap = slot_bit(other.hash, shift + BITS_PER_LEVEL);
            Slot::Branch(Arc::new(Branch {
                bitmap,
                slots: vec![Slot::Leaf(other)],
            }))
        };
    }
}

fn slot_bit(hash: u64, shift: u32) -> u32 {
    1 << ((hash >> shift) & LEVEL_MASK)
}
