//! Routing tests, including a property test against a naive implementation.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use wire_amqp::Value;

use super::*;

fn route_by_key(exchanges: &Exchanges, exchange: &str, key: &str) -> Vec<u64> {
    let message = Message {
        keys: &[key.as_bytes()],
        properties: &Properties::default(),
    };
    exchanges.route(exchange, &message).unwrap()
}

#[test]
fn topic_patterns_match_routing_keys() {
    let mut exchanges = Exchanges::default();
    exchanges.declare("t", 1, Kind::Topic, None);
    let patterns = [
        "", "#", "*", "a", "a.*", "a.#", "#.b", "*.*", "#.a.#", "a..b", "*.#.*", "#.#",
    ];
    for (number, pattern) in (0..).zip(patterns) {
        exchanges
            .bind("t", Target::Queue(number), pattern.as_bytes(), &Table::default())
            .unwrap();
    }
    for (key, expected) in [
        ("", &["", "#", "#.#"][..]),
        ("a", &["#", "*", "a", "a.#", "#.a.#", "#.#"]),
        ("b", &["#", "*", "#.b", "#.#"]),
        ("a.b", &["#", "a.*", "a.#", "#.b", "*.*", "#.a.#", "*.#.*", "#.#"]),
        ("a..b", &["#", "a.#", "#.b", "#.a.#", "a..b", "*.#.*", "#.#"]),
        (".", &["#", "*.*", "*.#.*", "#.#"]),
        ("*", &["#", "*", "#.#"]),
    ] {
        let found = route_by_key(&exchanges, "t", key);
        let found: Vec<_> = found.iter().map(|queue| patterns[*queue as usize]).collect();
        assert_eq!(found, expected, "{key:?}");
    }
}

#[test]
fn unmatched_messages_go_to_the_alternate_exchange() {
    let mut exchanges = Exchanges::default();
    exchanges.declare("d", 1, Kind::Direct, Some("rest"));
    assert_eq!(route_by_key(&exchanges, "d", "x"), [0; 0]);
    exchanges.declare("rest", 2, Kind::Fanout, Some("d"));
    assert_eq!(route_by_key(&exchanges, "d", "x"), [0; 0], "a circle ends");
    exchanges
        .bind("rest", Target::Queue(7), b"", &Table::default())
        .unwrap();
    exchanges
        .bind("d", Target::Queue(8), b"y", &Table::default())
        .unwrap();
    assert_eq!(route_by_key(&exchanges, "d", "x"), [7]);
    assert_eq!(route_by_key(&exchanges, "d", "y"), [8]);
    exchanges.delete("rest");
    assert_eq!(route_by_key(&exchanges, "d", "x"), [0; 0]);
    let message = Message {
        keys: &[b"x"],
        properties: &Properties::default(),
    };
    assert_eq!(exchanges.route("rest", &message), None);
}

#[test]
fn invalid_bindings_and_types_are_refused() {
    let mut exchanges = Exchanges::default();
    let nothing = Table::default();
    let queue = Target::Queue(1);
    assert_eq!(
        exchanges.bind("h", queue, b"", &nothing),
        Err(BindingError::NoExchange)
    );
    assert!(!exchanges.unbind("h", queue, b"", &nothing));
    exchanges.declare("h", 1, Kind::Headers, None);
    for wrong in [Value::Text(b"some"), Value::Bool(true)] {
        let mut buffer = Vec::new();
        let arguments = Table::build(&mut buffer, [("x-match", wrong)]);
        assert_eq!(
            exchanges.bind("h", queue, b"", &arguments),
            Err(BindingError::Match)
        );
        assert!(!exchanges.unbind("h", queue, b"", &arguments));
    }
    exchanges.declare("c", 2, Kind::parse("x-consistent-hash", &nothing).unwrap(), None);
    for wrong in ["", "0", "-1", "1001", "x"] {
        assert_eq!(
            exchanges.bind("c", queue, wrong.as_bytes(), &nothing),
            Err(BindingError::Weight)
        );
    }
    assert_eq!(Kind::parse("x-new", &nothing), Err(KindError::Unknown));
    assert_eq!(Kind::parse(DELAYED, &nothing), Err(KindError::Delayed));
    for (kind, is_valid) in [("fanout", true), (DELAYED, false), ("x-new", false)] {
        let mut buffer = Vec::new();
        let delayed = Table::build(&mut buffer, [("x-delayed-type", Value::Text(kind.as_bytes()))]);
        assert_eq!(Kind::parse(DELAYED, &delayed).is_ok(), is_valid, "{kind}");
    }
    let mut buffer = Vec::new();
    let both = Table::build(
        &mut buffer,
        [
            ("hash-header", Value::Text(b"a")),
            ("hash-property", Value::Text(b"b")),
        ],
    );
    assert_eq!(
        Kind::parse("x-consistent-hash", &both),
        Err(KindError::HeaderAndProperty)
    );
}

