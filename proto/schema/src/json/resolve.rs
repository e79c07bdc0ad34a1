//! Finding the target of a `$ref` among the given documents. A URL is only a name: nothing is ever fetched.

use std::collections::HashMap;
use std::ptr;
use std::rc::Rc;

use serde_json::Value;

use crate::{Error, MAX_NAME_BYTES, invalid};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Draft {
    Four,
    Six,
    #[default]
    Seven,
    /// 2019-09 or later, in which the sibling keywords of `$ref` apply.
    Modern,
}

/// The name and schema of each `$dynamicAnchor`. A `$recursiveAnchor` has the empty name.
pub type DynamicAnchors<'a> = Vec<(&'a str, &'a Value)>;

/// The base URL and dialect that a subschema inherits from its enclosing schemas.
#[derive(Clone, Default)]
struct Scope {
    base: Rc<str>,
    draft: Draft,
    /// The position of the document among those added.
    document: usize,
}

#[derive(Default)]
pub struct Resolver<'a> {
    /// Documents and `$id`s by URL, and anchors by URL with fragment.
    targets: HashMap<String, &'a Value>,
    scopes: HashMap<*const Value, Scope>,
    /// By base URL.
    dynamic_anchors: HashMap<Rc<str>, DynamicAnchors<'a>>,
    documents: usize,
}

impl<'a> Resolver<'a> {
    pub fn add(&mut self, name: &str, document: &'a Value) -> Result<(), Error> {
        let base = resolve_url("", name.trim_end_matches('#'));
        self.targets.insert(base.clone(), document);
        self.documents += 1;
        self.index(
            document,
            Scope {
                base: base.into(),
                draft: Draft::default(),
                document: self.documents,
            },
        )
    }

    fn index(&mut self, value: &'a Value, mut scope: Scope) -> Result<(), Error> {
        let object = match value {
            Value::Object(object) => object,
            Value::Array(items) => return items.iter().try_for_each(|item| self.index(item, scope.clone())),
            _ => return Ok(()),
        };
        let text = |key: &str| object.get(key).and_then(Value::as_str);
        if let Some(dialect) = text("$schema") {
            let drafts = [
                ("/draft/", Draft::Modern),
                ("/draft-04/", Draft::Four),
                ("//json-schema.org/schema", Draft::Four),
                ("/draft-06/", Draft::Six),
            ];
            let known = drafts.into_iter().find(|(part, _)| dialect.contains(part));
            scope.draft = known.map(|(_, draft)| draft).unwrap_or_default();
        }
        let id = text("$id").or(text("id")).unwrap_or_default();
        let (url, fragment) = id.split_once('#').unwrap_or((id, ""));
        if !url.is_empty() {
            scope.base = resolve_url(&scope.base, url).into();
            self.targets.insert(scope.base.to_string(), value);
        }
        if scope.base.len() > MAX_NAME_BYTES {
            return Err(invalid(format!(
                "an $id or reference name exceeds {MAX_NAME_BYTES} bytes"
            )));
        }
        for anchor in [Some(fragment), text("$anchor"), text("$dynamicAnchor")]
            .into_iter()
            .flatten()
        {
            if !anchor.is_empty() {
                self.targets.insert(format!("{}#{anchor}", scope.base), value);
            }
        }
        let recursive = (value["$recursiveAnchor"] == true).then_some("");
        for name in text("$dynamicAnchor").into_iter().chain(recursive) {
            self.dynamic_anchors
                .entry(Rc::clone(&scope.base))
                .or_default()
                .push((name, value));
        }
        for (key, member) in object {
            match (&**key, member) {
                ("const" | "default" | "enum" | "examples", _) => {}
                (
                    "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies"
                    | "dependentSchemas",
                    Value::Object(named),
                ) => {
                    named
                        .values()
                        .try_for_each(|schema| self.index(schema, scope.clone()))?;
                }
                _ => self.index(member, scope.clone())?,
            }
        }
        self.scopes.insert(value, scope);
        Ok(())
    }

    fn scope(&self, schema: &Value) -> Option<&Scope> {
        self.scopes.get(&ptr::from_ref(schema))
    }

    pub fn draft(&self, schema: &Value) -> Draft {
        self.scope(schema).map(|scope| scope.draft).unwrap_or_default()
    }

    pub fn is_in_last_document(&self, schema: &Value) -> bool {
        self.scope(schema)
            .is_none_or(|scope| scope.document == self.documents)
    }

    /// The base URL and the dynamic anchors of the resource that contains `schema`, if it has any.
    pub fn dynamic_anchors(&self, schema: &Value) -> Option<(&Rc<str>, &DynamicAnchors<'a>)> {
        self.dynamic_anchors.get_key_value(&self.scope(schema)?.base)
    }

    pub fn resolve(&self, from: &Value, reference: &str) -> Result<&'a Value, Error> {
        let base = self.scope(from).map_or("", |scope| &scope.base);
        let (url, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        // Also try without the base, because a dependency may be registered under the relative URL.
        let target = [base, ""].into_iter().find_map(|base| {
            let document = *self.targets.get(&resolve_url(base, url))?;
            if fragment.is_empty() || fragment.starts_with('/') {
                return document.pointer(&mainstem_text::url::percent_decode_stored(fragment));
            }
            let base = &self.scope(document)?.base;
            self.targets.get(&format!("{base}#{fragment}")).copied()
        });
        let meta_schema = url
            .contains("://json-schema.org/draft")
            .then_some(&Value::Bool(true));
        target.or(meta_schema).ok_or_else(|| {
            invalid(format!(
                "$ref {reference:?} is neither in the schema nor in its references"
            ))
        })
    }
}

/// Resolves a relative reference as in RFC 3986. The base may itself be relative.
fn resolve_url(base: &str, url: &str) -> String {
    if url.is_empty() {
        return base.to_owned();
    }
    if url.split('/').next().is_some_and(|first| first.contains(':')) {
        return url.to_owned();
    }
    let mut segments: Vec<_> = base.split('/').collect();
    let root = if base.contains("://") { 3 } else { 0 };
    segments.truncate(if url.starts_with('/') {
        root
    } else {
        root.max(segments.len() - 1)
    });
    for segment in url.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." => segments.truncate(root.max(segments.len().saturating_sub(1))),
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}
