//! YAML values, and the rules by which the configuration, resources and fixtures read them.
//!
//! The errors quote only keys and names, because a misplaced value, or a file that is passed by mistake, may hold a secret.

use crate::{Origin, lookalike, suggest};

/// The hint for an unknown key whose [printable part](Node::printable_key) is a known key, as in `port:1`.
pub const MISSING_SPACE_HINT: &str = "put a colon and a space before the value";
/// Maximum length of a key or name that an error shows.
const MAX_SHOWN_BYTES: usize = 64;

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

    /// Whether this is `null`, `~`, or an unquoted empty scalar.
    pub fn is_null(&self) -> bool {
        matches!(self.unquoted_text(), Some("" | "~" | "null" | "Null" | "NULL"))
    }

    /// Whether a file has nothing, or only a comment, in place of this value. Only a section may be blank.
    pub fn is_blank(&self) -> bool {
        self.is_in_file() && self.unquoted_text() == Some("")
    }

    pub fn is_in_file(&self) -> bool {
        matches!(self.origin, Origin::File { .. })
    }

    /// Names the node's form, for an error.
    pub fn describe(&self) -> &'static str {
        match self.body {
            Body::Scalar { .. } if self.is_null() => "null",
            Body::Scalar { .. } => "a single value",
            Body::List(_) => "a list",
            Body::Map(_) => "a mapping",
        }
    }

    /// Checks a node that must be a value, not a section.
    ///
    /// # Errors
    /// The node is blank, or is unquoted and starts or ends with a lookalike of a quote or space.
    pub fn check_value(&self) -> Result<(), String> {
        if self.is_blank() {
            return Err("the value is empty; put quotes around one that starts with #".into());
        }
        let text = self.unquoted_text().filter(|_| self.is_in_file());
        match text.and_then(lookalike::describe_at_either_end) {
            Some(found) => Err(format!("the value has {found}; remove it, or quote the value")),
            None => Ok(()),
        }
    }

    /// Checks a node that must be a list, for which a single value can stand.
    ///
    /// # Errors
    /// The node is blank, or holds text that is probably several items. As one deny rule, such text would deny none of them.
    pub fn check_list(&self) -> Result<(), String> {
        self.check_value()?;
        match &self.body {
            Body::Scalar { text, plain: true } if text.starts_with('-') => {
                Err("put a space after the dash of a list item, or quote an item that starts with one".into())
            }
            Body::Scalar { text, .. } => {
                let Some((first, _)) = text.split_once(|c: char| c == ',' || c.is_whitespace()) else {
                    return Ok(());
                };
                // A URL may hold credentials, and a long item may be a token.
                let is_name = (1..=MAX_SHOWN_BYTES).contains(&first.len()) && !first.contains([':', '@']);
                let first = if is_name { first } else { "a" }.escape_debug();
                Err(format!(
                    "a comma or space does not make a list; write [{first}, ...], and quote an item that contains one"
                ))
            }
            Body::List(items) => {
                // Commas belong to a distinguished name, such as `CN=a,O=b`.
                let has_comma = |text: &str| text.contains(',') && !text.contains('=');
                if items.iter().filter_map(Self::unquoted_text).any(has_comma) {
                    return Err("an item has a comma; give each item its own line, or quote it".into());
                }
                Ok(())
            }
            Body::Map(_) => Ok(()),
        }
    }

    /// Returns what an error may show of one of this mapping's keys that is not among the `known` ones.
    ///
    /// Such a key may be a password: YAML reads `password:abc`, the end of `{password: a,bc}`, and a password file that contains
    /// a colon as keys. So it must resemble a known key, or be a word with a value in a file that has known keys.
    pub fn printable_key<'a>(&self, key: &'a str, known: &[&str], is_top_level: bool) -> Option<&'a str> {
        let Body::Map(pairs) = &self.body else {
            return None;
        };
        let word = key.split([':', '=', ' ']).next()?;
        if suggest::nearest(word, known.iter().copied()).is_some() {
            return Some(word);
        }
        let is_word = word == key && key.len() <= MAX_SHOWN_BYTES;
        let has_value = pairs
            .iter()
            .any(|(name, value)| name.text == key && !value.is_blank());
        let has_known_keys = !is_top_level || pairs.iter().any(|(name, _)| known.contains(&&*name.text));
        (is_word && has_value && has_known_keys).then_some(key)
    }

    fn unquoted_text(&self) -> Option<&str> {
        match &self.body {
            Body::Scalar { text, plain: true } => Some(text),
            _ => None,
        }
    }
}

/// Parses `true`, `yes`, `on` and their opposites, in any case.
pub fn parse_boolean(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}
