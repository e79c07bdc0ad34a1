//! Tests of mappings, exports, imports, operator mode and the auth callout in YAML.

use std::time::Duration;

use mainstem_core::config::{GLOBAL_ACCOUNT, ResponseType, ShareKind};
use nats_jwt::{Account, Claims, KeyPair, Operator, User};

use super::load;
use crate::{effective_yaml, is_auth_disabled};

pub const ACCOUNT_KEY: &str = "ADTQS7ZCFVJNW5726GOYXW5TSCZFNIQSHK2ZGYUBCD5D77OTNLOOKZOZ";
pub const CURVE_KEY: &str = "XAB3NANV3M6N7AHSQP2U5FRWKKUT7EG2ZXXABV4XVXYQRJGM4S2CZGHT";

pub const SHARING: &str = r#"
auth:
  accounts:
    - name: A
      mappings:
        - source: "w.*"
          destinations: [{subject: "x.$1", weight: 90%}, {subject: "y.$1", weight: 10, cluster: east}]
      exports:
        - {stream: "events.>", accounts: [B]}
        - {service: "api.*.*", response_type: chunked, response_threshold: 5s, account_token_position: 2}
    - name: B
      imports:
        - {stream: "events.>", account: A, prefix: a}
        - {service: "api.B.*", account: A, to: "a.$1", share: true}
  mappings:
    - {source: "g.*", destination: "h.{{wildcard(1)}}"}
"#;

/// An operator with its system account, and two users of that account.
pub struct Jwts {
    pub operator: String,
    pub system_key: String,
    pub system: String,
    pub bearer: String,
    pub user: String,
}

impl Jwts {
    pub fn new() -> Self {
        let (operator, system) = (KeyPair::new_operator(), KeyPair::new_account());
        let system_key = system.public_key();
        let body = Operator {
            system_account: system_key.clone(),
            ..Operator::default()
        };
        let user = |is_bearer| {
            let mut claims = Claims::new(&KeyPair::new_user().public_key(), 1, User::default());
            claims.nats.rules.bearer_token = is_bearer;
            claims.encode(&system).unwrap()
        };
        Self {
            operator: Claims::new(&operator.public_key(), 1, body)
                .encode(&operator)
                .unwrap(),
            system: Claims::new(&system_key, 1, Account::default())
                .encode(&operator)
                .unwrap(),
            system_key,
            bearer: user(true),
            user: user(false),
        }
    }
}

#[track_caller]
fn assert_refused(yaml: &str, expected: &str) {
    let lines = load(yaml).unwrap_err();
    assert!(
        lines.iter().any(|line| line.contains(expected)),
        "{yaml}\n{lines:#?}"
    );
}

#[test]
fn sharing_is_read_and_survives_printing() {
    let options = load(SHARING).unwrap();
    let [global, a, b] = &options.auth.accounts[..] else {
        panic!("{:?}", options.auth.accounts)
    };
    assert_eq!(global.name, GLOBAL_ACCOUNT);
    assert_eq!(global.mappings[0].destinations[0].weight, 100);
    assert_eq!(a.mappings[0].destinations[0].weight, 90);
    assert_eq!(a.exports[1].response_type, ResponseType::Chunked);
    assert_eq!(a.exports[1].response_threshold, Some(Duration::from_secs(5)));
    assert_eq!(
        (b.imports[1].kind, b.imports[1].share),
        (ShareKind::Service, true)
    );
    assert!(is_auth_disabled(&options.auth));
    assert_eq!(load(&effective_yaml(&options)).unwrap().auth, options.auth);
}

#[test]
fn invalid_sharing_is_refused_at_its_entry() {
    for (old, new, expected) in [
        (
            "accounts: [B]",
            "accounts: []",
            "m.yaml:13:11: auth.accounts[1].imports[0]: Error adding stream import",
        ),
        (
            "accounts: [B]",
            "accounts: ''",
            "exports[0].accounts: the value is empty",
        ),
        (
            "accounts: [B]",
            "accounts: [C]",
            "exports[0]: \"C\" account not defined for stream export",
        ),
        (
            "accounts: [B]",
            "response_type: stream",
            "response_type: applies only to a service",
        ),
        (
            "accounts: [B]",
            "service: x",
            "service: cannot be combined with stream",
        ),
        (
            "prefix: a",
            "prefix: a, to: b",
            "prefix: cannot be combined with to",
        ),
        ("account: A, prefix", "prefix", "imports[0].account: missing"),
        ("90%", "101%", "weight: 101 is above the maximum"),
        (
            ", cluster: east",
            "}, {subject: \"z.$1\"",
            "auth.accounts[0].mappings[0]: Error adding mapping",
        ),
        (
            "wildcard(1)",
            "wildcard(2)",
            "m.yaml:16:7: auth.mappings[0]: Error adding mapping",
        ),
    ] {
        assert_refused(&SHARING.replace(old, new), expected);
    }
}

