//! Checks that the key table is documented and consistent.

use std::collections::HashSet;

use crate::default_entries;
use crate::kind::{Kind, Value};
use crate::leaves::{env_name, leaves};
use crate::schema::{Content, Entry};

#[test]
fn every_key_is_documented_in_sentences() {
    fn check(entries: &[Entry]) {
        for entry in entries {
            let doc = entry.doc;
            assert!(
                doc.ends_with('.') && doc.len() > 10 && !doc.contains("  "),
                "{}: {doc:?}",
                entry.name
            );
            match &entry.content {
                Content::Leaf { .. } => {}
                Content::Section { entries, .. } => check(entries),
                Content::Records { sample, .. } => check(sample),
            }
        }
    }
    check(&default_entries());
}

#[test]
fn names_flags_and_variables_are_unique() {
    let entries = default_entries();
    let leaves = leaves(&entries);
    let unique = |names: Vec<String>| {
        let count = names.len();
        assert_eq!(names.into_iter().collect::<HashSet<_>>().len(), count);
    };
    unique(leaves.iter().map(|leaf| leaf.path.clone()).collect());
    unique(leaves.iter().map(|leaf| env_name(&leaf.path)).collect());
    unique(
        leaves
            .iter()
            .filter_map(|leaf| leaf.flag.map(str::to_owned))
            .collect(),
    );
}

#[test]
fn every_default_is_within_its_own_bounds() {
    for leaf in leaves(&default_entries()) {
        let required = *leaf.default == Value::Text(String::new());
        match leaf.default {
            _ if required => assert!(leaf.doc.contains("Required"), "{}", leaf.path),
            Value::Unset => assert!(leaf.unset.is_some(), "{}", leaf.path),
            Value::Texts(_) => {}
            Value::Text(text) => assert_eq!(leaf.kind.read(text).as_ref(), Ok(leaf.default), "{}", leaf.path),
            _ => assert_eq!(
                leaf.kind.read(&leaf.kind.print(leaf.default)).as_ref(),
                Ok(leaf.default),
                "{}",
                leaf.path
            ),
        }
    }
}

#[test]
fn every_minimum_is_below_its_maximum() {
    for leaf in leaves(&default_entries()) {
        if let Kind::Count { min, max }
        | Kind::Size { min, max }
        | Kind::Duration { min, max }
        | Kind::ChoiceOrDuration { min, max, .. } = leaf.kind
        {
            assert!(min < max, "{}", leaf.path);
        }
    }
}
