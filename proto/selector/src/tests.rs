//! Tests of selector evaluation, and of error messages and positions.

use crate::{CURRENT_TIME, Dialect, Value};
use proptest::prelude::*;

use super::{MAX_DEPTH, Selector};

fn header(name: &str) -> Option<&'static str> {
    match name {
        "kind" => Some("book"),
        "price" => Some("7"),
        "weight" => Some("1.5"),
        "zip" => Some("02134"),
        "sold" => Some("False"),
        "content-type" => Some("text/plain"),
        "order" => Some("a\"b"),
        "big" => Some("9223372036854775807"),
        "same" => Some("7.0"),
        "empty" => Some(""),
        "Größe" => Some("inf"),
        _ => None,
    }
}

fn selects(text: &str) -> bool {
    Selector::parse(text).unwrap().matches(header)
}

#[test]
fn selected() {
    for text in [
        "kind = 'book'",
        "kind <> 'it''s'",
        "price = 7 and weight < 2",
        "price * 2 + 1 = 15",
        "price + 1 * 2 = 9",
        "price / 2 = 3",
        "price / 2.0 = 3.5",
        "price - 1 - 1 = 5",
        "-price = -7 AND - -price = +7 AND -(price) < 0",
        "price > -9223372036854775808",
        "price = 7.0E0 AND price = 7L AND price > .5",
        "price BETWEEN 7 AND 8",
        "price NOT BETWEEN 8 AND 9",
        "price = same",
        "zip = '02134' AND zip = 2134",
        "kind IN ('film', 'book') AND price IN (-1, 7) AND kind NOT IN ('x')",
        "kind LIKE 'b__k' AND kind NOT LIKE 'B%'",
        "\"content-type\" LIKE 'text/%'",
        "kind LIKE 'x' OR \"content-type\" LIKE 't%!%' ESCAPE '!' OR TRUE",
        "\"order\" = 'a\"b'",
        "color IS NULL AND kind IS NOT NULL AND empty IS NOT NULL",
        "NOT sold",
        "sold = FALSE AND (kind = 'book') = TRUE AND (sold <> TRUE)",
        "NOT (sold OR FALSE) AND NOT NOT TRUE",
        "TRUE OR color = 1",
        "Größe = 'inf'",
        "empty = ''",
    ] {
        assert!(selects(text), "{text}");
    }
}

#[test]
fn not_selected() {
    for text in [
        "kind = 'Book'",
        "sold",
        "kind",
        "FALSE OR FALSE",
        "price BETWEEN 8 AND 7",
        "kind LIKE 'boo'",
    ] {
        assert!(!selects(text), "{text}");
    }
}

#[test]
fn unknown_matches_neither_the_selector_nor_its_negation() {
    for text in [
        "color = 'red'",
        "color IN ('red')",
        "color LIKE '%'",
        "color BETWEEN 1 AND 2",
        "color",
        "color = 'red' AND TRUE",
        "color = 'red' OR FALSE",
        "kind > 5",
        "kind = 5",
        "kind IN (5)",
        "kind < price",
        "kind = TRUE",
        "price / 0 = 1",
        "price / 0.0 > 1",
        "big + 1 > 0",
        "1e308 * 10 > price",
        "Größe > 1",
        "empty < 1",
    ] {
        assert!(!selects(text), "{text}");
        assert!(!selects(&format!("NOT ({text})")), "NOT ({text})");
    }
}

#[test]
fn errors_report_their_position() {
    for (text, position, what) in [
        ("", 1, "expected a value, found end of input"),
        ("ä = ", 5, "expected a value, found end of input"),
        ("a = 'b", 5, "missing closing '"),
        ("a = b = c", 7, "expected an operator or end of input, found ="),
        ("a b", 3, "expected an operator or end of input, found b"),
        ("a != 1", 3, "unexpected character '!'"),
        ("(a = 1", 7, "expected ), found end of input"),
        ("a = 1x", 5, "1x is not a number"),
        ("a = 1.5L", 5, "1.5L is not a number"),
        ("a = 1e999", 5, "1e999 is not a number"),
        ("a = 'x' + 1", 5, "expected a number"),
        ("1 AND a", 1, "expected a condition"),
        ("a AND 'x'", 7, "expected a condition"),
        ("'x'", 1, "expected a condition"),
        ("NOT 1", 5, "expected a condition"),
        ("a < 'x'", 3, "ordering comparisons require numbers: use = or <>"),
        ("1 = 'x'", 3, "operands have incompatible types"),
        ("a = select AND and = 1", 16, "expected a value, found and"),
        ("a NOT = 1", 7, "expected BETWEEN, IN or LIKE, found ="),
        ("a IS 1", 6, "expected NULL, found 1"),
        ("a IN ()", 7, "expected a value, found )"),
        ("a IN (b)", 7, "IN accepts only string and number literals"),
        ("a IN (1", 8, "expected ), found end of input"),
        ("'a' LIKE 'a'", 1, "expected a header name before LIKE"),
        ("a LIKE b", 8, "expected a pattern in single quotes, found b"),
        ("a LIKE 'b' ESCAPE 'xy'", 19, "ESCAPE takes one character"),
        (
            "a LIKE 'xb' ESCAPE 'x'",
            8,
            "the escape character must be followed by _, % or itself",
        ),
    ] {
        let error = Selector::parse(text).unwrap_err();
        assert_eq!((error.position, &*error.what), (position, what), "{text}");
    }
}

