//! Tests of the configuration keys of OpenID Connect issuers.

use std::time::Duration;

use super::load;
use crate::{effective_yaml, is_auth_disabled};

const REQUIRED: &str = "name: corp, url: 'https://id.example.com/realms/a', audiences: [mainstem]";

fn issuer_yaml(keys: &str) -> String {
    format!("auth: {{issuers: [{{{keys}}}]}}")
}

fn assert_refused(yaml: &str, expected: &str) {
    let error = load(yaml).unwrap_err().join("\n");
    assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
}

#[test]
fn an_issuer_enables_authentication_and_may_name_managed_accounts_and_roles() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "s3cret\n").unwrap();
    let keys = format!(
        "{REQUIRED}, jwks_url: 'https://[::1]:8443/keys?p=1', user_claim: email, roles_claim: 'https://example.com/roles', \
         role_mappings: [{{value: Domain Admins, role: managed}}], account_claim: tenant, accounts: [shop], clock_skew: 5s, \
         allowed_connection_types: [MQTT], client_id: console, client_secret_file: {:?}, scopes: [openid, groups]",
        secret.path()
    );
    let options = load(&format!("auth: {{users: [], issuers: [{{{keys}}}]}}")).unwrap();
    assert!(!is_auth_disabled(&options.auth));
    assert!(options.warnings.is_empty(), "{:?}", options.warnings);
    let issuer = &options.auth.issuers[0];
    assert_eq!(issuer.client_secret.as_deref(), Some("s3cret"));
    assert_eq!(issuer.clock_skew, Duration::from_secs(5));
    assert_eq!(issuer.role_mappings[0].value, "Domain Admins");
    assert_eq!(load(&effective_yaml(&options)).unwrap().auth, options.auth);
}

#[test]
fn missing_and_malformed_keys_are_refused() {
    for (keys, expected) in [
        ("url: 'https://a', audiences: [a]", "[0].name: missing"),
        ("name: a, audiences: [a]", "[0].url: missing"),
        (
            "name: a, url: 'https://a', audiences: []",
            "[0].audiences: missing",
        ),
        ("name: 'a:b'", "is not a name of at most 64"),
        ("name: ../a", "is not a name of at most 64"),
        ("url: id.example.com", "is not an https or http URL"),
        ("url: 'https:///a'", "is not an https or http URL"),
        ("url: 'https://a/b c'", "is not an https or http URL"),
        ("url: 'https://u:s3cret@a'", "is not an https or http URL"),
        ("jwks_url: 'ftp://a/keys'", "is not an https or http URL"),
        ("role_mappings: [{value: a}]", "role_mappings[0].role: missing"),
        (
            "name: a, url: 'http://localhost', audiences: [a], ca_file: a",
            "ca_file: requires an https URL",
        ),
    ] {
        assert_refused(&issuer_yaml(keys), expected);
    }
}

#[test]
fn contradictory_keys_and_unusable_files_are_refused() {
    for (keys, expected) in [
        (
            "jwks_url: 'https://a', jwks_file: a",
            "jwks_file: cannot be combined",
        ),
        ("jwks_file: $DIR/absent", "jwks_file: cannot read"),
        ("ca_file: $DIR/absent", "ca_file: cannot read"),
        ("bearer_token_file: $DIR/absent", "bearer_token_file: absent"),
        ("proxy_url: 'http://u:s3cret@a'", "is not an http URL"),
        ("proxy_credentials_file: a", "requires proxy_url"),
        ("account_claim: a", "account_claim: requires accounts"),
        ("accounts: [a]", "accounts: requires account_claim"),
        (
            "account: a, account_claim: a, accounts: [a]",
            "account: cannot be combined",
        ),
        ("client_secret: s3cret", "client_id: missing"),
        (
            "client_id: a, client_secret: s3cret, client_secret_file: a",
            "client_secret_file: cannot be combined",
        ),
        (
            "client_id: a, client_secret_file: $DIR/absent",
            "client_secret_file: absent",
        ),
        ("scopes: [profile]", "scopes: must include openid"),
    ] {
        assert_refused(&issuer_yaml(&format!("{REQUIRED}, {keys}")), expected);
    }
    assert_refused(
        &issuer_yaml(&format!("{REQUIRED}}}, {{{REQUIRED}")),
        "[1].name: \"corp\" is already defined",
    );
}

#[test]
fn other_credentials_cannot_be_taken_for_tokens() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "corp:ann p\n").unwrap();
    let yaml = |keys: &str| format!("auth: {{issuers: [{{{REQUIRED}}}], {keys}}}");
    for (keys, expected) in [
        (
            "token: s3cret",
            "auth.token: cannot be combined with auth.issuers",
        ),
        (
            "users: [{name: 'corp:ann', password: p}]",
            "auth.users[0].name: \"corp:ann\" is reserved",
        ),
        ("users: [{name: '$oidc?user=a', password: p}]", "is reserved"),
        (
            &format!("users_file: {:?}", file.path()),
            ":1:1: \"corp:ann\" is reserved",
        ),
    ] {
        assert_refused(&yaml(keys), expected);
    }
    load(&yaml(
        "users: [{name: corp, password: p}, {name: 'other:ann', password: p}]",
    ))
    .unwrap();
}

#[test]
fn plain_http_to_another_host_causes_a_warning() {
    for (urls, expected) in [
        ("url: 'http://id.example.com'", Some("[0].url: plain HTTP")),
        ("url: 'http://127.0.0.1.example.com'", Some("[0].url: plain HTTP")),
        (
            "url: 'https://a', jwks_url: 'http://b:80/keys'",
            Some("[0].jwks_url: plain HTTP"),
        ),
        ("url: 'http://a', jwks_url: 'https://b/keys'", None),
        ("url: 'http://localhost:8080/a'", None),
        ("url: 'http://127.0.0.2'", None),
        ("url: 'http://[::1]'", None),
    ] {
        let warnings = load(&issuer_yaml(&format!("name: a, audiences: [a], {urls}")))
            .unwrap()
            .warnings;
        assert_eq!(warnings.len(), expected.iter().count(), "{urls}");
        assert!(
            warnings.concat().contains(expected.unwrap_or_default()),
            "{warnings:?}"
        );
    }
}