#[test]
fn an_operator_is_read_from_files_and_literals() {
    let (jwts, foreign) = (Jwts::new(), Jwts::new());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("operator.jwt");
    let decorated = format!(
        "-----BEGIN NATS OPERATOR JWT-----\n{}\n------END NATS OPERATOR JWT------\n",
        jwts.operator
    );
    std::fs::write(&file, decorated).unwrap();
    let options = load(&format!(
        "data_dir: /data\nauth: {{operator: {{jwts: [{file:?}], preload: [{}, {}], default_sentinel: {}, resolver: {{}}}}}}",
        jwts.system, foreign.system, jwts.bearer
    ))
    .unwrap();
    let operator = options.auth.operator.clone().unwrap();
    assert_eq!(
        (operator.jwts, operator.preload),
        (vec![jwts.operator], vec![jwts.system])
    );
    assert_eq!(operator.resolver.unwrap().dir.to_str(), Some("/data/jwt"));
    assert_eq!(options.auth.system_account, Some(jwts.system_key));
    assert!(options.warnings[0].contains(&format!("{} is ignored", foreign.system_key)));
    assert!(!is_auth_disabled(&options.auth));
    assert_eq!(load(&effective_yaml(&options)).unwrap().auth, options.auth);
    assert_eq!(options.warnings.len(), 1);
    let bare = load(&format!(
        "auth: {{operator: {{jwts: [{file:?}], resolver: {{}}}}}}"
    ))
    .unwrap();
    assert!(bare.warnings[0].contains("nobody can push"));
}

#[test]
fn conflicts_with_an_operator_are_refused() {
    let jwts = Jwts::new();
    let operator = format!("auth:\n  operator:\n    jwts: [{}]\n", jwts.operator);
    for (more, expected) in [
        (
            "  users: [{name: a, password: b}]".to_owned(),
            "m.yaml:4:10: auth.users: operators do not allow users",
        ),
        (
            "streams: {accounts: [{name: $G}]}".to_owned(),
            "account JWTs hold the limits",
        ),
        ("  token: t".to_owned(), "operators do not allow a token"),
        (
            "  accounts: [{name: A}]".to_owned(),
            "operators do not allow Accounts",
        ),
        (
            "  mappings: [{source: a, destination: b}]".to_owned(),
            "auth.mappings: operators do not allow",
        ),
        (
            "  callout: {}".to_owned(),
            "operators do not allow authorization callouts",
        ),
        (format!("  system_account: {ACCOUNT_KEY}"), "must be identical"),
        (
            format!("    default_sentinel: {}", jwts.user),
            "default sentinel must be a bearer token",
        ),
        ("    default_sentinel: a.jwt".to_owned(), "not a file name"),
        (
            format!("    preload: [{}]", jwts.user),
            "preload[0]: invalid account JWT",
        ),
    ] {
        assert_refused(&format!("{operator}{more}"), expected);
    }
    assert_refused("auth: {operator: {}}", "auth.operator.jwts: missing");
    assert_refused(
        "auth: {operator: {jwts: [none.jwt]}}",
        "open none.jwt: no such file",
    );
}

#[test]
fn a_callout_requires_authentication_and_errors_hide_seeds() {
    let callout = |keys: &str| format!("auth: {{callout: {{{keys}}}}}");
    let options = load(&callout(&format!(
        "issuer: {ACCOUNT_KEY}, auth_users: [a], xkey: {CURVE_KEY}"
    )))
    .unwrap();
    assert!(!is_auth_disabled(&options.auth));
    assert!(options.warnings[0].ends_with("user \"a\" is not configured"));
    assert_eq!(options.auth.callout.unwrap().account, GLOBAL_ACCOUNT);
    assert_refused(&callout("auth_users: [a]"), "require an issuer");
    assert_refused(
        &callout(&format!("issuer: {ACCOUNT_KEY}")),
        "require authorized users",
    );
    let seed = KeyPair::new_account().seed().unwrap();
    assert_refused(
        &callout(&format!("issuer: {seed}")),
        "\"(a seed)\" is not the public nkey",
    );
    assert_refused(
        &format!("auth: {{operator: {{jwts: [{seed}]}}}}"),
        "open (a seed):",
    );
}
