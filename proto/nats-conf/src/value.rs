use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// A position in a file, counted as in nats-server: lines start at 1; columns start at 0 on the first line and at 1 on all
/// others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// Path as given to the parser; empty for text that came from no file.
    pub file: Arc<str>,
    pub line: u32,
    pub column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}:{}", self.file, self.line, self.column)
    }
}

/// A value and its position.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub value: Value,
    /// In a map, the position of the key. In an array, that of the value, or of its end if it is a map or an array.
    pub at: Position,
    /// The key was referenced as a `$variable`, so it need not be a known setting.
    pub is_variable: bool,
    /// The value came from a `$variable`.
    pub is_from_variable: bool,
}

/// A parsed value.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    String(String),
    Bool(bool),
    /// An integer, multiplied by its suffix.
    Integer(i64),
    Float(f64),
    /// A validated UTC date and time, such as `2006-01-02T15:04:05Z`.
    Datetime(String),
    Array(Vec<Node>),
    Map(Map),
}

impl Value {
    /// Approximate size in memory, used to limit copying by variables.
    pub(crate) fn size_bytes(&self) -> usize {
        let own = size_of::<Node>();
        match self {
            Self::String(text) | Self::Datetime(text) => own + text.len(),
            Self::Bool(_) | Self::Integer(_) | Self::Float(_) => own,
            Self::Array(nodes) => own + nodes.iter().map(|node| node.value.size_bytes()).sum::<usize>(),
            Self::Map(map) => {
                own + map
                    .iter()
                    .map(|(key, node)| key.len() + node.value.size_bytes())
                    .sum::<usize>()
            }
        }
    }
}

/// A map in insertion order. A repeated key replaces the earlier value and keeps its index.
#[derive(Clone, Debug, Default)]
pub struct Map {
    entries: Vec<(String, Node)>,
    index_by_key: HashMap<String, usize>,
}

impl Map {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Case-sensitive lookup. nats-server ignores the case of settings, so callers must do that themselves.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.index_by_key.get(key).map(|&index| &self.entries[index].1)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        self.index_by_key
            .get(key)
            .map(|&index| &mut self.entries[index].1)
    }

    pub(crate) fn insert(&mut self, key: String, node: Node) {
        match self.index_by_key.get(&key) {
            Some(&index) => self.entries[index].1 = node,
            None => {
                self.index_by_key.insert(key.clone(), self.entries.len());
                self.entries.push((key, node));
            }
        }
    }

    /// Keys and values in file order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.entries.iter().map(|(key, node)| (key.as_str(), node))
    }

    pub(crate) fn into_entries(self) -> Vec<(String, Node)> {
        self.entries
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}
