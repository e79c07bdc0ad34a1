//! Types for describing a settings struct as a table of keys: names, documentation, value types and field accessors.
//!
//! A [`Key`] is generic over the struct that it belongs to, so the table reads and writes plain fields. [`entries`] turns a
//! table and its values into untyped [`Entry`]s, which printing, the reference, flags and environment variables share.

use super::kind::{EMPTY, Kind, Rule, Value};
use super::report::Report;
use super::suggest;
use super::yaml::{Body, MISSING_SPACE_HINT, Name, Node};

/// A documented key of the settings struct `T`.
pub struct Key<T: 'static> {
    pub name: &'static str,
    pub doc: &'static str,
    /// Command line flag without its dashes.
    pub flag: Option<&'static str>,
    pub shape: Shape<T>,
}

pub enum Shape<T: 'static> {
    Leaf(Leaf<T>),
    Tree(&'static dyn Tree<T>),
}

/// A key that holds a value.
pub struct Leaf<T> {
    pub kind: Kind,
    /// Describes the behavior when the key is unset; `None`: the key always has a value.
    pub unset: Option<&'static str>,
    /// Whether the key restricts access, so that an empty value is an error.
    pub restricts_access: bool,
    pub field: Field<T>,
}

/// Accessors for the field that holds a value.
pub struct Field<T> {
    pub get: fn(&T) -> Value,
    pub set: fn(&mut T, Value),
}

/// A key with nested keys.
pub trait Tree<T>: Sync {
    fn read(&self, node: &Node, path: &str, into: &mut T, report: &mut Report);
    fn entry(&self, current: &T, default: &T) -> Content;
}

/// A YAML mapping, stored as a `U` inside a `T`.
pub struct Section<T, U: 'static> {
    pub keys: &'static [Key<U>],
    /// Returns `None` if the section is absent.
    pub get: fn(&T) -> Option<U>,
    pub put: fn(&mut T, U),
    pub fresh: fn() -> U,
}

/// The name of a record's invalid key, and the error text.
pub type KeyError = (&'static str, String);

/// A YAML list of mappings, each stored as a `U`.
pub struct Records<T, U: 'static> {
    pub keys: &'static [Key<U>],
    pub get: fn(&T) -> Vec<U>,
    /// Validates and appends one record.
    pub push: fn(&mut T, U) -> Result<(), KeyError>,
    pub fresh: fn() -> U,
}

/// A type-erased key with its current and default values.
pub struct Entry {
    pub name: &'static str,
    pub doc: &'static str,
    pub flag: Option<&'static str>,
    pub content: Content,
}

pub enum Content {
    Leaf {
        kind: &'static Kind,
        unset: Option<&'static str>,
        value: Value,
        default: Value,
    },
    /// `present` is false for an absent optional section, whose entries then hold the defaults.
    Section { present: bool, entries: Vec<Entry> },
    /// `sample` is a record of defaults, for documenting the keys.
    Records {
        records: Vec<Vec<Entry>>,
        sample: Vec<Entry>,
    },
}

impl<T> Key<T> {
    /// A key that always has a value.
    pub const fn value(name: &'static str, kind: Kind, field: Field<T>, doc: &'static str) -> Self {
        Self {
            name,
            doc,
            flag: None,
            shape: Shape::Leaf(Leaf {
                kind,
                unset: None,
                restricts_access: false,
                field,
            }),
        }
    }

    /// An optional key. `unset` describes the behavior when it is not set.
    pub const fn optional(
        name: &'static str,
        kind: Kind,
        field: Field<T>,
        unset: &'static str,
        doc: &'static str,
    ) -> Self {
        Self {
            name,
            doc,
            flag: None,
            shape: Shape::Leaf(Leaf {
                kind,
                unset: Some(unset),
                restricts_access: false,
                field,
            }),
        }
    }

    /// A section or a list of records.
    pub const fn tree(name: &'static str, tree: &'static dyn Tree<T>, doc: &'static str) -> Self {
        Self {
            name,
            doc,
            flag: None,
            shape: Shape::Tree(tree),
        }
    }

    /// Makes an empty value an error, so that an unset template variable cannot lift the restriction that the key imposes.
    pub const fn restricts_access(mut self) -> Self {
        if let Shape::Leaf(leaf) = &mut self.shape {
            leaf.restricts_access = true;
        }
        self
    }

