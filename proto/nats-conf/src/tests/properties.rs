use proptest::prelude::*;

use super::FakeSource;
use crate::{Map, Value, parse_bytes};

/// A generated document: the expected parse result.
#[derive(Clone, Debug)]
enum Doc {
    Text(String),
    Bool(bool),
    Number(i64),
    List(Vec<Doc>),
    Map(Vec<(String, Doc)>),
}

fn key() -> impl Strategy<Value = String> {
    "[a-z_][a-z0-9_]{0,8}".prop_filter("not a keyword", |key| key != "include")
}

fn doc() -> impl Strategy<Value = Doc> {
    let leaf = prop_oneof![
        "[^']{0,12}".prop_map(Doc::Text),
        any::<bool>().prop_map(Doc::Bool),
        any::<i64>().prop_map(Doc::Number),
    ];
    leaf.prop_recursive(4, 32, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Doc::List),
            prop::collection::btree_map(key(), inner, 0..5)
                .prop_map(|map| Doc::Map(map.into_iter().collect())),
        ]
    })
}

fn write(doc: &Doc, out: &mut String, separator: &str, end: &str) {
    match doc {
        // NUL ends the input, so a string cannot contain it.
        Doc::Text(text) => out.push_str(&format!("'{}'", text.replace('\0', ""))),
        Doc::Bool(on) => out.push_str(if *on { "on" } else { "False" }),
        Doc::Number(number) => out.push_str(&number.to_string()),
        Doc::List(docs) => {
            out.push('[');
            for doc in docs {
                write(doc, out, separator, end);
                out.push_str(end);
            }
            out.push_str(" ]");
        }
        Doc::Map(entries) => {
            out.push('{');
            for (key, doc) in entries {
                out.push_str(key);
                out.push_str(separator);
                write(doc, out, separator, end);
                out.push_str(end);
            }
            out.push('}');
        }
    }
}

fn matches_value(doc: &Doc, value: &Value) -> bool {
    match (doc, value) {
        (Doc::Text(text), Value::String(value)) => text.replace('\0', "") == *value,
        (Doc::Bool(on), Value::Bool(value)) => on == value,
        (Doc::Number(number), Value::Integer(value)) => number == value,
        (Doc::List(docs), Value::Array(nodes)) => {
            docs.len() == nodes.len()
                && docs
                    .iter()
                    .zip(nodes)
                    .all(|(doc, node)| matches_value(doc, &node.value))
        }
        (Doc::Map(entries), Value::Map(map)) => matches_map(entries, map),
        _ => false,
    }
}

fn matches_map(entries: &[(String, Doc)], map: &Map) -> bool {
    entries.len() == map.len()
        && entries
            .iter()
            .all(|(key, doc)| map.get(key).is_some_and(|node| matches_value(doc, &node.value)))
}

proptest! {
    #[test]
    fn generated_documents_round_trip(
        entries in prop::collection::btree_map(key(), doc(), 0..6),
        separator in prop::sample::select(vec![" = ", "=", ": ", " : ", " "]),
        end in prop::sample::select(vec!["\n", ", ", " # c\n", "\r\n", " // c\n"]),
    ) {
        let entries: Vec<_> = entries.into_iter().collect();
        let mut text = String::new();
        for (key, doc) in &entries {
            text.push_str(key);
            text.push_str(separator);
            write(doc, &mut text, separator, end);
            text.push('\n');
        }
        let map = parse_bytes(text.as_bytes(), "", &FakeSource::default()).map_err(|error| {
            TestCaseError::fail(format!("{text:?}: {error}"))
        })?;
        prop_assert!(matches_map(&entries, &map), "{text:?} gave {map:?}");
    }

    #[test]
    fn any_bytes_end_in_a_map_or_an_error(text in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = parse_bytes(&text, "", &FakeSource::default());
    }

    #[test]
    fn any_mix_of_the_grammar_ends_in_a_map_or_an_error(
        text in prop::collection::vec(
            prop::sample::select(vec![
                "a", "$a", "1", "-", "2016-", ".", "k", "=", ":", " ", "\n", "{", "}", "[", "]", ",", ";", "#", "//",
                "/", "'", "\"", "\\", "\\x4", "(", "\n)", "include ", "true", "\0", "é",
            ]),
            0..40,
        ),
    ) {
        let _ = parse_bytes(text.concat().as_bytes(), "", &FakeSource::default());
    }
}
