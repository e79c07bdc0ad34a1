//! Parses YAML into a tree in which every node has its line and column.
//!
//! Scalars stay text, and their key determines their type. So `no`, `1e3` or `0123` is never converted to something that the
//! operator did not write.

use std::collections::HashMap;
use std::sync::Arc;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, StrInput, Tag};

use crate::{Origin, Problem, lookalike};

/// Maximum size of a configuration file.
pub const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum number of nodes in a file, after expanding aliases.
const MAX_NODES: usize = 100_000;
/// Maximum nesting depth. The deepest configuration key is at depth 5.
const MAX_DEPTH: usize = 16;

/// A value and its origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub origin: Origin,
    pub body: Body,
}

/// The content of a [`Node`].
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Scalar {
        text: String,
        /// Whether the scalar is unquoted; only then does `null` mean no value.
        plain: bool,
    },
    List(Vec<Node>),
    Map(Vec<(Name, Node)>),
}

/// A mapping key and its origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Name {
    pub origin: Origin,
    pub text: String,
}

impl Node {
    /// A scalar that did not come from a file: its text is read as an unquoted YAML scalar.
    pub fn scalar(origin: Origin, text: &str) -> Self {
        Self {
            origin,
            body: Body::Scalar {
                text: text.to_owned(),
                plain: true,
            },
        }
    }

    /// Whether this is an unquoted empty scalar, `~` or `null`.
    pub fn is_null(&self) -> bool {
        matches!(&self.body, Body::Scalar { text, plain: true } if matches!(text.as_str(), "" | "~" | "null"))
    }

    pub fn is_in_file(&self) -> bool {
        matches!(self.origin, Origin::File { .. })
    }

    /// Describes a character that resembles an ASCII quote or space, such as a curly quote, at either end of an unquoted value
    /// from a file. In quoted values such characters are taken as intended.
    pub fn describe_lookalike(&self) -> Option<String> {
        match &self.body {
            Body::Scalar { text, plain: true } if self.is_in_file() => {
                lookalike::describe_at_either_end(text)
            }
            _ => None,
        }
    }

    fn node_count(&self) -> usize {
        1 + match &self.body {
            Body::Scalar { .. } => 0,
            Body::List(items) => items.iter().map(Node::node_count).sum(),
            Body::Map(pairs) => pairs.iter().map(|(_, node)| node.node_count()).sum(),
        }
    }
}

/// Parses one document. An empty one is an empty mapping.
pub fn parse(path: &str, text: &str) -> Result<Node, Problem> {
    Loader::new(path, text, MAX_NODES).parse_document()
}

/// Parses all documents of a file, and leaves out empty ones. Together they may have up to `max_nodes` values.
pub fn parse_documents(path: &str, text: &str, max_nodes: usize) -> Result<Vec<Node>, Problem> {
    let mut loader = Loader::new(path, text, max_nodes);
    let mut documents = Vec::new();
    while let Some((event, span)) = loader.next_document()? {
        documents.push(loader.parse_node(event, &span)?);
    }
    documents.retain(|document| !document.is_null());
    Ok(documents)
}

struct Loader<'a> {
    path: Arc<str>,
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// Fully parsed nodes by anchor ID.
    anchors: HashMap<usize, Node>,
    nodes: usize,
    max_nodes: usize,
    depth: usize,
}

impl<'a> Loader<'a> {
    fn new(path: &str, text: &'a str, max_nodes: usize) -> Self {
        Self {
            path: path.into(),
            text,
            parser: Parser::new_from_str(text),
            anchors: HashMap::new(),
            nodes: 0,
            max_nodes,
            depth: 0,
        }
    }

    /// Returns the first event of the next document's value.
    fn next_document(&mut self) -> Result<Option<(Event<'a>, Span)>, Problem> {
        loop {
            match self.next()? {
                (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing, _) => {}
                (Event::StreamEnd, _) => return Ok(None),
                first => return Ok(Some(first)),
            }
        }
    }

    fn parse_document(&mut self) -> Result<Node, Problem> {
        let start = self.origin(&Marker::new(0, 1, 0));
        let mut root = None;
        while let Some((event, span)) = self.next_document()? {
            if root.is_some() {
                return Err(self.error(&span.start, "multiple YAML documents; allowed: one per file"));
            }
            root = Some(self.parse_node(event, &span)?);
        }
        match root {
            Some(root) if !root.is_null() => Ok(root),
            _ => Ok(Node {
                origin: start,
                body: Body::Map(Vec::new()),
            }),
        }
    }

