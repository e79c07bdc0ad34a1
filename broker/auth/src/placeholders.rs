//! The placeholders in permissions: `%u` for the user name, and `%c` for the MQTT client ID.

use mainstem_core::address;
use mainstem_core::config::Permissions;

/// Expands `%u` and `%c`; `None` if the permissions use neither. Without a client ID, an allow rule with `%c` matches
/// nothing, and a deny rule matches every ID.
pub(super) fn expand(permissions: &Permissions, user: &str, client_id: Option<&str>) -> Option<Permissions> {
    if !has_placeholders(permissions) {
        return None;
    }
    let mut expanded = permissions.clone();
    for side in [
        &mut expanded.publish,
        &mut expanded.subscribe,
        &mut expanded.configure,
    ] {
        if let Some(allow) = &mut side.allow {
            allow.retain(|rule| match client_id {
                // A client chooses its ID, and must not turn `%c.>` into `$JS.>` or `_INBOX.>`.
                Some(id) => !(rule.starts_with("%c") && (id.starts_with('$') || id == "_INBOX")),
                None => !rule.contains("%c"),
            });
        }
        for rule in side.allow.iter_mut().flatten().chain(&mut side.deny) {
            let words = rule
                .split_ascii_whitespace()
                .map(|word| expand_filter(word, user, client_id));
            *rule = words.collect::<Vec<_>>().join(" ");
        }
    }
    for side in [&mut expanded.groups, &mut expanded.transactional_ids] {
        // Drop an allow rule that a user name ending in `*` would turn into a prefix match.
        if let Some(allow) = &mut side.allow {
            allow.retain(|rule| !(rule.ends_with("%u") && user.ends_with('*')));
        }
        for rule in side.allow.iter_mut().flatten().chain(&mut side.deny) {
            *rule = rule.replace("%u", user);
        }
    }
    Some(expanded)
}

pub(super) fn has_placeholders(permissions: &Permissions) -> bool {
    let sides = [
        &permissions.publish,
        &permissions.subscribe,
        &permissions.configure,
        &permissions.groups,
        &permissions.transactional_ids,
    ];
    let mut rules = sides
        .iter()
        .flat_map(|side| side.allow.iter().flatten().chain(&side.deny));
    rules.any(|rule| rule.contains("%u") || rule.contains("%c"))
}

/// Replaces `%c` so that the permissions cover every client ID that the user could choose.
pub(super) fn widen_client_ids(permissions: &mut Permissions, user: &str) {
    for side in [
        &mut permissions.publish,
        &mut permissions.subscribe,
        &mut permissions.configure,
    ] {
        side.deny.retain(|rule| !rule.contains("%c"));
        for rule in side.allow.iter_mut().flatten().filter(|rule| rule.contains("%c")) {
            let subject = rule.split_ascii_whitespace().next().unwrap_or_default();
            *rule = expand_filter(subject, user, None);
        }
    }
}

fn expand_filter(filter: &str, user: &str, client_id: Option<&str>) -> String {
    // Escape the user name or client ID so that it stays one subject token. Queue and exchange subjects use their own escaping.
    let escape = |name: &str| {
        let mut token = Vec::new();
        if filter.starts_with("$QUEUE.") || filter.starts_with("$EXCHANGE.") {
            address::to_stream_name(name.as_bytes(), &mut token);
        } else {
            address::name_to_token(name.as_bytes(), &mut token);
        }
        String::from_utf8_lossy(&token).into_owned()
    };
    let user = escape(user);
    let client_id = client_id.map(escape);
    let tokens = filter.split('.').map(|token| {
        let parts: Vec<String> = token.split("%c").map(|part| part.replace("%u", &user)).collect();
        match &client_id {
            None if parts.len() > 1 => "*".to_owned(),
            id => parts.join(id.as_deref().unwrap_or_default()),
        }
    });
    tokens.collect::<Vec<_>>().join(".")
}