/// The queue that each of 10,000 keys routes to.
fn queue_per_key(exchanges: &Exchanges) -> Vec<u64> {
    let route = |key: u32| route_by_key(exchanges, "c", &key.to_string());
    (0..10_000)
        .map(|key| <[u64; 1]>::try_from(route(key)).unwrap()[0])
        .collect()
}

#[test]
fn consistent_hashing() {
    let ring = |bindings: &[(u64, &[u8])]| {
        let mut exchanges = Exchanges::default();
        exchanges.declare("c", 1, Kind::ConsistentHash(HashOn::RoutingKey), None);
        for (queue, weight) in bindings {
            exchanges
                .bind("c", Target::Queue(*queue), weight, &Table::default())
                .unwrap();
        }
        exchanges
    };
    let mut exchanges = ring(&[(1, b"1"), (2, b"1"), (3, b"2")]);
    let before = queue_per_key(&exchanges);
    for (queue, expected) in [(1, 2500), (2, 2500), (3, 5000_usize)] {
        let share = before.iter().filter(|found| **found == queue).count();
        assert!(
            share.abs_diff(expected) < expected / 3,
            "queue {queue} gets {share}"
        );
    }
    assert_eq!(
        queue_per_key(&ring(&[(3, b"2"), (2, b"1"), (1, b"1")])),
        before,
        "the order does not matter"
    );

    exchanges
        .bind("c", Target::Queue(4), b"1", &Table::default())
        .unwrap();
    let with_another = queue_per_key(&exchanges);
    assert!(with_another.contains(&4));
    let moves = before
        .iter()
        .zip(&with_another)
        .filter(|(before, after)| before != after);
    assert!(moves.clone().all(|(_, after)| *after == 4), "only to the new one");
    assert!(exchanges.unbind("c", Target::Queue(4), b"1", &Table::default()));
    assert!(!exchanges.unbind("c", Target::Queue(4), b"1", &Table::default()));
    assert_eq!(queue_per_key(&exchanges), before);

    // With two bindings to one queue, the higher weight applies.
    let bind = |exchanges: &mut Exchanges, weight: &[u8]| {
        exchanges
            .bind("c", Target::Queue(1), weight, &Table::default())
            .unwrap();
    };
    bind(&mut exchanges, b"2");
    assert_eq!(
        queue_per_key(&exchanges),
        queue_per_key(&ring(&[(1, b"2"), (2, b"1"), (3, b"2")]))
    );
    assert!(exchanges.unbind("c", Target::Queue(1), b"2", &Table::default()));
    assert_eq!(queue_per_key(&exchanges), before);
}

#[derive(Clone, Debug, PartialEq)]
struct Binding {
    exchange: usize,
    target: Target,
    key: String,
    /// Names and values, with `x-match` first.
    arguments: Vec<(&'static str, Value<'static>)>,
}

const NAMES: [&str; 5] = ["direct", "fanout", "topic", "headers", "topic 2"];

const VALUES: [Value<'static>; 6] = [
    Value::Void,
    Value::I32(1),
    Value::I64(1),
    Value::F64(1.0),
    Value::Text(b"1"),
    Value::Bool(true),
];

fn header() -> impl Strategy<Value = (&'static str, Value<'static>)> {
    (
        prop::sample::select(&["a", "b", "x-c"][..]),
        prop::sample::select(&VALUES[..]),
    )
}

fn binding() -> impl Strategy<Value = Binding> {
    let target = prop_oneof![
        3 => (0..6_u64).prop_map(Target::Queue),
        1 => (0..5_u64).prop_map(Target::Exchange),
    ];
    let kind = prop::sample::select(&["all", "any", "all-with-x", "any-with-x"][..]);
    let arguments = (kind, vec(header(), 0..3)).prop_map(|(kind, mut headers)| {
        headers.insert(0, ("x-match", Value::Text(kind.as_bytes())));
        headers
    });
    (0..5_usize, target, "[ab]?(\\.[ab*#]){0,3}", arguments).prop_map(|(exchange, target, key, arguments)| {
        Binding {
            exchange,
            target,
            key,
            arguments,
        }
    })
}

