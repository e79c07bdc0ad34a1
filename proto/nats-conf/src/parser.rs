//! The parser: builds maps, arrays and values from tokens, and resolves variables and includes.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::error::Error;
use crate::lexer::{Lexer, Token, TokenKind};
use crate::limits::{MAX_COPIED_BYTES, MAX_FILES, MAX_INCLUDE_DEPTH, MAX_INPUT_BYTES, MAX_NESTING};
use crate::number;
use crate::source::Source;
use crate::value::{Map, Node, Position, Value};

/// A `$2a$...` without quotes is a bcrypt hash and not a variable.
const BCRYPT_PREFIX: &str = "2a$";
/// Key under which the value of an environment variable is parsed.
const VARIABLE_KEY: &str = "pk";

/// State shared by all files of one configuration.
pub(crate) struct Session<'s> {
    source: &'s dyn Source,
    files: usize,
    input_bytes: usize,
    copied_bytes: usize,
    /// Environment variables currently being expanded, for cycle detection.
    open_variables: Vec<String>,
}

impl<'s> Session<'s> {
    pub fn new(source: &'s dyn Source) -> Self {
        Self {
            source,
            files: 0,
            input_bytes: 0,
            copied_bytes: 0,
            open_variables: Vec::new(),
        }
    }

    pub fn parse_file(&mut self, path: &str, depth: usize) -> Result<Map, Error> {
        self.files += 1;
        check_limit("files", self.files, MAX_FILES)?;
        let mut text = self
            .source
            .read(Path::new(path))
            .map_err(|reason| Error::Read { reason })?;
        // In a file with LF line endings, a CR may be part of a string.
        if !text.contains(&b'\n') {
            for byte in text.iter_mut().filter(|byte| **byte == b'\r') {
                *byte = b'\n';
            }
        }
        self.parse_bytes(&text, path, depth)
    }

    pub fn parse_bytes(&mut self, text: &[u8], path: &str, depth: usize) -> Result<Map, Error> {
        self.input_bytes += text.len();
        check_limit("bytes of text", self.input_bytes, MAX_INPUT_BYTES)?;
        check_limit("nested includes", depth, MAX_INCLUDE_DEPTH)?;
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        Parser::new(self, path, depth).run(text)
    }
}

fn check_limit(what: &'static str, used: usize, limit: usize) -> Result<(), Error> {
    if used > limit {
        Err(Error::Limit { what, limit })
    } else {
        Ok(())
    }
}

/// An open map or array that receives values.
enum Container {
    Map(Map),
    Array(Vec<Node>),
}

/// A key whose value has not been parsed yet.
struct Key {
    name: String,
    at: Position,
}

/// Parser state for one file.
struct Parser<'a, 's> {
    session: &'a mut Session<'s>,
    file: Arc<str>,
    depth: usize,
    /// Open maps and arrays, the innermost last; the first one is the file's own map.
    containers: Vec<Container>,
    keys: Vec<Key>,
}

impl<'a, 's> Parser<'a, 's> {
    fn new(session: &'a mut Session<'s>, path: &str, depth: usize) -> Self {
        let containers = vec![Container::Map(Map::default())];
        Self {
            session,
            file: path.into(),
            depth,
            containers,
            keys: Vec::new(),
        }
    }

    fn run(mut self, text: &[u8]) -> Result<Map, Error> {
        let mut lexer = Lexer::new(text);
        let mut ends_in_key = false;
        loop {
            let token = lexer.next_token().map_err(|error| Error::Syntax {
                at: Position {
                    file: self.file.clone(),
                    line: error.line,
                    column: error.column,
                },
                reason: error.reason,
            })?;
            check_limit("nested maps and arrays", lexer.nesting(), MAX_NESTING)?;
            if token.kind == TokenKind::End {
                return self.finish(&token, ends_in_key);
            }
            // A surplus closing brace at the end is scanned as a key; accept it, for JSON-style files.
            ends_in_key = token.kind == TokenKind::Key && token.text != "}";
            self.process_token(token)?;
        }
    }

    fn finish(mut self, end: &Token, ends_in_key: bool) -> Result<Map, Error> {
        let at = self.position(end);
        if ends_in_key {
            return Err(Error::NoValue { at });
        }
        match (self.containers.pop(), self.containers.is_empty()) {
            (Some(Container::Map(map)), true) => Ok(map),
            _ => Err(Error::Syntax {
                at,
                reason: "Unexpected EOF.".into(),
            }),
        }
    }

    fn position(&self, token: &Token) -> Position {
        Position {
            file: self.file.clone(),
            line: token.line,
            column: token.column,
        }
    }

