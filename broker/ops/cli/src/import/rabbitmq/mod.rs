//! The users of a RabbitMQ definitions file.

mod file;
mod pattern;
mod permissions;

use std::collections::{BTreeMap, BTreeSet};

use mainstem_auth::check_stored;
use mainstem_core::auth::Right;
use mainstem_core::config::{GLOBAL_ACCOUNT, Permissions};
use serde_json::Value;

use self::file::{Definitions, InVhost, Permission, User};
use self::permissions::Translator;
use super::{is_word, permissions_yaml, quoted};

pub(crate) const DEFAULT_VHOST: &str = "/";

pub(crate) fn items<'a>(definitions: &'a Value, kind: &str) -> &'a [Value] {
    definitions[kind]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default()
}

pub(crate) fn vhost_of(item: &Value) -> &str {
    item["vhost"].as_str().unwrap_or(DEFAULT_VHOST)
}

/// The `auth` section for the users of the virtual hosts in `accounts`, which maps each to its account. Empty without users.
pub(crate) fn auth_yaml(
    definitions: &Value,
    accounts: &BTreeMap<&str, &str>,
    warnings: &mut Vec<String>,
) -> String {
    let definitions: &Definitions = &file::or_default(definitions);
    let entries = entries_by_user(definitions, accounts, warnings);
    let users: BTreeMap<&str, &User> = definitions
        .users
        .iter()
        .map(|user| (user.name.as_str(), user))
        .collect();
    let undefined = User::default();
    for name in users.keys().filter(|name| !entries.contains_key(**name)) {
        warnings.push(format!(
            "user {name:?} is skipped: it has no permissions in an imported virtual host"
        ));
    }
    let mut yaml = String::new();
    let mut used = BTreeSet::new();
    for (name, mut entries) in entries {
        if name == "guest" || !is_word(name) {
            let reason = match name {
                "guest" => "RabbitMQ admits it only from localhost by default",
                _ => "a name cannot be empty or contain whitespace",
            };
            warnings.push(format!("user {name:?} is skipped: {reason}"));
            continue;
        }
        let user = users.get(name).copied().unwrap_or(&undefined);
        let password = password(user).unwrap_or_else(|reason| {
            warnings.push(format!("user {name:?} needs a password: {reason}"));
            "   # set a password".to_owned()
        });
        if !user.limits.is_empty() {
            warnings.push(format!("user {name:?}: per-user limits are not supported"));
        }
        yaml += &format!("    - name: {}\n      password: {password}\n", quoted(name));
        let tags = Vec::from_iter(Right::TAGS.into_iter().filter(|tag| user.has_tag(tag)));
        if user.has_tag("administrator") {
            yaml += "      admin_role: administrator\n";
        } else if !tags.is_empty() {
            yaml += &format!("      rabbitmq_tags: [{}]\n", tags.join(", "));
        }
        // Put `/` first: the first entry becomes the user's own account, which clients select with `/`.
        entries.sort_by_key(|(_, entry)| entry.vhost() != DEFAULT_VHOST);
        for (index, (account, entry)) in entries.into_iter().enumerate() {
            let (lead, indent) = match index {
                0 => ("      ", 6),
                1 => ("      virtual_hosts:\n        - ", 10),
                _ => ("        - ", 10),
            };
            yaml += &format!("{lead}account: {}\n", quoted(account));
            used.insert(account);
            let translator = Translator {
                definitions,
                entry,
                warnings: &mut *warnings,
            };
            if let Some(permissions) = translator.translate(user.has_tag("administrator")) {
                yaml += &permissions_yaml(&permissions, indent);
            } else if index > 0 {
                // Without permissions, a virtual host would inherit those of the user's own account.
                yaml += &permissions_yaml(&Permissions::default(), indent);
            }
        }
    }
    if yaml.is_empty() {
        return yaml;
    }
    used.remove(GLOBAL_ACCOUNT);
    let mut head = if used.is_empty() {
        "auth:\n"
    } else {
        "auth:\n  accounts:\n"
    }
    .to_owned();
    head.extend(used.iter().map(|name| format!("    - name: {}\n", quoted(name))));
    format!("{head}  users:\n{yaml}")
}

/// Each user's accounts, each with the user's `permissions` entry for it.
fn entries_by_user<'a>(
    definitions: &'a Definitions,
    accounts: &BTreeMap<&str, &'a str>,
    warnings: &mut Vec<String>,
) -> BTreeMap<&'a str, Vec<(&'a str, &'a InVhost<Permission>)>> {
    let mut usable = accounts.clone();
    usable.retain(|vhost, account| {
        let problem = if accounts.values().filter(|other| **other == *account).count() > 1 {
            "is shared with another virtual host, whose queues they would reach"
        } else if !is_word(account) || (account.starts_with('$') && *account != GLOBAL_ACCOUNT) {
            "is reserved or contains whitespace"
        } else {
            return true;
        };
        warnings.push(format!("the permissions in {vhost:?} are skipped: account {account:?} {problem}; use --vhost with --account"));
        false
    });
    let mut users: BTreeMap<&str, Vec<(&str, &InVhost<Permission>)>> = BTreeMap::new();
    for entry in &definitions.permissions {
        if let Some(&account) = usable.get(entry.vhost()) {
            let entries = users.entry(&entry.item.user).or_default();
            // As in RabbitMQ, the last entry wins.
            entries.retain(|(other, _)| *other != account);
            entries.push((account, entry));
        }
    }
    users
}