    /// Gives the key a dedicated command line flag.
    pub const fn flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }
}

/// Returns every key with its value in `current` and in `default`.
pub fn entries<T>(keys: &'static [Key<T>], current: &T, default: &T) -> Vec<Entry> {
    let content = |shape: &'static Shape<T>| match shape {
        Shape::Tree(tree) => tree.entry(current, default),
        Shape::Leaf(leaf) => Content::Leaf {
            kind: &leaf.kind,
            unset: leaf.unset,
            value: (leaf.field.get)(current),
            default: (leaf.field.get)(default),
        },
    };
    let entry = |key: &'static Key<T>| Entry {
        name: key.name,
        doc: key.doc,
        flag: key.flag,
        content: content(&key.shape),
    };
    keys.iter().map(entry).collect()
}

/// Reads a mapping into `into`; `path` is the dotted path of the mapping, empty for the file itself.
pub fn read_section<T>(keys: &'static [Key<T>], node: &Node, path: &str, into: &mut T, report: &mut Report) {
    if node.is_null() {
        return;
    }
    let Body::Map(pairs) = &node.body else {
        let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
        let text = format!(
            "{} is not a section; allowed: a mapping with the keys {}",
            node.describe(),
            names.join(", ")
        );
        return report.add_problem(&node.origin, path, text);
    };
    let section_path = path;
    for (name, child) in pairs {
        let path = join(section_path, &name.text);
        let aliased = super::aliases::resolve(&path).and_then(|key| key.rsplit('.').next());
        if let Some(key) = aliased.filter(|key| pairs.iter().any(|(other, _)| other.text == *key)) {
            report.add_problem(
                &name.origin,
                path,
                format!("an alias of {key}, which is also set"),
            );
            continue;
        }
        match keys.iter().find(|key| key.name == aliased.unwrap_or(&name.text)) {
            None => report_unknown_key(keys, node, section_path, name, report),
            Some(Key {
                shape: Shape::Tree(tree),
                ..
            }) => {
                report.record_section_origin(&path, &child.origin);
                tree.read(child, &path, into, report);
            }
            Some(Key {
                shape: Shape::Leaf(leaf),
                ..
            }) => {
                report.record_origin(&path, &child.origin);
                let is_aliased_size = aliased.is_some() && matches!(leaf.kind, Kind::Size { .. });
                let size = is_aliased_size.then(|| super::aliases::with_byte_unit(child));
                read_leaf(leaf, size.as_ref().unwrap_or(child), &path, into, report);
            }
        }
    }
}

impl<T, U> Tree<T> for Section<T, U> {
    fn read(&self, node: &Node, path: &str, into: &mut T, report: &mut Report) {
        // A `tls:` whose keys are all commented out must not mean plaintext. Only a listener can opt out with `null`.
        let is_blank = matches!(&node.body, Body::Scalar { text, .. } if text.is_empty());
        let is_outbound = path.starts_with("bridges[") || path.starts_with("leafnodes.remotes[");
        let requires_tls = path.ends_with(".tls") && (is_blank || is_outbound);
        if node.is_null() && !requires_tls {
            return;
        }
        let mut section = (self.get)(into).unwrap_or_else(self.fresh);
        read_section(self.keys, node, path, &mut section, report);
        (self.put)(into, section);
    }

    fn entry(&self, current: &T, default: &T) -> Content {
        let fresh = (self.get)(default).unwrap_or_else(self.fresh);
        let section = (self.get)(current);
        let entries = entries(self.keys, section.as_ref().unwrap_or(&fresh), &fresh);
        Content::Section {
            present: section.is_some(),
            entries,
        }
    }
}

impl<T, U> Tree<T> for Records<T, U> {
    fn read(&self, node: &Node, path: &str, into: &mut T, report: &mut Report) {
        if node.is_null() {
            return;
        }
        let Body::List(items) = &node.body else {
            let text = format!("{} is not a list; allowed: a list of mappings", node.describe());
            return report.add_problem(&node.origin, path, text);
        };
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            report.record_origin(&path, &item.origin);
            let problems = report.problem_count();
            let mut record = (self.fresh)();
            read_section(self.keys, item, &path, &mut record, report);
            // Skip validating a record with an invalid key: it would only report that key as missing.
            if report.problem_count() > problems {
                continue;
            }
            if let Err((key, text)) = (self.push)(into, record) {
                report.problem_at_key(&join(&path, key), text);
            }
        }
    }

    fn entry(&self, current: &T, _: &T) -> Content {
        let fresh = (self.fresh)();
        let records = (self.get)(current)
            .iter()
            .map(|record| entries(self.keys, record, &fresh))
            .collect();
        Content::Records {
            records,
            sample: entries(self.keys, &fresh, &fresh),
        }
    }
}

