//! Detects permissions written as MQTT topic filters. They are valid subjects, but match none of the intended topics.

use std::sync::Arc;

use mainstem_core::config::{AuthConfig, Permissions};
use mainstem_message::filter::subjects_of_filter;

/// Adds the intended subjects to deny lists, and leaves allow lists unchanged. Returns a key and a warning for each such rule.
/// Must run before the users file is loaded, whose users copy their roles' permissions.
pub fn translate(auth: &mut AuthConfig) -> Vec<(String, String)> {
    let mut warnings = Vec::new();
    for (index, role) in auth.roles.iter_mut().enumerate() {
        translate_rules(
            &format!("auth.roles[{index}]"),
            &mut role.permissions,
            &mut warnings,
        );
    }
    for (index, user) in auth.users.iter_mut().enumerate() {
        let key = format!("auth.users[{index}]");
        translate_rules(&key, &mut user.permissions, &mut warnings);
        for (index, host) in user.virtual_hosts.iter_mut().enumerate() {
            translate_rules(
                &format!("{key}.virtual_hosts[{index}]"),
                &mut host.permissions,
                &mut warnings,
            );
        }
    }
    warnings
}

fn translate_rules(
    owner: &str,
    permissions: &mut Option<Arc<Permissions>>,
    warnings: &mut Vec<(String, String)>,
) {
    let Some(shared) = permissions else { return };
    let mut rules = Permissions::clone(shared);
    for (name, side) in [
        ("publish", &mut rules.publish),
        ("subscribe", &mut rules.subscribe),
        ("configure", &mut rules.configure),
    ] {
        let mut warn = |list: &str, rule: &str, advice: &str, subjects: &[String]| {
            let effect = match subjects {
                [] => "it matches only that literal subject; use the wildcards * and >".to_owned(),
                _ => format!("{advice} {subjects:?}"),
            };
            let warning =
                format!("{rule:?} looks like a topic filter, but permissions are subjects: {effect}");
            warnings.push((format!("{owner}.permissions.{name}.{list}"), warning));
        };
        for (rule, subjects) in filters_in(side.allow.as_deref().unwrap_or_default()) {
            warn("allow", &rule, "to allow those topics, write", &subjects);
        }
        for (rule, mut subjects) in filters_in(&side.deny) {
            warn("deny", &rule, "also denying", &subjects);
            subjects.retain(|subject| !side.deny.contains(subject));
            side.deny.extend(subjects);
        }
    }
    if rules != **shared {
        *shared = Arc::new(rules);
    }
}

/// Returns the rules that look like filters, with their translations. Skips a rule if the list already contains its translation.
fn filters_in(rules: &[String]) -> Vec<(String, Vec<String>)> {
    let found = rules
        .iter()
        .filter_map(|rule| Some((rule.clone(), intended_rules(rule)?)));
    found
        .filter(|(_, intended)| intended.is_empty() || !intended.iter().all(|rule| rules.contains(rule)))
        .collect()
}

/// Translates a permission rule written as a topic filter into subject rules. Returns `None` for an ordinary rule, and an empty
/// list for a filter without an equivalent.
fn intended_rules(rule: &str) -> Option<Vec<String>> {
    let Some((subject, queue)) = rule.split_once(' ') else {
        return intended_subjects(rule);
    };
    // The space introduces a queue group, or is part of a topic.
    let in_group = intended_subjects(subject)
        .map(|all| all.iter().map(|one| format!("{one} {queue}")).collect::<Vec<_>>());
    let as_topic = (rule.contains('/') && !subject.contains('.'))
        .then(|| subjects_of_filter(rule))
        .flatten();
    in_group
        .into_iter()
        .chain(as_topic)
        .reduce(|first, second| [first, second].concat())
}

fn intended_subjects(rule: &str) -> Option<Vec<String>> {
    // A slash in a subject such as `$KV.bucket.a/b` is deliberate.
    let has_levels = rule
        .split_once('/')
        .is_some_and(|(first, _)| !(first.starts_with('$') && first.contains('.')));
    if has_levels {
        let levels = rule.split('/').map(|level| match level {
            "*" => "+",
            ">" => "#",
            level => level,
        });
        return Some(subjects_of_filter(&levels.collect::<Vec<_>>().join("/")).unwrap_or_default());
    }
    if !rule.split('.').any(|token| token == "+" || token == "#") {
        return None;
    }
    let tokens: Vec<&str> = rule
        .split('.')
        .map(|token| if token == "+" { "*" } else { token })
        .collect();
    Some(match tokens.as_slice() {
        [parent @ .., _] if parent.contains(&"#") => Vec::new(),
        ["#"] => vec![">".to_owned()],
        [parent @ .., "#"] => vec![parent.join("."), parent.join(".") + ".>"],
        _ => vec![tokens.join(".")],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_distinguished_from_subjects() {
        for (rule, expected) in [
            ("secret/#", "secret,secret.>"),
            ("secret/>", "secret,secret.>"),
            ("secret/door", "secret.door"),
            ("/v1.0/+/%u", "%00.v1%2E0.*.%u"),
            ("$SYS/#", "$SYS,$SYS.>"),
            ("a%2Eb.#", "a%2Eb,a%2Eb.>"),
            ("a.+", "a.*"),
            ("#", ">"),
            ("a/+ workers", "a.* workers"),
            ("my room/+", "my%20room.*"),
            ("a.#.b", ""),
        ] {
            assert_eq!(
                intended_rules(rule).map(|all| all.join(",")).as_deref(),
                Some(expected),
                "{rule}"
            );
        }
        for rule in ["a.>", "c++.c#", "$KV.bucket.a/b", "a.* team/one"] {
            assert_eq!(intended_rules(rule), None, "{rule}");
        }
    }
}