/// Converts the user's password hash to a YAML value, or returns why it cannot be imported.
fn password(user: &User) -> Result<String, String> {
    let hash = &user.password_hash;
    let algorithm = &user.hashing_algorithm;
    // Where the file names no algorithm, the length of the base64 text identifies it.
    let scheme = match (
        algorithm.trim_start_matches("rabbit_password_hashing_"),
        hash.len(),
    ) {
        (_, 0) => return Err("the file has no password_hash for it".to_owned()),
        ("md5", _) | ("", 28) => "MD5",
        ("sha512", _) | ("", 92) => "SHA-512",
        ("sha256" | "", _) => "SHA-256",
        _ => return Err(format!("hashing algorithm {algorithm:?} is not supported")),
    };
    let stored = format!("RABBITMQ-{scheme}${hash}");
    check_stored(&stored).map_err(|error| error.to_string())?;
    Ok(quoted(&stored))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HASH: &str = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";

    fn import(user: &Value, accounts: &[(&str, &str)]) -> (String, String) {
        let entry = |vhost: &str, all: &str| json!({"user": user["name"], "vhost": vhost, "configure": all, "write": all, "read": all});
        let definitions = json!({"users": [user], "permissions": [entry("shop", ""), entry("/", ".*")]});
        let mut warnings = Vec::new();
        let yaml = auth_yaml(&definitions, &accounts.iter().copied().collect(), &mut warnings);
        (yaml, warnings.join("\n"))
    }

    #[test]
    fn a_user_keeps_its_hash_and_virtual_hosts() {
        let user = json!({"name": "a", "password_hash": HASH, "tags": ["administrator"]});
        let expected = r#"auth:
  accounts:
    - name: "shop"
  users:
    - name: "a"
      password: "RABBITMQ-SHA-256$HASH"
      admin_role: administrator
      account: "$G"
      virtual_hosts:
        - account: "shop"
          permissions:
            publish: { allow: [], deny: ["_INBOX.amqp.>"] }
            subscribe: { allow: [] }
            configure: { allow: [] }
"#;
        assert_eq!(
            import(&user, &[("/", "$G"), ("shop", "shop")]),
            (expected.replace("HASH", HASH), String::new())
        );
        assert!(!import(&user, &[("/", "$G")]).0.contains("shop"));
    }

    #[test]
    fn full_access_to_a_further_virtual_host_is_explicit() {
        let user = json!({"name": "a", "password_hash": HASH, "tags": ["administrator"]});
        let entry =
            |vhost, all| json!({"user": "a", "vhost": vhost, "configure": all, "write": all, "read": all});
        let definitions = json!({"users": [user], "permissions": [entry("/", ""), entry("shop", ".*")]});
        let accounts = [("/", "$G"), ("shop", "shop")].into();
        let yaml = auth_yaml(&definitions, &accounts, &mut Vec::new());
        assert!(
            yaml.ends_with("- account: \"shop\"\n          permissions: {}\n"),
            "{yaml}"
        );
    }

    #[test]
    fn lesser_tags_give_no_admin_role() {
        let user = json!({"name": "a", "tags": "monitoring, custom, policymaker"});
        let (yaml, _) = import(&user, &[("/", "$G")]);
        assert!(yaml.contains("rabbitmq_tags: [policymaker, monitoring]") && !yaml.contains("admin_role"));
    }

    #[test]
    fn an_md5_hash_is_refused_by_name() {
        let user = json!({"name": "a", "password_hash": "s3cret", "hashing_algorithm": "rabbit_password_hashing_md5"});
        let (yaml, warnings) = import(&user, &[("/", "$G")]);
        assert!(warnings.contains("MD5") && yaml.contains("# set a password") && !yaml.contains("s3cret"));
    }

    #[test]
    fn users_that_would_gain_access_are_skipped() {
        for (name, accounts, reason) in [
            ("guest", vec![("/", "$G")], "localhost"),
            ("a\n- b", vec![("/", "$G")], "whitespace"),
            ("a", vec![("shop", "$SYS")], "reserved"),
            ("a", vec![("/", "A"), ("shop", "A")], "shared"),
        ] {
            let (yaml, warnings) = import(&json!({"name": name}), &accounts);
            assert!(yaml.is_empty() && warnings.contains(reason), "{yaml}{warnings}");
        }
    }
}