    fn parse_node(&mut self, event: Event<'a>, span: &Span) -> Result<Node, Problem> {
        self.nodes += 1;
        if self.nodes > self.max_nodes {
            return Err(self.error(
                &span.start,
                format!(
                    "too many values; allowed: {} after expanding aliases",
                    self.max_nodes
                ),
            ));
        }
        let origin = self.origin(&span.start);
        let (body, anchor) = match event {
            Event::Alias(anchor) => return self.expand_alias(anchor, &span.start),
            Event::Scalar(text, style, anchor, tag) => {
                self.refuse_tag(tag.as_deref(), &span.start)?;
                (
                    Body::Scalar {
                        text: text.into_owned(),
                        plain: style == ScalarStyle::Plain,
                    },
                    anchor,
                )
            }
            Event::SequenceStart(anchor, tag) => {
                self.refuse_tag(tag.as_deref(), &span.start)?;
                (self.parse_nested(&span.start, Self::parse_list)?, anchor)
            }
            Event::MappingStart(anchor, tag) => {
                self.refuse_tag(tag.as_deref(), &span.start)?;
                (self.parse_nested(&span.start, Self::parse_map)?, anchor)
            }
            _ => return Err(self.error(&span.start, "a value is missing here")),
        };
        let node = Node { origin, body };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn parse_nested(
        &mut self,
        at: &Marker,
        inner: impl FnOnce(&mut Self) -> Result<Body, Problem>,
    ) -> Result<Body, Problem> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.error(at, format!("nested too deeply; allowed: {MAX_DEPTH} levels")));
        }
        let body = inner(self)?;
        self.depth -= 1;
        Ok(body)
    }

    fn parse_list(&mut self) -> Result<Body, Problem> {
        let mut items = Vec::new();
        loop {
            let (event, span) = self.next()?;
            if event == Event::SequenceEnd {
                return Ok(Body::List(items));
            }
            items.push(self.parse_node(event, &span)?);
        }
    }

    fn parse_map(&mut self) -> Result<Body, Problem> {
        let mut pairs: Vec<(Name, Node)> = Vec::new();
        let mut lines: HashMap<String, usize> = HashMap::new();
        loop {
            let (event, span) = self.next()?;
            let text = match event {
                Event::MappingEnd => return Ok(Body::Map(pairs)),
                Event::Scalar(text, ..) => text.into_owned(),
                _ => return Err(self.error(&span.start, "this key is not a string; allowed: a key name")),
            };
            if let Some(line) = lines.insert(text.clone(), span.start.line()) {
                return Err(self.error(
                    &span.start,
                    format!("{text}: duplicate key; first defined on line {line}"),
                ));
            }
            let name = Name {
                origin: self.origin(&span.start),
                text,
            };
            let key_line = span.start.line();
            let (event, span) = self.next()?;
            let is_empty = matches!(&event, Event::Scalar(text, ..) if text.is_empty());
            let mut value = self.parse_node(event, &span)?;
            if is_empty && span.start.line() > key_line {
                // The parser positions an empty value at the next key; use its own key's position instead.
                value.origin = name.origin.clone();
            }
            pairs.push((name, value));
        }
    }

    fn expand_alias(&mut self, anchor: usize, at: &Marker) -> Result<Node, Problem> {
        // The anchored node is still being parsed, so the alias is inside it.
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            return Err(self.error(at, "recursive YAML alias"));
        };
        self.nodes += node.node_count();
        Ok(node)
    }

    fn refuse_tag(&self, tag: Option<&Tag>, at: &Marker) -> Result<(), Problem> {
        match tag {
            None => Ok(()),
            Some(_) => Err(self.error(at, "YAML tags are not supported")),
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), Problem> {
        match self.parser.next_event() {
            Some(Ok(event)) => Ok(event),
            Some(Err(error)) => {
                let found = lookalike::describe_at_or_before_line(self.text, error.marker().line());
                let found = found.map(|found| format!("; {found}")).unwrap_or_default();
                Err(self.error(error.marker(), format!("invalid YAML: {}{found}", error.info())))
            }
            None => Ok((Event::StreamEnd, Span::empty(Marker::new(0, 1, 0)))),
        }
    }

    fn origin(&self, at: &Marker) -> Origin {
        Origin::File {
            path: self.path.clone(),
            line: at.line(),
            column: at.col() + 1,
        }
    }

    fn error(&self, at: &Marker, text: impl Into<String>) -> Problem {
        Problem {
            origin: self.origin(at),
            key: String::new(),
            text: text.into(),
        }
    }
}
