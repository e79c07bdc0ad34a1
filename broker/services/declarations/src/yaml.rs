//! Writes resources as YAML that reads back unchanged, also in a YAML 1.1 parser such as Helm's.

use serde_json::Value;

use crate::Section;
use crate::plan::DeclaredResource;

/// Writes one document for each run of resources with the same account.
pub fn write(resources: &[DeclaredResource]) -> String {
    let mut documents = Vec::new();
    for resources in resources.chunk_by(|one, next| one.account == next.account) {
        let mut out = String::new();
        if let Some(account) = &resources[0].account {
            out += &format!("account: {}\n", string(account));
        }
        for section in Section::all() {
            for (index, resource) in resources
                .iter()
                .filter(|resource| resource.kind == section.kind)
                .enumerate()
            {
                if index == 0 {
                    out += &format!("{}:\n", section.key);
                }
                write_mapping(&mut out, "  - ", &resource.settings, section.required);
            }
        }
        documents.push(out);
    }
    documents.join("---\n")
}

/// Writes a mapping in block style. Its first line starts with `prefix`, and the others align with it.
fn write_mapping(out: &mut String, prefix: &str, mapping: &Value, first_keys: &[&str]) {
    let indent = " ".repeat(prefix.len());
    let mut pairs = Vec::from_iter(mapping.as_object().into_iter().flatten());
    pairs.sort_by_key(|(key, _)| {
        first_keys
            .iter()
            .position(|first| first == key)
            .unwrap_or(usize::MAX)
    });
    for (index, (key, value)) in pairs.into_iter().enumerate() {
        *out += &format!("{}{}:", if index == 0 { prefix } else { &indent }, string(key));
        match value {
            _ if has_keys(value) => {
                out.push('\n');
                write_mapping(out, &format!("{indent}  "), value, &[]);
            }
            Value::Array(items) if !items.is_empty() && items.iter().all(has_keys) => {
                out.push('\n');
                for item in items {
                    write_mapping(out, &format!("{indent}  - "), item, &["name"]);
                }
            }
            Value::String(text) if fits_literal_block(text) => {
                *out += " |\n";
                for line in text.lines() {
                    if !line.is_empty() {
                        *out += &format!("{indent}  {line}");
                    }
                    out.push('\n');
                }
            }
            _ => *out += &format!(" {}\n", inline(value)),
        }
    }
}

fn has_keys(value: &Value) -> bool {
    value.as_object().is_some_and(|object| !object.is_empty())
}

fn fits_literal_block(text: &str) -> bool {
    text.strip_suffix('\n') == Some(text.trim())
        && text.len() > 1
        && text.chars().all(|c| c == '\n' || is_printable(c))
}

/// Formats a value on one line, without control characters.
pub fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(pairs) => {
            let pairs = pairs
                .iter()
                .map(|(key, value)| format!("{}: {}", string(key), inline(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        }
        _ => value.to_string(),
    }
}

fn string(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }
    if text.contains(['"', '\\']) && text.chars().all(is_printable) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' | '\n' | '\t' => c.escape_default().to_string(),
        _ if is_printable(c) => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    });
    format!("\"{}\"", String::from_iter(escaped))
}

/// Whether a string needs no quotes: it is a name, a subject, or a quantity such as `7d`.
fn is_plain(text: &str) -> bool {
    const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    if text.starts_with(|c| matches!(c, '1'..='9')) {
        return !unit.is_empty() && unit.chars().all(|c| c.is_ascii_alphabetic());
    }
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '$')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "$_-./*>".contains(c))
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text))
}

fn is_printable(c: char) -> bool {
    c.is_ascii_graphic() || c.escape_debug().len() == 1
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::field::Field;

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<Option<i64>>().prop_map(Value::from),
            any::<bool>().prop_map(Value::from),
            "(?s).{0,8}".prop_map(Value::from),
            "[-a1e0x.:#'\"\\\\ \n\t*>,]{0,6}\n?|null|No|~|7d".prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 20, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                prop::collection::btree_map("[-a1:#' \n]{0,3}", inner, 0..3).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn written_values_read_back_unchanged(first in value(), last in value()) {
            let mapping = json!({"first": first, "last": last});
            let mut text = String::new();
            write_mapping(&mut text, "", &mapping, &[]);
            prop_assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
            let node = mainstem_text::parse("export", &text).unwrap();
            prop_assert_eq!(Value::deserialize(&Field::root(&node)).unwrap(), mapping, "{}", text);
        }
    }
}
