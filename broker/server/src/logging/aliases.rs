//! The log targets that also select another crate.

/// A target, and the crate that it selects too.
const ALIASES: [(&str, &str); 2] = [
    ("front_nats", "front_jetstream"),
    ("mainstem_admin", "mainstem_monitoring"),
];

/// Adds a directive for each alias in `filter`. The filter's own come last, because the last directive for a target wins.
pub(super) fn expand(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        if let Some((_, selected)) = ALIASES.iter().find(|(alias, _)| *alias == target) {
            directives.push(format!("{selected}{rest}"));
        }
    }
    directives.push(filter.to_owned());
    directives.join(",")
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
    fn an_alias_selects_its_crate_unless_the_filter_names_that() {
        for (alias, selected) in ALIASES {
            assert!(selects(&format!("info,{alias}=debug"), selected));
            assert!(selects(&format!("info,{alias}=debug"), alias));
            assert!(!selects(&format!("{selected}=off,{alias}=debug"), selected));
            assert!(!selects(&format!("{alias}=debug,{selected}=off"), selected));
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
