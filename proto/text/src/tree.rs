//! Parses YAML into a tree in which every node has its line and column.
//!
//! Scalars stay text, and their key determines their type. So `no`, `1e3` or `0123` is never converted to something that the
//! operator did not write.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, StrInput, Tag};

use crate::{Body, Name, Node, Origin, Problem, lookalike, surrogates};

/// Maximum size of a configuration file.
pub const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum number of nodes in a file, after expanding aliases.
const MAX_NODES: usize = 100_000;
/// Maximum nesting depth. The deepest configuration key is at depth 5.
const MAX_DEPTH: usize = 16;
/// Maximum memory that the copies made for a file's anchors and aliases may take.
const MAX_COPIED_BYTES: usize = 32 << 20;
/// Maximum length of a key, which is repeated in the path of each value below it.
const MAX_KEY_BYTES: usize = 1024;

/// What a copy of a node costs.
#[derive(Clone, Copy)]
struct Extent {
    nodes: usize,
    bytes: usize,
    /// Levels of lists and mappings.
    depth: usize,
}

impl Extent {
    fn of(node: &Node) -> Self {
        let mut extent = Self {
            nodes: 1,
            bytes: size_of::<Node>(),
            depth: 0,
        };
        match &node.body {
            Body::Scalar { text, .. } => extent.bytes += text.len(),
            Body::List(items) => items.iter().for_each(|item| extent.add_child(item)),
            Body::Map(pairs) => {
                for (name, value) in pairs {
                    extent.bytes += name.text.len();
                    extent.add_child(value);
                }
            }
        }
        extent
    }

    fn add_child(&mut self, child: &Node) {
        let child = Self::of(child);
        self.nodes += child.nodes;
        self.bytes += child.bytes;
        self.depth = self.depth.max(child.depth + 1);
    }
}

/// Parses one document. An empty one is an empty mapping.
pub fn parse(path: &str, text: &str) -> Result<Node, Problem> {
    Loader::new(path, &surrogates::join_pairs(text), MAX_NODES).parse_document()
}

