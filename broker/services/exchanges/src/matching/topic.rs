//! Topic exchange: binding keys are patterns of dot-separated words, where `*` matches one word and `#` matches zero or more.

use foldhash::HashMap;

use crate::matching::direct::Direct;
use crate::matching::targets::Targets;
use crate::matching::{BindingError, Target};

/// Each word after a `#` can be a candidate for every word of a routing key, so this bounds the work per binding.
pub(crate) const MAX_WORDS_AFTER_HASH: usize = 32;

pub(crate) fn check_key(key: &[u8]) -> Result<(), BindingError> {
    match words(key).skip_while(|word| *word != b"#").skip(1).count() {
        0..=MAX_WORDS_AFTER_HASH => Ok(()),
        _ => Err(BindingError::Pattern),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Topic {
    /// Bindings without wildcards, which are the majority and need only one lookup.
    exact: Direct,
    patterns: Patterns,
}

impl Topic {
    pub(crate) fn add(&mut self, key: &[u8], target: Target) {
        if has_wildcard(key) {
            self.patterns.add(key, target)
        } else {
            self.exact.add(key, target)
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8], target: Target) -> bool {
        if has_wildcard(key) {
            self.patterns.remove(key, target)
        } else {
            self.exact.remove(key, target)
        }
    }

    pub(crate) fn find(&self, key: &[u8], found: &mut Vec<Target>) {
        self.exact.find(key, found);
        self.patterns.find(key, found);
    }
}

/// Splits a key at its dots. An empty key has no words.
fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = (!key.is_empty()).then(|| key.split(|byte| *byte == b'.'));
    words.into_iter().flatten()
}

fn has_wildcard(key: &[u8]) -> bool {
    words(key).any(|word| matches!(word, b"*" | b"#"))
}

/// Reserved word numbers.
const STAR: u32 = 0;
const HASH: u32 = 1;
const FIRST_WORD: u32 = 2;

const ROOT: u32 = 0;

/// A trie of words. Words are interned as numbers and one table holds all edges, so a million patterns need only a few large
/// allocations.
#[derive(Debug)]
struct Patterns {
    words: HashMap<Box<[u8]>, Word>,
    /// Reusable word numbers, and the lowest number that was never used.
    free_words: Vec<u32>,
    next_word: u32,
    nodes: Vec<Node>,
    free_nodes: Vec<u32>,
    /// Maps (parent node, word) to the child node.
    edges: HashMap<(u32, u32), u32>,
}

#[derive(Debug)]
struct Word {
    number: u32,
    edge_count: u32,
}

#[derive(Debug, Default)]
struct Node {
    /// The word on the edge from the parent.
    word: u32,
    children: u32,
    targets: Targets,
}

impl Default for Patterns {
    fn default() -> Self {
        Self {
            words: HashMap::default(),
            free_words: Vec::new(),
            next_word: FIRST_WORD,
            nodes: vec![Node::default()],
            free_nodes: Vec::new(),
            edges: HashMap::default(),
        }
    }
}

impl Patterns {
    fn number(&self, word: &[u8]) -> Option<u32> {
        match word {
            b"*" => Some(STAR),
            b"#" => Some(HASH),
            _ => self.words.get(word).map(|word| word.number),
        }
    }

    fn edge(&self, node: u32, word: u32) -> Option<u32> {
        self.edges.get(&(node, word)).copied()
    }

    fn add(&mut self, key: &[u8], target: Target) {
        let mut node = ROOT;
        for word in words(key) {
            let known = self.number(word).and_then(|number| self.edge(node, number));
            node = known.unwrap_or_else(|| self.add_child(node, word));
        }
        self.nodes[node as usize].targets.add(target);
    }

    /// Adds a node below `parent`.
    fn add_child(&mut self, parent: u32, word: &[u8]) -> u32 {
        let number = self.intern_word(word);
        let node = self.free_nodes.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() as u32 - 1
        });
        self.nodes[node as usize].word = number;
        self.nodes[parent as usize].children += 1;
        self.edges.insert((parent, number), node);
        node
    }

    /// Interns a word and counts one more edge that uses it.
    fn intern_word(&mut self, word: &[u8]) -> u32 {
        if let Some(number @ (STAR | HASH)) = self.number(word) {
            return number;
        }
        if let Some(known) = self.words.get_mut(word) {
            known.edge_count += 1;
            return known.number;
        }
        let number = self.free_words.pop().unwrap_or(self.next_word);
        self.next_word = self.next_word.max(number + 1);
        self.words.insert(
            word.into(),
            Word {
                number,
                edge_count: 1,
            },
        );
        number
    }

    fn remove(&mut self, key: &[u8], target: Target) -> bool {
        let mut path = Vec::new();
        let mut node = ROOT;
        for word in words(key) {
            let Some(next) = self.number(word).and_then(|number| self.edge(node, number)) else {
                return false;
            };
            path.push((node, word));
            node = next;
        }
        if !self.nodes[node as usize].targets.remove(target) {
            return false;
        }
        while let Some((parent, word)) = path.pop() {
            let Node {
                word: number,
                children,
                targets,
            } = &self.nodes[node as usize];
            if *children > 0 || !targets.is_empty() {
                break;
            }
            self.edges.remove(&(parent, *number));
            self.free_nodes.push(node);
            self.release_word(word);
            self.nodes[parent as usize].children -= 1;
            node = parent;
        }
        true
    }

    fn release_word(&mut self, word: &[u8]) {
        if let Some(known) = self.words.get_mut(word) {
            known.edge_count -= 1;
            if known.edge_count == 0 {
                self.free_words.push(known.number);
                self.words.remove(word);
            }
        }
    }

    /// Matches all patterns at once, one word at a time. Each node is visited at most once per word, however many `#` lead to
    /// it, so the cost is bounded by words times nodes.
    fn find(&self, key: &[u8], found: &mut Vec<Target>) {
        if self.edges.is_empty() {
            return;
        }
        let mut reached = Vec::new();
        let mut next = Vec::new();
        self.add_with_hash_descendants(ROOT, &mut reached);
        for word in words(key) {
            let number = self.number(word).filter(|number| *number >= FIRST_WORD);
            for &node in &reached {
                let Node { word, children, .. } = self.nodes[node as usize];
                if word == HASH {
                    next.push(node);
                }
                if children > 0 {
                    let by_word = number.and_then(|number| self.edge(node, number));
                    for child in by_word.into_iter().chain(self.edge(node, STAR)) {
                        self.add_with_hash_descendants(child, &mut next);
                    }
                }
            }
            reached.clear();
            std::mem::swap(&mut reached, &mut next);
            reached.sort_unstable();
            reached.dedup();
        }
        for node in reached {
            self.nodes[node as usize].targets.copy_to(found);
        }
    }

    /// Adds a node and its `#` descendants, which match without consuming a word.
    fn add_with_hash_descendants(&self, node: u32, reached: &mut Vec<u32>) {
        let mut next = Some(node);
        while let Some(node) = next {
            reached.push(node);
            next = self.edge(node, HASH);
        }
    }
}