fn matches_pattern(words: &[&str], pattern: &[&str]) -> bool {
    match (pattern, words) {
        ([], []) => true,
        (["#", rest @ ..], _) => {
            matches_pattern(words, rest) || (!words.is_empty() && matches_pattern(&words[1..], pattern))
        }
        (["*", pattern @ ..], [_, words @ ..]) => matches_pattern(words, pattern),
        ([a, pattern @ ..], [b, words @ ..]) => a == b && matches_pattern(words, pattern),
        _ => false,
    }
}

fn matches_headers(headers: &[(&str, Value<'_>)], arguments: &[(&str, Value<'_>)]) -> bool {
    let Value::Text(kind) = arguments[0].1 else {
        panic!()
    };
    let is_condition = |name: &str| kind.ends_with(b"with-x") || !name.starts_with("x-");
    let is_same =
        |a: &Value<'_>, b: &Value<'_>| a == b || (a.integer().is_some() && a.integer() == b.integer());
    let mut fits = arguments[1..]
        .iter()
        .filter(|(name, _)| is_condition(name))
        .map(|(name, wanted)| {
            let mut same_name = headers.iter().filter(|(other, _)| other == name);
            same_name.any(|(_, value)| *wanted == Value::Void || is_same(value, wanted))
        });
    if kind.starts_with(b"all") {
        fits.all(|fits| fits)
    } else {
        fits.any(|fits| fits)
    }
}

/// Reference implementation: routes by scanning all bindings.
fn route_naively(
    bindings: &[Binding],
    from: usize,
    key: &str,
    headers: &[(&str, Value<'_>)],
) -> BTreeSet<u64> {
    let split = |key: &'_ str| {
        key.split('.')
            .map(str::to_owned)
            .filter(|_| !key.is_empty())
            .collect::<Vec<_>>()
    };
    let mut queues = BTreeSet::new();
    let mut exchanges = vec![from];
    let mut at = 0;
    while let Some(&exchange) = exchanges.get(at) {
        at += 1;
        for binding in bindings.iter().filter(|binding| binding.exchange == exchange) {
            let words = split(key);
            let pattern = split(&binding.key);
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            let pattern: Vec<_> = pattern.iter().map(String::as_str).collect();
            let fits = match NAMES[exchange] {
                "direct" => binding.key == key,
                "fanout" => true,
                "headers" => matches_headers(headers, &binding.arguments),
                _ => matches_pattern(&words, &pattern),
            };
            match binding.target {
                _ if !fits => {}
                Target::Queue(queue) => {
                    queues.insert(queue);
                }
                Target::Exchange(next) if exchanges.contains(&(next as usize)) => {}
                Target::Exchange(next) => exchanges.push(next as usize),
            }
        }
    }
    queues
}

proptest! {
    #[test]
    fn agrees_with_the_definitions(
        changes in vec(binding(), 1..40),
        removed in vec(any::<prop::sample::Index>(), 0..30),
        messages in vec((0..5_usize, "[ab]?(\\.[abc]){0,3}", vec(header(), 0..3)), 1..10),
    ) {
        let mut exchanges = Exchanges::default();
        for (number, name) in (0..).zip(NAMES) {
            let kind = name.split(' ').next().unwrap();
            exchanges.declare(name, number, Kind::parse(kind, &Table::default()).unwrap(), None);
        }
        let mut bindings: Vec<Binding> = Vec::new();
        let mut buffer = Vec::new();
        for binding in changes {
            if !bindings.contains(&binding) {
                let arguments = Table::build(&mut buffer, binding.arguments.iter().copied());
                exchanges.bind(NAMES[binding.exchange], binding.target, binding.key.as_bytes(), &arguments).unwrap();
                bindings.push(binding);
            }
        }
        for at in removed {
            if !bindings.is_empty() {
                let binding = bindings.swap_remove(at.index(bindings.len()));
                let arguments = Table::build(&mut buffer, binding.arguments.iter().copied());
                let name = NAMES[binding.exchange];
                prop_assert!(exchanges.unbind(name, binding.target, binding.key.as_bytes(), &arguments));
            }
        }
        for (exchange, key, headers) in messages {
            let table = Table::build(&mut buffer, headers.iter().copied());
            let properties = Properties { headers: Some(table), ..Properties::default() };
            let message = Message { keys: &[key.as_bytes()], properties: &properties };
            let queues = exchanges.route(NAMES[exchange], &message).unwrap();
            prop_assert_eq!(BTreeSet::from_iter(queues), route_naively(&bindings, exchange, &key, &headers));
        }
    }
}
