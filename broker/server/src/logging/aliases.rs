//! Translates former crate names in a `log.filter` to the current ones, so that existing filters keep selecting the same code.
//!
//! Tracing matches targets by string prefix. The longest matching target wins, and the last of equal ones.

/// Former and current targets. A crate that was split has a row for each part that left it.
const MOVED_TARGETS: &[(&str, &str)] = &[
    ("front_amqp", "front_queues"),
    ("front_amqp::session::presence", "mainstem_queues::ownership"),
    ("front_http", "front_gateway"),
    ("front_mqtt", "mainstem_mqtt_store"),
    ("front_nats::jetstream", "front_jetstream"),
    ("front_nats::jetstream::republish", "mainstem_routing::republish"),
    ("front_registry", "front_confluent::registry"),
    ("front_rest", "front_confluent::rest"),
    ("front_stomp", "front_queues"),
    ("mainstem_admin", "mainstem_monitoring"),
    ("mainstem_client", "mainstem_cli"),
    ("mainstem_front", "front_common"),
    ("mainstem_http", "front_http_common"),
    ("mainstem_inproc", "front_clients"),
    ("mainstem_queues", "front_queues"),
    ("mainstem_registry", "mainstem_schema_registry"),
    ("mainstem_streams", "mainstem_streams_model"),
    ("mainstem_streams", "mainstem_streams_state"),
    ("mainstem_topology", "mainstem_exchanges"),
    ("mainstem_yaml", "mainstem_text"),
];

/// Names that have become the prefix of an unrelated crate. Appending `::` confines them to their own modules.
const AMBIGUOUS_TARGETS: [&str; 2] = ["front_http", "mainstem_schema"];

/// Adds a directive for the current location of all moved code that `filter` selects.
pub(super) fn expand(filter: &str) -> String {
    let directives: Vec<(&str, &str)> = filter
        .split(',')
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        .collect();
    // Several aliases can have the same target, and the last one wins. So order them from least to most specific, and put the
    // filter's own directives last.
    let mut by_specificity = directives.clone();
    by_specificity.sort_by_key(|(target, _)| target.len());
    let aliases = by_specificity.iter().flat_map(|(target, rest)| {
        MOVED_TARGETS
            .iter()
            .filter_map(move |(old, new)| Some(alias(target, old, new)? + rest))
    });
    let originals = directives.iter().map(|(target, rest)| {
        let separator = if AMBIGUOUS_TARGETS.contains(target) {
            "::"
        } else {
            ""
        };
        format!("{target}{separator}{rest}")
    });
    aliases.chain(originals).collect::<Vec<_>>().join(",")
}

/// Returns the target that selects, under the crate's `new` name, the code that `target` selected under its `old` name. `None`
/// if `target` is unrelated to `old`, or already covers `new`.
fn alias(target: &str, old: &str, new: &str) -> Option<String> {
    if old.starts_with(target) {
        return (!new.starts_with(target)).then(|| new.to_owned());
    }
    let module = target.strip_prefix(old)?.strip_prefix("::")?;
    Some(format!("{new}::{module}"))
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn selects(filter: &str, target: &str) -> bool {
        let targets: Targets = expand(filter).parse().expect("a valid filter");
        targets.would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn former_names_select_the_moved_code() {
        for (old, new) in MOVED_TARGETS {
            let name = old.split("::").next().unwrap_or(old);
            assert!(selects(&format!("info,{name}=debug"), new), "{old}");
            assert!(!selects(&format!("debug,{name}=off"), new), "{old}");
            assert!(selects(&format!("{old}::a"), &format!("{new}::a")), "{old}");
            assert!(!selects(&format!("{old}::a"), &format!("{new}::b")), "{old}");
        }
        assert!(selects("front_nats=debug", "front_nats::session"));
        assert!(selects("mainstem=debug", "mainstem_config"));
        assert!(selects("mainstem=debug", "front_common"));
    }

    #[test]
    fn former_names_do_not_select_unrelated_crates() {
        assert!(!selects("front_http=debug", "front_http_common::serve"));
        assert!(!selects("front_http_common=debug", "front_gateway"));
        assert!(!selects("front_rest=debug", "front_confluent::registry"));
        assert!(!selects("mainstem_schema=debug", "mainstem_schema_registry"));
        assert!(selects("mainstem_schema=debug", "mainstem_schema::avro"));
    }

    #[test]
    fn the_more_specific_directive_wins_in_either_order() {
        for (general, specific, target) in [
            ("mainstem", "mainstem_front", "front_common"),
            ("mainstem", "mainstem_admin", "mainstem_monitoring"),
            ("mainstem", "front_mqtt", "mainstem_mqtt_store"),
            ("front_nats", "front_nats::jetstream", "front_jetstream"),
            ("front_nats", "front_jetstream", "front_jetstream"),
            ("front_http", "mainstem_http", "front_http_common"),
            ("front_", "front_confluent", "front_confluent::rest"),
            ("mainstem_queues", "front_queues", "front_queues"),
        ] {
            assert!(
                selects(&format!("{specific}=debug,{general}=off"), target),
                "{specific}"
            );
            assert!(
                !selects(&format!("{general}=debug,{specific}=off"), target),
                "{specific}"
            );
        }
    }

    #[test]
    fn spans_fields_and_other_directives_are_kept() {
        assert_eq!(
            expand("mainstem_admin[a{b=1}]=debug"),
            "mainstem_monitoring[a{b=1}]=debug,mainstem_admin[a{b=1}]=debug"
        );
        for filter in ["", "info", "warn,,rustls=debug", "[a]=trace", "a=b=c"] {
            assert_eq!(expand(filter), filter);
        }
    }
}
