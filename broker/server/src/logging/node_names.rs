//! Replaces node IDs in log lines with names. Working on the formatted line also covers libraries and the texts of errors.
//!
//! A JSON number stays a number, because collectors index fields by type. The name follows it in a field of its own.

use std::borrow::Cow;

/// Minimum digits for a number to be treated as a node ID. Node IDs are random 64-bit numbers.
const MIN_ID_DIGITS: usize = 12;
/// Log fields whose value is a node ID however short it is. A node that began as a standalone node has the ID 1.
const NODE_FIELDS: [&str; 4] = [" peer=", " node=", "\"peer\":", "\"node\":"];
/// A node ID after this prefix is not replaced, because the log's reader needs the number.
const LITERAL_PREFIX: &str = "ID ";

pub(super) fn replace_ids(line: &str, name_of: impl Fn(u64) -> Option<String>) -> Cow<'_, str> {
    let mut named = String::new();
    let mut copied = 0;
    let mut end = 0;
    while let Some(distance) = line[end..].find(|c: char| c.is_ascii_digit()) {
        let start = end + distance;
        end = start + line[start..].bytes().take_while(u8::is_ascii_digit).count();
        let before = &line[..start];
        let is_node_field = || {
            NODE_FIELDS.iter().any(|field| before.ends_with(field))
                && line[end..].starts_with([' ', ',', '}', '\n'])
        };
        if (end - start >= MIN_ID_DIGITS || is_node_field())
            && !before.ends_with(LITERAL_PREFIX)
            && let Some(name) = line[start..end].parse().ok().and_then(&name_of)
        {
            if is_json_value(before) {
                named.push_str(&line[copied..end]);
                if let Some((_, key)) = before.strip_suffix("\":").and_then(|text| text.rsplit_once('"')) {
                    named.extend([",\"", key, "_name\":\"", name.as_str(), "\""]);
                }
            } else {
                named.extend([&line[copied..start], name.as_str()]);
            }
            copied = end;
        }
    }
    if copied == 0 {
        line.into()
    } else {
        (named + &line[copied..]).into()
    }
}

/// Whether `before` is the start of a JSON line, and ends outside a string.
fn is_json_value(before: &str) -> bool {
    let mut is_in_string = false;
    let mut bytes = before.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'\\' {
            bytes.next();
        }
        is_in_string ^= byte == b'"';
    }
    before.starts_with('{') && !is_in_string
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(line: &str) -> String {
        let name_of = |id: u64| match id {
            1 => Some("first".to_owned()),
            9_223_372_036_854_775_001 => Some("n2".to_owned()),
            _ => None,
        };
        replace_ids(&line.replace('#', "9223372036854775001"), name_of).into_owned()
    }

    #[test]
    fn known_ids_become_names() {
        assert_eq!(
            named("é vote=<T3-N#:Q> to={#, 1} peer=#\n"),
            "é vote=<T3-Nn2:Q> to={n2, 1} peer=n2\n"
        );
        assert_eq!(
            named("down peer=1 group=1 node=1\n"),
            "down peer=first group=1 node=first\n"
        );
    }

    #[test]
    fn other_numbers_stay() {
        for line in [
            "at=1790000000000000000\n",
            "x peer=1.2.3.4:5\n",
            "ID #\n",
            "#0 1#\n",
        ] {
            assert_eq!(named(line), line.replace('#', "9223372036854775001"));
        }
    }

    #[test]
    fn json_numbers_stay_and_are_followed_by_names() {
        assert_eq!(
            named(r#"{"message":"a \":# \\","peer":#,"node":1}"#),
            r#"{"message":"a \":n2 \\","peer":9223372036854775001,"peer_name":"n2","node":1,"node_name":"first"}"#
        );
    }
}