fn read_leaf<T>(leaf: &Leaf<T>, node: &Node, path: &str, into: &mut T, report: &mut Report) {
    match read_value(leaf, node) {
        Ok(value) => {
            report.set_off(path, value == Value::Off);
            (leaf.field.set)(into, value);
        }
        Err((node, error)) => {
            let mut allowed = leaf.kind.allowed();
            if leaf.unset.is_some() && !matches!(leaf.kind, Kind::Port) {
                allowed = format!("{allowed}, or {}", leaf.kind.unset_word());
            }
            report.add_problem(&node.origin, path, format!("{error}; allowed: {allowed}"));
        }
    }
}

fn read_value<'n, T>(leaf: &Leaf<T>, node: &'n Node) -> Result<Value, (&'n Node, String)> {
    node.check_value().map_err(|error| (node, error))?;
    let wrong_type = |node: &'n Node| {
        (
            node,
            format!("{} is not a {}", node.describe(), leaf.kind.type_name()),
        )
    };
    match (&node.body, &leaf.kind) {
        // An empty string is what a template produces for an unset variable.
        (Body::Scalar { text, .. }, kind)
            if text.is_empty() && (leaf.restricts_access || matches!(kind, Kind::Secret)) =>
        {
            Err((node, EMPTY.to_owned()))
        }
        _ if node.is_null() && leaf.unset.is_some() => Ok(Value::Unset),
        (Body::Scalar { .. }, _) if node.is_null() => Err((node, "no value".to_owned())),
        // Also accept a quoted `off`, which templates write because the plain word is a boolean in YAML 1.1.
        (Body::Scalar { text, .. }, kind)
            if leaf.unset.is_some() && kind.is_off(text) && kind.unset_word() == "off" =>
        {
            Ok(Value::Unset)
        }
        (Body::List(_), Kind::Texts(rule)) => read_list(rule, node),
        // Only in flags and variables do commas separate a list's items.
        (Body::Scalar { .. }, Kind::Texts(rule)) if node.is_in_file() => read_list(rule, node),
        (Body::Scalar { text, .. }, kind) => kind.read(text).map_err(|error| (node, error)),
        _ => Err(wrong_type(node)),
    }
}

fn read_list<'n>(rule: &Rule, node: &'n Node) -> Result<Value, (&'n Node, String)> {
    node.check_list().map_err(|error| (node, error))?;
    let items = match &node.body {
        Body::List(items) => &items[..],
        _ => std::slice::from_ref(node),
    };
    let read = |item: &Node| {
        item.check_value()?;
        match &item.body {
            Body::Scalar { text, .. } if !item.is_null() => rule.read(text),
            _ => Err(format!("{} is not {}", item.describe(), rule.allowed)),
        }
    };
    let texts = items.iter().map(|item| read(item).map_err(|error| (item, error)));
    texts.collect::<Result<_, _>>().map(Value::Texts)
}

fn report_unknown_key<T>(keys: &[Key<T>], section: &Node, path: &str, name: &Name, report: &mut Report) {
    let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
    let elsewhere = report.keys_named(&name.text);
    let shown = if elsewhere.is_empty() {
        section.printable_key(&name.text, &names, path.is_empty())
    } else {
        Some(&*name.text)
    };
    let hint = match suggest::nearest(&name.text, names.iter().copied()) {
        _ if shown.is_some_and(|key| names.contains(&key)) => MISSING_SPACE_HINT.to_owned(),
        Some(near) => format!("did you mean {near:?}?"),
        None if elsewhere.is_empty() => format!("allowed: {}", names.join(", ")),
        None => format!("did you mean {}?", elsewhere.join(" or ")),
    };
    let path = shown.map_or_else(|| path.to_owned(), |key| join(path, key));
    report.add_problem(&name.origin, path, format!("unknown key; {hint}"));
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}
