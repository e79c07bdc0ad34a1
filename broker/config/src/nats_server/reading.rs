//! Typed accessors for values of the file, and the report that collects errors and warnings.
//!
//! A type mismatch is worded as Go's failed type assertion, because that is what nats-server prints.

use std::fmt::Display;

use mainstem_text::duration::{self, SECOND};
use nats_conf::{Map, Node, Position, Value};

/// A one-line error message that starts with its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConfigError(pub String);

pub(super) type ReadResult<T> = Result<T, ConfigError>;

/// The entries of a list, each with its place in the file.
pub(super) type Located<T> = Vec<(T, Position)>;

/// Builds an error located at `node`.
pub(super) fn error_at(node: &Node, reason: impl Display) -> ConfigError {
    ConfigError(format!("{}: {reason}", node.at))
}

/// Builds the error for a token or password that is present but empty.
pub(super) fn empty_secret(what: &str, node: &Node) -> ConfigError {
    error_at(
        node,
        format_args!("the {what} is empty: set a value or omit the key"),
    )
}

/// All errors and warnings of a file, which nats-server reports together.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub errors: Vec<String>,
    /// Warnings that nats-server also gives. These fail `-t`.
    pub warnings: Vec<String>,
    /// Warnings specific to Mainstem, such as for unsupported settings. These do not fail `-t`.
    pub notices: Vec<String>,
}

impl Report {
    pub fn error(&mut self, ConfigError(line): ConfigError) {
        self.errors.push(line);
    }

    pub fn unknown_field(&mut self, key: &str, node: &Node) {
        if !node.is_variable {
            self.error(error_at(node, format_args!("unknown field {key:?}")));
        }
    }

    pub fn warn_misuse(&mut self, key: &str, node: &Node, reason: &str) {
        self.warnings
            .push(format!("{}: invalid use of field {key:?}: {reason}", node.at));
    }

    /// Warns that a directive is unsupported and ignored.
    pub fn warn_unsupported(&mut self, node: &Node, what: &str) {
        self.notices.push(format!(
            "{}: {what} is not supported: the setting has no effect",
            node.at
        ));
    }

    /// Reports an error for an unsupported directive that restricts access or carries traffic.
    pub fn refuse(&mut self, node: &Node, what: &str) {
        self.error(error_at(
            node,
            format_args!("{what} is not supported, and running without it would be unsafe"),
        ));
    }

    /// Calls `read` for each entry, with the key in lower case and as written. An error is recorded and does not stop the
    /// iteration.
    pub fn each_key(
        &mut self,
        map: &Map,
        mut read: impl FnMut(&mut Self, &str, &str, &Node) -> ReadResult<()>,
    ) {
        for (key, node) in map.iter() {
            if let Err(error) = read(self, &key.to_lowercase(), key, node) {
                self.error(error);
            }
        }
    }
}

/// Returns Go's name for the value's type.
pub(super) fn go_type(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "string",
        Value::Bool(_) => "bool",
        Value::Integer(_) => "int64",
        Value::Float(_) => "float64",
        Value::Datetime(_) => "time.Time",
        Value::Array(_) => "[]interface {}",
        Value::Map(_) => "map[string]interface {}",
    }
}

fn wrong_type(node: &Node, wanted: &str) -> ConfigError {
    let found = go_type(&node.value);
    error_at(
        node,
        format_args!("interface conversion: interface {{}} is {found}, not {wanted}"),
    )
}

pub(super) fn text(node: &Node) -> ReadResult<&str> {
    match &node.value {
        Value::String(text) => Ok(text),
        _ => Err(wrong_type(node, "string")),
    }
}

/// A password or token, in plaintext or in a supported hash format.
pub(super) fn secret(node: &Node) -> ReadResult<&str> {
    let stored = text(node)?;
    crate::secret::check_hash(stored).map_err(|reason| error_at(node, reason))?;
    Ok(stored)
}

pub(super) fn boolean(node: &Node) -> ReadResult<bool> {
    match node.value {
        Value::Bool(on) => Ok(on),
        _ => Err(wrong_type(node, "bool")),
    }
}

pub(super) fn integer(node: &Node) -> ReadResult<i64> {
    match node.value {
        Value::Integer(number) => Ok(number),
        _ => Err(wrong_type(node, "int64")),
    }
}

pub(super) fn map(node: &Node) -> ReadResult<&Map> {
    match &node.value {
        Value::Map(map) => Ok(map),
        _ => Err(wrong_type(node, "map[string]interface {}")),
    }
}

/// Returns the node as a map, or else an error with the message `expected`, in which `%T` is replaced by the node's Go type
/// name.
pub(super) fn map_or<'n>(node: &'n Node, expected: &str) -> ReadResult<&'n Map> {
    match &node.value {
        Value::Map(map) => Ok(map),
        other => Err(error_at(node, expected.replace("%T", go_type(other)))),
    }
}

/// Like [`map_or`], for an array.
pub(super) fn array_or<'n>(node: &'n Node, expected: &str) -> ReadResult<&'n [Node]> {
    match &node.value {
        Value::Array(nodes) => Ok(nodes),
        other => Err(error_at(node, expected.replace("%T", go_type(other)))),
    }
}