    fn process_token(&mut self, token: Token) -> Result<(), Error> {
        let at = self.position(&token);
        let bad = |reason| Error::BadValue {
            at: at.clone(),
            reason,
        };
        let is_from_variable = matches!(token.kind, TokenKind::Variable);
        let value = match token.kind {
            TokenKind::Key => {
                self.keys.push(Key { name: token.text, at });
                return Ok(());
            }
            TokenKind::MapStart => {
                self.containers.push(Container::Map(Map::default()));
                return Ok(());
            }
            TokenKind::ArrayStart => {
                self.containers.push(Container::Array(Vec::new()));
                return Ok(());
            }
            TokenKind::MapEnd | TokenKind::ArrayEnd => self.close_container(&at)?,
            TokenKind::Include => return self.include(&token.text, at),
            TokenKind::Variable => self.look_up_variable(&token.text, &at)?,
            TokenKind::String => Value::String(token.text),
            TokenKind::Bool => Value::Bool(is_true_word(&token.text)),
            TokenKind::Integer => Value::Integer(number::parse_integer(&token.text).map_err(bad)?),
            TokenKind::Float => Value::Float(number::parse_float(&token.text).map_err(bad)?),
            TokenKind::Datetime => {
                number::check_datetime(&token.text).map_err(bad)?;
                Value::Datetime(token.text)
            }
            TokenKind::End => return Ok(()),
        };
        self.add_value(Node {
            value,
            at,
            is_variable: false,
            is_from_variable,
        })
    }

    /// Ends the innermost map or array; the file's own map stays open.
    fn close_container(&mut self, at: &Position) -> Result<Value, Error> {
        let unexpected = || Error::Syntax {
            at: at.clone(),
            reason: "Unexpected end of a map or an array.".into(),
        };
        if self.containers.len() < 2 {
            return Err(unexpected());
        }
        match self.containers.pop().ok_or_else(unexpected)? {
            Container::Map(map) => Ok(Value::Map(map)),
            Container::Array(nodes) => Ok(Value::Array(nodes)),
        }
    }

    /// Adds a value to the innermost map or array. In a map, the value takes the position of its key.
    fn add_value(&mut self, mut node: Node) -> Result<(), Error> {
        match self.containers.last_mut() {
            Some(Container::Array(nodes)) => nodes.push(node),
            Some(Container::Map(map)) => {
                let Some(key) = self.keys.pop() else {
                    return Err(Error::NoValue { at: node.at });
                };
                node.at = key.at;
                map.insert(key.name, node);
            }
            None => return Err(Error::NoValue { at: node.at }),
        }
        Ok(())
    }

    /// Looks a variable up in the open maps, then in the environment.
    fn look_up_variable(&mut self, name: &str, at: &Position) -> Result<Value, Error> {
        if name.starts_with(BCRYPT_PREFIX) {
            return Ok(Value::String(format!("${name}")));
        }
        for container in self.containers.iter_mut().rev() {
            let Container::Map(map) = container else { continue };
            let Some(node) = map.get_mut(name) else { continue };
            node.is_variable = true;
            self.session.copied_bytes += node.value.size_bytes();
            check_limit(
                "bytes copied by variables",
                self.session.copied_bytes,
                MAX_COPIED_BYTES,
            )?;
            return Ok(node.value.clone());
        }
        match self.value_from_environment(name) {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Err(Error::UnknownVariable {
                at: at.clone(),
                name: name.into(),
            }),
            Err(source) => Err(Error::BadVariable {
                at: at.clone(),
                name: name.into(),
                source: Box::new(source),
            }),
        }
    }

    /// Parses the value of an environment variable as if it were written in the file.
    fn value_from_environment(&mut self, name: &str) -> Result<Option<Value>, Error> {
        if self.session.open_variables.iter().any(|open| open == name) {
            return Err(Error::VariableCycle { name: name.into() });
        }
        let Some(text) = self.session.source.variable(name) else {
            return Ok(None);
        };
        let text = format!("{VARIABLE_KEY}={text}");
        self.session.open_variables.push(name.into());
        let parsed = self.session.parse_bytes(text.as_bytes(), "", self.depth + 1);
        self.session.open_variables.pop();
        Ok(parsed?.get(VARIABLE_KEY).map(|node| node.value.clone()))
    }

    /// Merges the entries of an included file into the innermost map.
    fn include(&mut self, name: &str, at: Position) -> Result<(), Error> {
        let path = resolve_include(&self.file, name);
        let included = self
            .session
            .parse_file(&path, self.depth + 1)
            .map_err(|source| match source {
                limit @ Error::Limit { .. } => limit,
                source => Error::Include {
                    at,
                    name: name.into(),
                    source: Box::new(source),
                },
            })?;
        for (name, node) in included.into_entries() {
            self.keys.push(Key {
                name,
                at: node.at.clone(),
            });
            self.add_value(node)?;
        }
        Ok(())
    }
}

fn is_true_word(text: &str) -> bool {
    ["true", "yes", "on"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word))
}

/// Resolves an include path relative to the including file's directory, even if it starts with `/`.
fn resolve_include(file: &str, name: &str) -> String {
    let dir = Path::new(file).parent().unwrap_or(Path::new(""));
    let mut path = PathBuf::new();
    let parts = Path::new(name)
        .components()
        .filter(|part| !matches!(part, Component::RootDir));
    for part in dir.components().chain(parts) {
        match part {
            Component::CurDir => {}
            Component::ParentDir if ends_in_name(&path) => {
                path.pop();
            }
            Component::ParentDir if path.has_root() => {}
            part => path.push(part),
        }
    }
    if path.as_os_str().is_empty() {
        ".".into()
    } else {
        path.to_string_lossy().into_owned()
    }
}

fn ends_in_name(path: &Path) -> bool {
    matches!(path.components().next_back(), Some(Component::Normal(_)))
}
