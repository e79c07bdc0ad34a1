use mainstem_core::account::Accounts;
use mainstem_core::config::{Permissions, SubjectPermission};

use super::*;

/// Builds a principal from its publish, subscribe and configure rules. Rules are separated by spaces; `-` starts a deny rule.
fn user(publish: &str, subscribe: &str, configure: &str) -> Principal {
    let side = |rules: &str| SubjectPermission {
        allow: Some(
            rules
                .split(' ')
                .filter(|rule| !rule.starts_with('-'))
                .map(Into::into)
                .collect(),
        ),
        deny: rules
            .split(' ')
            .filter_map(|rule| Some(rule.strip_prefix('-')?.into()))
            .collect(),
    };
    let rules = Permissions {
        publish: side(publish),
        subscribe: side(subscribe),
        configure: side(configure),
        ..Permissions::default()
    };
    Principal::service("test", Accounts::default().global(), Some(&rules))
}

fn link<'a>(source: &'a str, destination: Destination<'a>, key: &'a str) -> Link<'a> {
    Link {
        source,
        destination,
        key: Some(key.as_bytes()),
    }
}

#[test]
fn dead_letters_need_permission_for_all_they_can_reach() {
    for (rules, exchange, key, expected) in [
        ("$QUEUE.a%2Eb", "", Some("a.b"), true),
        ("$QUEUE.a", "", None, false),
        ("$QUEUE.*", "", None, true),
        ("> -$QUEUE.pay", "", None, false),
        (">", "", Some("amq.delay.64"), false),
        ("$EXCHANGE.shop", "shop", Some("a"), true),
        ("$EXCHANGE.>", "amq.topic", Some("a"), false),
        ("> -hr.>", "amq.topic", Some("news"), true),
        ("> -hr.>", "amq.topic", Some("hr.pay"), false),
        ("> -hr.>", "amq.topic", None, false),
        ("> -$SYS.>", "amq.topic", None, true),
        (">", "amq.topic", Some("$JS.API.INFO"), false),
    ] {
        let given = [(DEAD_LETTER_EXCHANGE, exchange)]
            .into_iter()
            .chain(key.map(|key| (DEAD_LETTER_ROUTING_KEY, key)));
        let arguments = Arguments::from_headers(given).unwrap().unwrap();
        assert_eq!(
            dead_letter(&user(rules, ">", ">"), "q", &arguments).is_ok(),
            expected,
            "{rules} {exchange} {key:?}"
        );
    }
}

#[test]
fn amq_topic_bindings_must_not_overlap_a_deny_rule() {
    let principal = user("> -hr.pay", "> -hr.pay", ">");
    for to in [Destination::Queue("q"), Destination::Exchange("x")] {
        for key in ["#", "*.pay", "hr.#", "#.pay", "hr.pay.#", "$SYS.#"] {
            assert!(bind(&principal, link("amq.topic", to, key)).is_err(), "{key}");
        }
        assert!(bind(&principal, link("amq.topic", to, "news.#")).is_ok());
        assert!(unbind(&principal, link("amq.topic", to, "#")).is_ok());
        assert!(bind(&user(">", "> -$SYS.>", ">"), link("amq.topic", to, "#")).is_ok());
    }
    assert!(bind(&principal, link("x", Destination::Exchange("amq.topic"), "news")).is_err());
    assert!(declare_exchange(&principal, "x", Some("amq.topic")).is_err());
    assert!(declare_exchange(&principal, "x", Some("y")).is_ok());
}

#[test]
fn rabbitmq_rights_are_independent() {
    let principal = user(">", ">", "");
    let queue = QueueDeclaration::named("q");
    assert!(declare_queue(&principal, &queue).is_err() && delete_queue(&principal, &queue).is_err());
    assert!(declare_exchange(&principal, "x", None).is_err() && delete_exchange(&principal, "x").is_err());
    assert!(change_policies(&principal).is_err());
    let principal = user("$QUEUE.q.bind", ">", "");
    assert!(bind(&principal, link("x", Destination::Queue("q"), "")).is_ok());
    assert!(publish(&principal, "", b"q").is_err());
}
