//! Looks up a field in JSON text. Values are compared as text, so that no number is rounded.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Maximum JSON nesting that is searched. It bounds the recursion, and how often nested text is parsed.
const MAX_DEPTH: usize = 64;

/// A search condition on one field of a JSON document.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    /// The value that the field must have. With `None`, the field only has to exist.
    pub(super) expected: Option<&'a str>,
    /// Whether the JSON was decoded from Avro. Avro wraps a union's value in an object with one member, which a path may leave
    /// out.
    pub(super) has_unions: bool,
}

impl Field<'_> {
    /// Whether `json` has a matching field at `path`. `path` has names and array indexes, separated by dots. Without an index,
    /// any item of an array can match.
    pub(super) fn is_in(self, json: &str, path: &str) -> bool {
        self.is_at(json.trim(), &[Some(path)], 0)
    }

    /// Whether `json` has a matching field at any of `paths`, the possible remainders of the search path (`None` is its end).
    /// They are followed together, because backtracking would take exponential time.
    fn is_at(self, json: &str, paths: &[Option<&str>], depth: usize) -> bool {
        if paths.contains(&None) && self.expected.is_none_or(|expected| has_value(json, expected)) {
            return true;
        }
        if depth == MAX_DEPTH {
            return false;
        }
        let is_under = |name: &str, child: &RawValue, is_name_optional: bool| {
            let rests = paths
                .iter()
                .filter_map(|path| match (*path)?.strip_prefix(name)? {
                    "" => Some(None),
                    rest => rest.strip_prefix('.').map(Some),
                });
            let mut rests = Vec::from_iter(rests);
            if is_name_optional {
                rests.extend_from_slice(paths);
            }
            // Deduplicate the remaining paths. All are suffixes of the search path, so comparing their lengths is enough.
            rests.sort_unstable_by_key(|rest| rest.map(str::len));
            rests.dedup_by_key(|rest| rest.map(str::len));
            !rests.is_empty() && self.is_at(child.get(), &rests, depth + 1)
        };
        if json.starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
            let mut items = items.into_iter().enumerate();
            return items.any(|(index, item)| is_under(&index.to_string(), item, true));
        }
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
        let is_wrapper = self.has_unions && depth > 0 && members.len() == 1;
        members
            .into_iter()
            .any(|(name, member)| is_under(&name, member, is_wrapper))
    }
}

/// Whether a JSON value equals `expected`, either as raw JSON text or as a decoded string.
pub(super) fn has_value(json: &str, expected: &str) -> bool {
    json == expected || serde_json::from_str::<String>(json).is_ok_and(|text| text == expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_through_objects_arrays_and_unions() {
        let json = r#" {"id": 9007199254740993, "a.b": {"c": "Zo\u00eb"}, "items": [{"n": 1}, {"n": "2"}],
            "tags": ["x", "y"], "note": {"string": "z"}, "none": null}"#;
        for (path, expected, has_unions, is_found) in [
            ("id", Some("9007199254740993"), false, true),
            ("id", Some("9007199254740992"), false, false),
            ("a.b.c", Some("Zoë"), false, true),
            ("a", None, false, false),
            ("items.n", Some("2"), false, true),
            ("items.0.n", Some("2"), false, false),
            ("items.1.n", Some(r#""2""#), false, true),
            ("items.n", Some(r#""1""#), false, false),
            ("tags", Some("y"), false, true),
            ("note", Some("z"), false, false),
            ("note", Some("z"), true, true),
            ("note.string", Some("z"), true, true),
            ("none", None, false, true),
            ("none", Some("null"), false, true),
            ("n", None, true, false),
        ] {
            let field = Field { expected, has_unions };
            assert_eq!(field.is_in(json, path), is_found, "{path} {expected:?}");
        }
    }

    #[test]
    fn optional_names_do_not_multiply_the_work() {
        let field = Field {
            expected: None,
            has_unions: true,
        };
        for (open, close) in [("[", "]"), (r#"{"0":"#, "}")] {
            let json = format!(r#"{}{{"a":1}}{}"#, open.repeat(60), close.repeat(60));
            assert!(field.is_in(&json, &("0.".repeat(30) + "a")));
            assert!(!field.is_in(&json, &("0.".repeat(30) + "b")));
        }
    }

    #[test]
    fn malformed_and_deeply_nested_documents_have_no_fields() {
        let field = Field {
            expected: None,
            has_unions: true,
        };
        let deep = format!(r#"{}{{"a":1}}{}"#, "[".repeat(5000), "]".repeat(5000));
        for json in ["", "a", r#"{"a":1"#, &deep] {
            assert!(!field.is_in(json, "a"));
        }
    }
}