/// Like [`map_or`], for a string.
pub(super) fn text_or<'n>(node: &'n Node, expected: &str) -> ReadResult<&'n str> {
    text(node).map_err(|_| error_at(node, expected.replace("%T", go_type(&node.value))))
}

/// Reads an array of strings.
pub(super) fn text_array(node: &Node) -> ReadResult<Vec<String>> {
    let Value::Array(nodes) = &node.value else {
        return Err(wrong_type(node, "[]interface {}"));
    };
    nodes.iter().map(|node| text(node).map(str::to_owned)).collect()
}

/// Reads a duration in nanoseconds. A bare number means seconds, and produces a warning.
pub(super) fn duration_ns(field: &str, node: &Node, report: &mut Report) -> ReadResult<i64> {
    match &node.value {
        Value::String(text) => duration::parse(text)
            .map_err(|error| error_at(node, format_args!("error parsing {field}: {error}"))),
        _ => {
            report.warn_misuse(field, node, &format!("{field} should be converted to a duration"));
            let seconds = integer(node)?;
            Ok(seconds.saturating_mul(SECOND))
        }
    }
}

/// Reads a timeout in seconds from a number or a duration. `block` names the enclosing block in errors.
pub(super) fn seconds(block: &str, node: &Node) -> ReadResult<f64> {
    match &node.value {
        Value::Integer(seconds) => Ok(*seconds as f64),
        Value::Float(seconds) => Ok(*seconds),
        Value::String(text) => match duration::parse(text) {
            Ok(ns) => Ok(ns as f64 / SECOND as f64),
            Err(error) => Err(error_at(
                node,
                format_args!("error parsing {block} config, 'timeout' {error}"),
            )),
        },
        _ => Err(error_at(
            node,
            format_args!("error parsing {block} config, 'timeout' wrong type"),
        )),
    }
}

/// Reads a string or an array of strings.
pub(super) fn texts(field: &str, node: &Node, report: &mut Report) -> ReadResult<Vec<String>> {
    let nodes = match &node.value {
        Value::String(text) => return Ok(vec![text.clone()]),
        Value::Array(nodes) => nodes,
        other => {
            let found = go_type(other);
            return Err(error_at(
                node,
                format_args!("error parsing {field}: unsupported type {found}"),
            ));
        }
    };
    let mut texts = Vec::with_capacity(nodes.len());
    for node in nodes {
        match &node.value {
            Value::String(text) => texts.push(text.clone()),
            other => {
                let found = go_type(other);
                report.error(error_at(
                    node,
                    format_args!("error parsing {field}: unsupported type in array {found}"),
                ));
            }
        }
    }
    Ok(texts)
}

/// Host and port of a `listen` key; a port alone leaves the host empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostPort {
    pub host: String,
    pub port: i64,
}

pub(super) fn host_port(node: &Node) -> ReadResult<HostPort> {
    match &node.value {
        Value::Integer(port) => Ok(HostPort {
            host: String::new(),
            port: *port,
        }),
        Value::String(text) => {
            let Some((host, port)) = split_host_port(text) else {
                return Err(error_at(
                    node,
                    format_args!("could not parse address string {text:?}"),
                ));
            };
            match port.parse() {
                Ok(port) => Ok(HostPort {
                    host: host.to_owned(),
                    port,
                }),
                Err(_) => Err(error_at(node, format_args!("could not parse port {port:?}"))),
            }
        }
        other => Err(error_at(
            node,
            format_args!("expected port or host:port, got {}", go_type(other)),
        )),
    }
}

/// Splits `host:port` and `[v6]:port`; a host with colons needs brackets.
pub(super) fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    (!host.contains(['[', ']']) && !port.contains(['[', ']'])).then_some((host, port))
}

/// Reads the switch of an unsupported feature, and warns if it is on.
pub(super) fn warn_if_on(what: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    if boolean(node)? {
        report.warn_unsupported(node, what);
    }
    Ok(())
}

/// Reads the switch of an unsupported restriction, and refuses it if it is on.
pub(super) fn refuse_if_on(what: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    if boolean(node)? {
        report.refuse(node, what);
    }
    Ok(())
}

/// Reads the block of an unsupported feature, and refuses it unless it is empty. `expected` is as for [`map_or`].
pub(super) fn refuse_unless_empty(
    what: &str,
    expected: &str,
    node: &Node,
    report: &mut Report,
) -> ReadResult<()> {
    if map_or(node, expected)?.iter().next().is_some() {
        report.refuse(node, what);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_ports_are_split_at_the_last_colon() {
        assert_eq!(split_host_port("localhost:4222"), Some(("localhost", "4222")));
        assert_eq!(split_host_port(":-1"), Some(("", "-1")));
        assert_eq!(split_host_port("[::1]:4222"), Some(("::1", "4222")));
        for text in ["localhost", "::1:4222", "[::1]", "[::1:4222", "a]:1"] {
            assert_eq!(split_host_port(text), None, "{text}");
        }
    }
}