/// Parses all documents of a file, and leaves out empty ones. Together they may have up to `max_nodes` values.
pub fn parse_documents(path: &str, text: &str, max_nodes: usize) -> Result<Vec<Node>, Problem> {
    let text = surrogates::join_pairs(text);
    let mut loader = Loader::new(path, &text, max_nodes);
    let mut documents = Vec::new();
    while let Some((event, span)) = loader.next_document()? {
        documents.extend(loader.parse_root(event, &span)?);
    }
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
    copied_bytes: usize,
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
            copied_bytes: 0,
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
            root = Some(self.parse_root(event, &span)?);
        }
        Ok(root.flatten().unwrap_or(Node {
            origin: start,
            body: Body::Map(Vec::new()),
        }))
    }

    /// Parses a document's value without its `x-` keys, which only hold anchors. Returns `None` if it has nothing else.
    fn parse_root(&mut self, event: Event<'a>, span: &Span) -> Result<Option<Node>, Problem> {
        let mut root = self.parse_node(event, span)?;
        if let Body::Map(pairs) = &mut root.body
            && !pairs.is_empty()
        {
            pairs.retain(|(name, _)| !name.text.starts_with("x-"));
            if pairs.is_empty() {
                return Ok(None);
            }
        }
        Ok((!root.is_null()).then_some(root))
    }

    fn parse_node(&mut self, event: Event<'a>, span: &Span) -> Result<Node, Problem> {
        let origin = self.origin(&span.start);
        let (body, anchor) = match event {
            Event::Alias(anchor) => return self.expand_alias(anchor, &span.start),
            Event::Scalar(text, ScalarStyle::Folded | ScalarStyle::Literal, ..) if text.is_empty() => {
                let text =
                    "> or | starts a block of text, which is empty; put quotes around a value such as \">\"";
                return Err(self.error(&span.start, text));
            }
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
        self.count_nodes(1, &span.start)?;
        let node = Node { origin, body };
        if anchor != 0 {
            self.count_copy(Extent::of(&node), &span.start)?;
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
        self.check_depth(self.depth, at)?;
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
        let mut merge_index = None;
        loop {
            let (event, span) = self.next()?;
            let text = match event {
                Event::MappingEnd => break,
                Event::Scalar(text, ..) if text.len() > MAX_KEY_BYTES => {
                    return Err(self.error(
                        &span.start,
                        format!("this key is too long; allowed: {MAX_KEY_BYTES} bytes"),
                    ));
                }
                Event::Scalar(text, style, ..) => {
                    if text == "<<" && style == ScalarStyle::Plain {
                        merge_index = Some(pairs.len());
                    }
                    text.into_owned()
                }
                _ => return Err(self.error(&span.start, "this key is not a string; allowed: a key name")),
            };
            if let Some(line) = lines.insert(text.clone(), span.start.line()) {
                return Err(self.error(
                    &span.start,
                    format!("duplicate key; first defined on line {line}"),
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
        if let Some(index) = merge_index {
            merge(&mut pairs, index)?;
        }
        Ok(Body::Map(pairs))
    }

    fn expand_alias(&mut self, anchor: usize, at: &Marker) -> Result<Node, Problem> {
        // The anchored node is still being parsed, so the alias is inside it.
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            return Err(self.error(at, "recursive YAML alias"));
        };
        let extent = Extent::of(&node);
        self.check_depth(self.depth + extent.depth, at)?;
        self.count_nodes(extent.nodes, at)?;
        self.count_copy(extent, at)?;
        Ok(node)
    }

    fn check_depth(&self, depth: usize, at: &Marker) -> Result<(), Problem> {
        if depth > MAX_DEPTH {
            return Err(self.error(at, format!("nested too deeply; allowed: {MAX_DEPTH} levels")));
        }
        Ok(())
    }

    fn count_nodes(&mut self, nodes: usize, at: &Marker) -> Result<(), Problem> {
        self.nodes += nodes;
        if self.nodes > self.max_nodes {
            let text = format!(
                "too many values; allowed: {} after expanding aliases",
                self.max_nodes
            );
            return Err(self.error(at, text));
        }
        Ok(())
    }

    fn count_copy(&mut self, extent: Extent, at: &Marker) -> Result<(), Problem> {
        self.copied_bytes += extent.bytes;
        if self.copied_bytes > MAX_COPIED_BYTES {
            let text = format!(
                "anchors and aliases repeat too much; allowed: {} MiB",
                MAX_COPIED_BYTES >> 20
            );
            return Err(self.error(at, text));
        }
        Ok(())
    }

    fn refuse_tag(&self, tag: Option<&Tag>, at: &Marker) -> Result<(), Problem> {
        match tag {
            None => Ok(()),
            Some(_) => Err(self.error(
                at,
                "YAML tags are not supported; put quotes around a value that starts with !",
            )),
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), Problem> {
        match self.parser.next_event() {
            Some(Ok(event)) => Ok(event),
            Some(Err(error)) => {
                // After a colon, the parser quotes the unexpected character, which may be part of a password.
                let cause = error.info().split(": `").next().unwrap_or_default();
                let mut text = format!("invalid YAML: {cause}");
                if cause.contains("anchor") {
                    text += "; put quotes around a value that starts with * or &";
                } else if cause == "unexpected character" || cause.contains("expected comment or line break")
                {
                    text += "; put quotes around a value that starts with a symbol";
                }
                if let Some(found) = lookalike::describe_at_or_before_line(self.text, error.marker().line()) {
                    text += &format!("; {found}");
                }
                Err(self.error(error.marker(), text))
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

/// Replaces the `<<` key at `index` by the pairs of its mappings. The mapping's own keys win, and then the earlier mapping's.
fn merge(pairs: &mut Vec<(Name, Node)>, index: usize) -> Result<(), Problem> {
    let (merge_key, value) = pairs.remove(index);
    let sources = match value.body {
        Body::List(items) => items,
        _ => vec![value],
    };
    let mut taken: HashSet<String> = pairs.iter().map(|(name, _)| name.text.clone()).collect();
    let mut merged = Vec::new();
    for source in sources {
        let Body::Map(source) = source.body else {
            return Err(Problem {
                origin: merge_key.origin,
                key: merge_key.text,
                text: "expected a mapping, or a list of mappings".into(),
            });
        };
        merged.extend(
            source
                .into_iter()
                .filter(|(name, _)| taken.insert(name.text.clone())),
        );
    }
    pairs.splice(index..index, merged);
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn flow(node: &Node) -> String {
        match &node.body {
            Body::Scalar { text, .. } => text.clone(),
            Body::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
            Body::Map(pairs) => {
                let pairs = pairs
                    .iter()
                    .map(|(name, value)| format!("{}: {}", name.text, flow(value)));
                format!("{{{}}}", Vec::from_iter(pairs).join(", "))
            }
        }
    }

    fn read(text: &str) -> String {
        parse("f", text).map_or_else(|problem| problem.to_string(), |node| flow(&node))
    }

    #[test]
    fn merged_keys_yield_to_own_and_earlier_ones() {
        let anchors = "x-a: &a {k: a, l: a}\nx-b: &b {<<: *a, l: b, m: b}\n";
        for (text, expected) in [
            ("v: {k: 1, <<: *b, m: 2}", "{v: {k: 1, l: b, m: 2}}"),
            ("<<: [*a, *b]", "{k: a, l: a, m: b}"),
            ("v: {'<<': 1, x-a: 2}", "{v: {<<: 1, x-a: 2}}"),
            (
                "v: {<<: a}",
                "f:3:5: <<: expected a mapping, or a list of mappings",
            ),
        ] {
            assert_eq!(read(&format!("{anchors}{text}")), expected);
        }
        assert_eq!(parse_documents("f", anchors, 100).unwrap(), []);
    }

    #[test]
    fn surrogate_pairs_are_joined_only_in_double_quotes() {
        let pair = r"\ud83d\uDE00";
        assert_eq!(
            read(&format!(
                "# é\né: |\n  é{pair}\n\"{pair}\": [é{pair}, '{pair}', \"\\u00e9{pair}\\\\{pair}\"]"
            )),
            format!("{{é: é{pair}\n, 😀: [é{pair}, {pair}, é😀\\😀]}}")
        );
        assert!(read(r#"a: "\\ud83d\ude00""#).contains("invalid Unicode"));
        assert!(read(&format!("{{\"a\": \"{pair}\"")).contains("expected ',' or '}'"));
    }

    #[test]
    fn an_empty_block_is_refused_on_its_line() {
        for text in [
            "a: 1\nb: >",
            "a: 1\nb: >\n\nc: 1\n",
            "a:\n  - > # all\n  - b\n",
            "a: 1\nb: |-\n",
        ] {
            let error = read(text);
            assert!(
                error.starts_with("f:2:") && error.contains("put quotes"),
                "{text}: {error}"
            );
        }
        assert_eq!(read("a: >-\n  b\n  c\n"), "{a: b c}");
    }

    #[test]
    fn aliases_are_bounded_by_bytes_and_depth() {
        let copies = |count| format!("a: &a {}\nb: [{}]", "x".repeat(300_000), "*a, ".repeat(count));
        assert!(parse("f", &copies(10)).is_ok());
        assert!(read(&copies(200)).ends_with("allowed: 32 MiB"));
        assert!(read("a: &a [[[[[[[[[1]]]]]]]]]\nb: [[[[[[[[[*a]]]]]]]]]").contains("nested too deeply"));
    }
}
