//! Password hashes, connection types, virtual hosts and permissions written as topic filters.

use super::load;
use crate::effective_yaml;

fn user_yaml(keys: &str) -> String {
    format!("auth:\n  accounts: [{{name: A}}]\n  users: [{{name: u, {keys}}}]\n")
}

#[test]
fn an_unknown_hash_is_refused_with_its_location() {
    for (yaml, location) in [
        (
            user_yaml("password: '$argon2id$s3cret'"),
            "m.yaml:3:31: auth.users[0].password",
        ),
        (
            "auth: {token: '{SHA}s3cret'}".to_owned(),
            "m.yaml:1:15: auth.token",
        ),
    ] {
        let error = load(&yaml).unwrap_err().join("\n");
        assert!(
            error.starts_with(&format!("{location}: unsupported password hash")) && !error.contains("s3cret"),
            "{error}"
        );
    }
    load(&user_yaml("password: '$pa$$word'")).unwrap();
}

#[test]
fn both_spellings_of_the_in_process_connection_type_are_accepted() {
    for spelling in ["IN_PROCESS", "INPROCESS"] {
        let keys = format!("password: p, allowed_connection_types: [{spelling}]");
        let options = load(&user_yaml(&keys)).unwrap();
        let types = options.auth.users[0].allowed_connection_types.as_deref();
        assert_eq!(types.unwrap(), [spelling]);
    }
}

#[test]
fn virtual_hosts_are_distinct_known_accounts() {
    for (hosts, expected) in [
        ("{account: B}", "virtual_hosts[0].account: unknown account"),
        (
            "{account: A}, {account: A}",
            "virtual_hosts[1].account: the user already has",
        ),
        ("{account: $G}", "virtual_hosts[0].account: the user already has"),
        ("{permissions: {}}", "virtual_hosts[0].account: missing"),
    ] {
        let error = load(&user_yaml(&format!("password: p, virtual_hosts: [{hosts}]")))
            .unwrap_err()
            .join("\n");
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_topic_filter_extends_deny_but_not_allow() {
    let keys =
        "password: p, virtual_hosts: [{account: A, permissions: {publish: {allow: [a/+], deny: ['b/#']}}}]";
    let options = load(&user_yaml(keys)).unwrap();
    let publish = &options.auth.users[0].virtual_hosts[0]
        .permissions
        .as_ref()
        .unwrap()
        .publish;
    assert_eq!(publish.allow.as_deref().unwrap(), ["a/+"]);
    assert_eq!(publish.deny, ["b/#", "b", "b.>"]);
    assert_eq!(
        options
            .warnings
            .iter()
            .filter(|line| line.contains("m.yaml:3:"))
            .count(),
        2
    );
    assert_eq!(load(&effective_yaml(&options)).unwrap().auth, options.auth);
}

#[test]
fn a_user_of_the_users_file_gets_the_quota_of_its_role() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a p role=slow\nb p\n").unwrap();
    let role = "{name: slow, quota: {messages_per_second: 5, bytes_per_second: 1KiB}}";
    let options = load(&format!(
        "auth: {{users_file: {:?}, roles: [{role}]}}",
        file.path()
    ))
    .unwrap();
    let users = &options.auth.file_users;
    assert_eq!(users[0].quota.messages_per_second, Some(5));
    assert_eq!(users[0].quota.bytes_per_second, Some(1_024));
    assert!(users[1].quota.is_unlimited());
}

#[test]
fn a_zero_rate_and_a_misplaced_wildcard_are_refused() {
    for (keys, expected) in [
        (
            "quota: {messages_per_second: 0}",
            "messages_per_second: 0 is below the minimum",
        ),
        (
            "quota: {bytes_per_second: 0B}",
            "bytes_per_second: 0B is below the minimum",
        ),
        (
            "quota: {fetch_bytes_per_second: 0B}",
            "fetch_bytes_per_second: 0B is below the minimum",
        ),
        (
            "permissions: {groups: {deny: ['*-test']}}",
            "groups.deny: \"*-test\" is not a name, or a prefix",
        ),
    ] {
        let error = load(&user_yaml(&format!("password: p, {keys}")))
            .unwrap_err()
            .join("\n");
        assert!(error.contains(expected), "{error}");
    }
}
