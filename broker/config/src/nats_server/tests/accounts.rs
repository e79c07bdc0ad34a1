//! Tests of mappings, exports, imports, operator mode and the auth callout in nats-server's format.

use std::time::Duration;

use super::{config_error, options};
use crate::tests::accounts::{ACCOUNT_KEY, CURVE_KEY, Jwts, SHARING};

#[test]
fn both_formats_give_the_same_accounts() {
    let config = r#"
accounts {
  A {
    maps { "w.*": [{dest: "x.$1", weight: 90%}, {destination: "y.$1", weight: 10, cluster: east}] }
    exports: [
      {accounts: [B], stream: "events.>"}
      {Response: Chunk, service: "api.*.*", response_max_time: "5s", account_token_position: 2, latency: results}
    ]
  }
  B {
    imports: [
      {prefix: a, stream: {account: A, subject: "events.>"}}
      {service: {account: A, subject: "api.B.*"}, to: "a.$1", share: true}
    ]
  }
}
mappings { "g.*": "h.{{wildcard(1)}}" }"#;
    let options = options(config, &[]);
    assert_eq!(
        options.auth.accounts,
        crate::tests::load(SHARING).unwrap().auth.accounts
    );
    assert!(options.warnings[0].contains("latency tracking is not supported"));
}

#[test]
fn global_mappings_leave_the_global_account_its_streams_and_anonymous_clients() {
    let options = options(
        "mappings {a: b}\naccounts { $SYS { users: [{user: s, pass: s}] } }",
        &["-js"],
    );
    assert!(options.streams.others_enabled && options.auth.no_auth_user.is_some());
}

#[test]
fn the_system_account_may_export() {
    let config = "accounts { $SYS { exports: [{stream: a}] }, A { imports: [{stream: {account: \"$SYS\", subject: a}}] } }";
    assert_eq!(options(config, &[]).auth.accounts[0].exports.len(), 1);
}

#[test]
fn what_nsc_generates_is_accepted() {
    let Jwts {
        operator,
        system_key,
        system,
        bearer,
        ..
    } = Jwts::new();
    let preload = format!("resolver_preload: {{\n // Account \"SYS\"\n {system_key}: {system},\n}}");
    let memory = options(&format!("operator: {operator}\nresolver: MEMORY\n{preload}"), &[]).auth;
    assert_eq!(memory.system_account.as_ref(), Some(&system_key));
    assert_eq!(memory.operator.unwrap().preload, [system]);
    let full = format!(
        "operators: [{operator}]\nsystem_account: {system_key}\ndefault_sentinel: {bearer}\n{preload}
         websocket {{ port: -1, no_tls: true, jwt_cookie: c }}
         resolver {{ type: full, dir: './jwt', allow_delete: true, hard_delete: true, interval: \"2m\", timeout: \"1.9s\", limit: 9 }}"
    );
    let full = options(&full, &[]);
    assert!(
        matches!(&full.warnings[..], [warning] if warning.contains("hard_delete")),
        "{:?}",
        full.warnings
    );
    let resolver = full.auth.operator.unwrap().resolver.unwrap();
    assert_eq!((resolver.allow_delete, resolver.limit), (true, Some(9)));
}

#[test]
fn a_callout_has_the_timeout_of_its_block() {
    let config = format!(
        "authorization {{ auth_hook {{ issuer: {ACCOUNT_KEY}, users: [a], key: {CURVE_KEY} }}, user: a, pass: b, timeout: 5 }}"
    );
    let callout = options(&config, &[]).auth.callout.unwrap();
    assert_eq!(
        (&*callout.account, callout.timeout),
        ("$G", Duration::from_secs(5))
    );
}

#[test]
fn errors_have_nats_servers_text_and_a_position() {
    let operator = format!("operator: {}", Jwts::new().operator);
    let callout = format!(
        "authorization {{ auth_callout {{ issuer: {ACCOUNT_KEY}, auth_users: [a], allowed_accounts: [X] }} }}"
    );
    let memory = format!("resolver: MEM, {operator}");
    let import = "{service: {account: A, subject: s}}";
    for (first, second, expected) in [
        (
            "",
            "mappings { a: [{dest: b}] }",
            "Missing weight for mapping destination \"b\"",
        ),
        (
            "",
            "mappings { a: {dest: b, weight: 101%} }",
            "Invalid weight 101 for mapping destination",
        ),
        ("", "mappings { a: \"b.$1\" }", "Error adding mapping for \"a\""),
        (
            "",
            "accounts { A { exports: [{stream: a, response: stream}] } }",
            "Detected response directive on non-service",
        ),
        (
            "accounts { A {}",
            &format!("B {{ imports: [{import}] }} }}"),
            "Error adding service import \"s\": service import not authorized",
        ),
        (
            "accounts { A {}",
            &format!("B {{ imports: [{import}, {import}] }} }}"),
            "Duplicate service import subject \"s\"",
        ),
        ("", &callout, "auth_callout allowed account \"X\" not found"),
        (
            "",
            "default_sentinel: x",
            "default sentinel requires operators and accounts",
        ),
        ("", "operator: eyJ0", "error parsing operator JWT"),
        (
            "",
            &operator,
            "operators require an account resolver to be configured",
        ),
        (
            &operator,
            "resolver: URL(http://localhost:9090/jwt/v1/accounts/)",
            "the URL resolver is not supported",
        ),
        (
            &operator,
            "resolver { type: cache, dir: d }",
            "the cache resolver is not supported",
        ),
        (&operator, "resolver { type: full }", "dir has no value"),
        (&memory, "resolver_preload { A: b }", "invalid account JWT"),
        (
            &memory,
            "accounts { A {} }",
            "operators do not allow Accounts to be configured directly",
        ),
        (
            &memory,
            "authorization { users: [{user: a, pass: b}] }",
            "operators do not allow users",
        ),
        (&memory, &callout, "operators do not allow authorization callouts"),
        (
            &memory,
            "no_auth_user: a",
            "no_auth_user not compatible with Trusted Operator",
        ),
        (
            &memory,
            "system_account: A",
            "system_account in config and operator JWT must be identical",
        ),
    ] {
        let error = config_error(&format!("{first}\n{second}"));
        assert!(
            error.starts_with("c.conf:2:") && error.contains(expected),
            "{second}: {error}"
        );
    }
}