#[test]
fn depth_and_size_are_bounded() {
    let nested = |depth| format!("{}TRUE{}", "(".repeat(depth), ")".repeat(depth));
    assert!(selects(&nested(MAX_DEPTH)));
    for text in [
        nested(MAX_DEPTH + 1),
        nested(30_000),
        "NOT ".repeat(15_000),
        "a = ".to_owned() + &"- ".repeat(30_000),
        " ".repeat(100_000),
    ] {
        assert!(Selector::parse(&text).is_err());
    }
    // Flat lists may be arbitrarily long: evaluating and dropping them does not recurse per item.
    let long = format!(
        "price = 1{} OR kind = 'x'{}",
        "+0".repeat(10_000),
        " OR sold".repeat(5_000)
    );
    assert!(!selects(&long));
}

/// Generates a condition and its expected result in three-valued logic.
fn condition() -> impl Strategy<Value = (String, Option<bool>)> {
    let comparison = (
        -3..4_i64,
        -3..4_i64,
        prop::sample::select(&["=", "<>", "<", "<=", ">", ">="][..]),
    )
        .prop_map(|(left, right, operator)| {
            let holds = match operator {
                "=" => left == right,
                "<>" => left != right,
                "<" => left < right,
                "<=" => left <= right,
                ">" => left > right,
                _ => left >= right,
            };
            // The `price` header is 7.
            (format!("{left} + price {operator} {right} + 7"), Some(holds))
        });
    let leaf = prop_oneof![
        Just(("color = 1".to_owned(), None)),
        Just(("kind > 1".to_owned(), None)),
        any::<bool>().prop_map(|truth| (truth.to_string(), Some(truth))),
        comparison,
    ];
    leaf.prop_recursive(6, 40, 2, |inner| {
        prop_oneof![
            inner
                .clone()
                .prop_map(|(text, holds)| (format!("NOT ({text})"), holds.map(|holds| !holds))),
            (inner.clone(), inner.clone()).prop_map(|((a, left), (b, right))| {
                let holds = match (left, right) {
                    (Some(false), _) | (_, Some(false)) => Some(false),
                    (Some(true), Some(true)) => Some(true),
                    _ => None,
                };
                (format!("({a}) AND ({b})"), holds)
            }),
            (inner.clone(), inner).prop_map(|((a, left), (b, right))| {
                let holds = match (left, right) {
                    (Some(true), _) | (_, Some(true)) => Some(true),
                    (Some(false), Some(false)) => Some(false),
                    _ => None,
                };
                (format!("({a}) OR ({b})"), holds)
            }),
        ]
    })
}

proptest! {
    #[test]
    fn three_valued_logic((text, expected) in condition()) {
        prop_assert_eq!(selects(&text), expected == Some(true));
        prop_assert_eq!(selects(&format!("NOT ({text})")), expected == Some(false));
    }

    #[test]
    fn never_panics(text in "(a|1|'x'|\"b\"|AND |OR |NOT |IN |LIKE |ESCAPE |BETWEEN |IS |NULL|[-+*/(),<>=.'\" eö]){0,30}") {
        if let Ok(selector) = Selector::parse(&text) {
            selector.matches(|_| Some("1"));
            selector.matches(|_| None);
        }
    }
}

#[test]
fn matching_is_linear_in_the_header() {
    let letters = "a".repeat(30_000);
    let value = "a".repeat(1 << 20);
    for pattern in [
        format!("%{letters}b"),
        format!("%{letters}b%"),
        "%a".repeat(9_000) + "b",
    ] {
        assert!(
            !Selector::parse(&format!("h LIKE '{pattern}'"))
                .unwrap()
                .matches(|_| Some(&value))
        );
    }
    for text in [
        format!("h LIKE '%{letters}_b%'"),
        ["h LIKE '%b%'"; 65].join(" OR "),
        ["a = b"; 65].join(" OR "),
    ] {
        assert!(Selector::parse(&text).unwrap_err().what.contains("too complex"));
    }
}

#[test]
fn typed_values_are_not_converted() {
    let matches = |text: &str| {
        Selector::parse(text).unwrap().matches_typed(|name| match name {
            "text" => Some(Value::Text("5")),
            "number" => Some(Value::Integer(5)),
            "binary" => Some(Value::Opaque),
            _ => None,
        })
    };
    for text in [
        "text = '5'",
        "number = 5.0",
        "text LIKE '_'",
        "binary IS NOT NULL",
    ] {
        assert!(matches(text), "{text}");
    }
    for text in [
        "text = 5",
        "number = '5'",
        "number LIKE '5'",
        "text = number",
        "binary = binary",
    ] {
        assert!(!matches(text), "{text}");
    }
}

#[test]
fn the_amqp_dialect_has_its_own_names_and_operators() {
    let text = r#"p.subject > "a" AND [order id] % 2 != 0 AND a.[x]]y] = 'z' AND utc() = 7"#;
    let selector = Selector::parse_dialect(text, Dialect::Amqp).unwrap();
    assert_eq!(
        selector.names().collect::<Vec<_>>(),
        ["p.subject", "order id", "a.x]y", CURRENT_TIME]
    );
    assert!(selector.matches_typed(|name| match name {
        "p.subject" => Some(Value::OrderedText("b")),
        "a.x]y" => Some(Value::OrderedText("z")),
        _ => Some(Value::Integer(7)),
    }));
    for text in ["a != 1", "a % 2 = 1", "[a] = 1", "a.b = 1", "a > 'b'"] {
        assert!(Selector::parse(text).is_err(), "{text}");
    }
}
