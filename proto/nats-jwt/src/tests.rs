use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;

fn sign(signer: &KeyPair, algorithm: &str, mut payload: Value) -> String {
    payload["iss"] = signer.public_key().into();
    let header = URL_SAFE_NO_PAD.encode(json!({"typ": "JWT", "alg": algorithm}).to_string());
    let payload = URL_SAFE_NO_PAD.encode(payload.to_string());
    let both = format!("{header}.{payload}");
    let signed = if algorithm == "ed25519" { &payload } else { &both };
    let signature = URL_SAFE_NO_PAD.encode(signer.sign(signed.as_bytes()).unwrap());
    format!("{both}.{signature}")
}

fn issue(signer: &KeyPair, kind: &str, subject: &KeyPair, mut nats: Value) -> String {
    nats["type"] = kind.into();
    nats["version"] = 2.into();
    sign(
        signer,
        "ed25519-nkey",
        json!({"sub": subject.public_key(), "iat": 1, "nats": nats}),
    )
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[test]
fn decodes_version_1_with_its_unlimited_defaults() {
    let account = KeyPair::new_account().public_key();
    let payload = json!({"sub": KeyPair::new_user().public_key(), "type": "user", "issuer_account": account,
        "tags": ["a:b"], "nats": {"src": "10.0.0.0/8, ::1/128", "payload": 5, "pub": {"allow": null}}});
    let user = decode::<User>(&sign(&KeyPair::new_account(), "ed25519", payload)).unwrap();
    assert_eq!((user.account(), &user.nats.tags), (&*account, &strings(&["a:b"])));
    let rules = user.nats.rules;
    assert_eq!((rules.subscriptions, rules.payload), (Some(UNLIMITED), Some(5)));
    assert_eq!(rules.networks, ["10.0.0.0/8", "::1/128"]);
}

#[test]
fn refuses_other_types_issuers_algorithms_and_versions() {
    let account = KeyPair::new_account();
    let user = KeyPair::new_user();
    let jwt = issue(&account, "user", &user, json!({}));
    assert!(decode::<User>(&jwt).unwrap().nats.rules.is_empty());
    assert_eq!(decode::<Account>(&jwt), Err(Error::WrongType("account")));
    assert_eq!(decode::<Generic>(&jwt), Err(Error::WrongType("generic")));
    assert_eq!(
        decode::<User>(&issue(&user, "user", &user, json!({}))),
        Err(Error::WrongIssuer)
    );
    assert_eq!(
        decode::<User>(&"a".repeat(MAX_JWT_BYTES + 1)),
        Err(Error::TooLarge)
    );
    let payload = |exp: Value, version: u8| json!({"sub": user.public_key(), "exp": exp, "nats": {"type": "user", "version": version}});
    for (algorithm, payload) in [
        ("none", payload(json!(1), 2)),
        ("ed25519-nkey", payload(json!(1), 3)),
        ("ed25519-nkey", payload(json!("1"), 2)),
    ] {
        let decoded = decode::<User>(&sign(&account, algorithm, payload));
        assert!(matches!(decoded, Err(Error::Malformed(_))), "{decoded:?}");
    }
    let untyped = sign(&account, "ed25519-nkey", json!({"nats": {"accounts": []}}));
    assert_eq!(decode::<Generic>(&untyped).unwrap().nats.0["accounts"], json!([]));
}

#[test]
fn an_activation_token_must_match_its_import() {
    let [exporter, importer, other] = [(); 3].map(|()| KeyPair::new_account());
    let is_valid = |issuer: &KeyPair, holder: &KeyPair, kind: &str, subject: &str| {
        let token = issue(
            issuer,
            "activation",
            holder,
            json!({"kind": kind, "subject": subject}),
        );
        let import =
            json!({"type": "stream", "account": exporter.public_key(), "subject": "a.>", "token": token});
        let nats = json!({"limits": {"imports": 1}, "imports": [import]});
        decode::<Account>(&issue(&KeyPair::new_operator(), "account", &importer, nats)).is_ok()
    };
    assert!(is_valid(&exporter, &importer, "stream", "a.>"));
    assert!(is_valid(&exporter, &importer, "stream", ">"));
    assert!(!is_valid(&other, &importer, "stream", "a.>"));
    assert!(!is_valid(&exporter, &other, "stream", "a.>"));
    assert!(!is_valid(&exporter, &importer, "service", "a.>"));
    assert!(!is_valid(&exporter, &importer, "stream", "a.*"));
}

#[test]
fn an_account_must_stay_within_its_limits() {
    let check = |nats| {
        decode::<Account>(&issue(
            &KeyPair::new_operator(),
            "account",
            &KeyPair::new_account(),
            nats,
        ))
    };
    let exports = json!([{"type": "stream", "subject": "a.*"}]);
    assert!(check(json!({"exports": exports, "limits": {"exports": -1}})).is_ok());
    assert!(check(json!({"exports": exports, "limits": {"exports": 1, "wildcards": true}})).is_ok());
    for nats in [
        json!({"exports": exports}),
        json!({"exports": exports, "limits": {"exports": 1}}),
        json!({"mappings": {"a": [{"subject": "b", "weight": 60}, {"subject": "c", "weight": 41}]}}),
        json!({"signing_keys": [{"kind": "other", "key": KeyPair::new_account().public_key()}]}),
    ] {
        assert!(matches!(check(nats), Err(Error::Invalid(_))));
    }
}

#[test]
fn networks_and_times_restrict_logins() {
    let rules: UserRules = serde_json::from_value(json!({"src": ["10.1.0.0/16", "::/0"],
        "times": [{"start": "23:00:00", "end": "01:00:00"}, {"start": "00:30:00", "end": "02:00:00"}]}))
    .unwrap();
    let allowed = ["10.1.2.3", "::ffff:10.1.2.3", "fe80::1", "10.2.0.1", "?"]
        .map(|address| rules.allows_address(address.parse().ok()));
    assert_eq!(allowed, [true, true, true, false, false]);
    let left = [23 * 3600, 0, 1800, 7200, 12 * 3600].map(|second| rules.seconds_left(second));
    assert_eq!(left, [Some(7200), Some(3600), Some(5400), None, None]);
}

#[test]
fn templates_expand_to_all_combinations_within_bounds() {
    let tags = strings(&["team:a", "team:b", "bad:x y"]);
    let values = TemplateValues {
        name: "ann",
        tags: &tags,
        ..TemplateValues::default()
    };
    let rules = strings(&[
        "{{tag(team)}}.{{ Name() }}.>",
        "{{tag(none)}}",
        "{{tag(bad)}}",
        "q {{name()}}",
    ]);
    assert_eq!(
        values.expand_allow(&rules).unwrap(),
        ["a.ann.>", "b.ann.>", "q ann"]
    );
    assert!(values.expand_deny(&rules[1..2]).is_err() && values.expand_deny(&rules[2..3]).is_err());
    assert!(values.expand_allow(&strings(&["{{other()}}"])).is_err());
    assert!(values.expand_allow(&["{{tag(team)}}".repeat(40)]).is_err());
}

#[test]
fn a_name_with_wildcards_allows_nothing() {
    let rules = strings(&["users.{{name()}}.inbox", "accounts.{{account-name()}}"]);
    for (name, count) in [("*", 0), (">", 0), ("ann.*", 0), ("ann@example.com", 2)] {
        let values = TemplateValues {
            name,
            account_name: name,
            ..TemplateValues::default()
        };
        assert_eq!(values.expand_allow(&rules).unwrap().len(), count, "{name}");
        assert_eq!(values.expand_deny(&rules).is_ok(), count > 0, "{name}");
    }
}

#[test]
fn finds_the_jwt_in_a_credentials_file() {
    let creds = "-----BEGIN NATS USER JWT-----\r\na.b.c\r\n------END NATS USER JWT------\n\n-----BEGIN USER NKEY SEED-----\nS";
    assert_eq!([undecorate(creds), undecorate(" a.b.c\n")], ["a.b.c"; 2]);
}

fn any_json() -> impl Strategy<Value = Value> {
    let key = "limits|exports|imports|signing_keys|mappings|pub|allow|src|times|subject|type|token|template";
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::from),
        "stream|[a.*> /:0-9]{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((key, inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn users_round_trip_and_no_change_goes_unnoticed(
        name: String,
        expires: i64,
        payload: Option<i64>,
        allow in prop::collection::vec("[a-z]{1,4}(\\.[a-z*])?", 0..4),
        place: prop::sample::Index,
        character in "[A-Za-z0-9._-]",
    ) {
        let signer = KeyPair::new_account();
        let mut claims = Claims::new(&KeyPair::new_user().public_key(), 7, User::default());
        claims.issuer = signer.public_key();
        claims.id = "id".to_owned();
        claims.name = name;
        claims.expires = expires;
        claims.nats.rules.payload = payload;
        claims.nats.rules.permissions.publish.allow = allow;
        let jwt = claims.encode(&signer).unwrap();
        prop_assert_eq!(decode::<User>(&jwt), Ok(claims));
        let mut changed = jwt.clone();
        let at = place.index(jwt.len());
        changed.replace_range(at..=at, &character);
        prop_assert!(changed == jwt || decode::<User>(&changed).is_err());
    }

    #[test]
    fn whatever_decodes_encodes_to_the_same_claims(value in any_json()) {
        let nats = if value.is_object() { value } else { json!({"imports": value}) };
        let key = KeyPair::new_account();
        if let Ok(claims) = decode::<Account>(&issue(&key, "account", &key, nats.clone())) {
            prop_assert_eq!(decode::<Account>(&claims.encode(&key).unwrap()).unwrap().nats, claims.nats);
        }
        if let Ok(claims) = decode::<User>(&issue(&key, "user", &KeyPair::new_user(), nats)) {
            prop_assert_eq!(decode::<User>(&claims.encode(&key).unwrap()).unwrap().nats, claims.nats);
        }
    }

    #[test]
    fn templates_yield_only_valid_rules(
        rule in "(\\{\\{(name\\(\\)|tag\\(t\\))\\}\\}|[a.>{} ]){0,8}",
        name in "[a. *]{0,3}",
        tags in prop::collection::vec("t:[a. >]{0,3}", 0..3),
    ) {
        let values = TemplateValues { name: &name, tags: &tags, ..TemplateValues::default() };
        let expanded = values.expand_allow(&[rule]).unwrap_or_default();
        prop_assert!(expanded.iter().all(|rule| user::is_valid_rule(rule)));
    }
}

/// serde_json would parse the string under its reserved `RawValue` key as the JWT header, with a fresh depth limit.
#[test]
fn the_parsers_private_key_is_refused() {
    let header = json!({"$serde_json::private::RawValue": r#"{"typ":"JWT","alg":"ed25519-nkey"}"#});
    let jwt = format!("{}.e30.", URL_SAFE_NO_PAD.encode(header.to_string()));
    let error = decode::<User>(&jwt).unwrap_err().to_string();
    assert!(error.contains("not a JSON object"), "{error}");
}
