use std::sync::Arc;

use mainstem_core::account::Accounts;
use mainstem_core::auth::{AuthError, Principal};
use mainstem_core::config::{AccountConfig, AuthConfig, CalloutConfig, OperatorConfig, ResolverConfig};
use nats_jwt::{Body, Claims, KeyPair};
use serde_json::{Value, json};

use super::*;
use crate::{Access, Credentials, Login, owner_name};

fn claims<T: Body>(subject: &KeyPair, issued_at: i64, nats: Value) -> Claims<T> {
    Claims::new(
        &subject.public_key(),
        issued_at,
        serde_json::from_value(nats).unwrap(),
    )
}

fn done(login: Login) -> Result<Principal, AuthError> {
    let Login::Done(outcome) = login else {
        panic!("the login is pending");
    };
    outcome
}

struct Fixture {
    access: Arc<Access>,
    accounts: Accounts,
    config: AuthConfig,
    /// The operator's signing key.
    signer: KeyPair,
    shop: KeyPair,
}

impl Fixture {
    fn new(is_strict: bool) -> Self {
        let [operator, signer] = [(); 2].map(|()| KeyPair::new_operator());
        let nats = json!({"signing_keys": [signer.public_key()], "strict_signing_key_usage": is_strict});
        let jwt = claims::<nats_jwt::Operator>(&operator, 1, nats).encode(&operator);
        let config = AuthConfig {
            operator: Some(OperatorConfig {
                jwts: vec![jwt.unwrap()],
                resolver: Some(ResolverConfig::default()),
                ..OperatorConfig::default()
            }),
            ..AuthConfig::default()
        };
        let accounts = Accounts::default();
        Self {
            access: Access::start(&config, &accounts, 1).unwrap(),
            accounts,
            config,
            signer,
            shop: KeyPair::new_account(),
        }
    }

    fn account(&self, key: &KeyPair, issued_at: i64, mut nats: Value) -> String {
        nats["limits"] = json!({"conn": -1, "subs": -1, "payload": -1, "imports": -1, "exports": -1});
        let mut claims = claims::<nats_jwt::Account>(key, issued_at, nats);
        claims.name = "shop".to_owned();
        claims.encode(&self.signer).unwrap()
    }

    fn install(&self, jwt: &str) -> Result<bool, AccountJwtError> {
        let jwt = self.access.users().verify_account(jwt)?;
        self.access.install_accounts(&self.accounts, vec![jwt]).remove(0)
    }

    fn push(&self, issued_at: i64, nats: Value) -> Result<bool, AccountJwtError> {
        self.install(&self.account(&self.shop, issued_at, nats))
    }

    /// Logs in a user that was issued at time 10, with a signed nonce.
    fn login(&self, issuer: &KeyPair, mut nats: Value) -> Result<Principal, AuthError> {
        let key = KeyPair::new_user();
        nats["issuer_account"] = self.shop.public_key().into();
        let jwt = claims::<nats_jwt::User>(&key, 10, nats).encode(issuer).unwrap();
        let credentials = Credentials {
            jwt: &jwt,
            nonce: b"nonce",
            signature: &key.sign(b"nonce").unwrap(),
            ..Credentials::default()
        };
        done(self.access.authenticate("test", &credentials))
    }

    fn restore(&self, user: &Principal) -> Option<Principal> {
        self.access
            .owner_principal(user.owner().unwrap(), user.account(), None)
    }

    fn reload(&mut self, change: impl FnOnce(&mut OperatorConfig)) {
        change(self.config.operator.as_mut().unwrap());
        self.access.reload(&self.config, &self.accounts);
    }

    fn issued_at(&self) -> Option<i64> {
        Some(
            self.access
                .users()
                .account_jwt(&self.shop.public_key())?
                .issued_at,
        )
    }
}

#[test]
fn neither_a_push_nor_a_reload_brings_back_an_older_or_foreign_jwt() {
    let mut broker = Fixture::new(false);
    let preloaded = broker.account(&broker.shop, 5, json!({}));
    broker.reload(|config| config.preload = vec![preloaded]);
    assert_eq!(broker.push(6, json!({})), Ok(true));
    assert_eq!(broker.push(6, json!({})), Ok(false));
    assert_eq!(broker.push(5, json!({})), Err(AccountJwtError::Older));
    let foreign = Fixture::new(false).account(&broker.shop, 7, json!({}));
    assert_eq!(broker.install(&foreign), Err(AccountJwtError::Untrusted));
    broker.reload(|_| ());
    assert_eq!(broker.issued_at(), Some(6));
    broker.reload(|config| config.resolver = None);
    assert_eq!(broker.issued_at(), Some(6));
    broker.reload(|config| config.preload.clear());
    assert_eq!(broker.issued_at(), None);
}

#[test]
fn a_scope_replaces_the_rules_of_its_users_and_of_their_grants() {
    let broker = Fixture::new(true);
    let key = KeyPair::new_account();
    let scope = |allow: &str| {
        let template = json!({"pub": {"allow": [allow]}, "payload": 5});
        json!({"signing_keys": [{"kind": "user_scope", "key": key.public_key(), "template": template}]})
    };
    broker.push(1, scope("{{tag(team)}}.>")).unwrap();
    assert!(broker.login(&broker.shop, json!({})).is_err(), "strict");
    assert!(broker.login(&key, json!({"subs": -1})).is_err());
    assert!(!broker.login(&key, json!({})).unwrap().may_publish(b"a.b"));
    let user = broker.login(&key, json!({"tags": ["team:a"]})).unwrap();
    assert!(user.may_publish(b"a.b") && !user.may_publish(b"b.b") && user.max_payload() == 5);
    broker.push(2, scope("{{account-name()}}.{{tag(team)}}")).unwrap();
    for user in [
        broker.access.renew(&user).unwrap(),
        broker.restore(&user).unwrap(),
    ] {
        assert!(user.may_publish(b"shop.a") && !user.may_publish(b"a.b"));
    }
    broker
        .push(3, json!({"signing_keys": [key.public_key()]}))
        .unwrap();
    assert!(broker.access.renew(&user).is_err() && broker.restore(&user).is_none());
}

#[test]
fn a_grant_keeps_its_permissions_and_ends_with_a_revocation_or_its_account() {
    let broker = Fixture::new(false);
    broker.push(1, json!({"revocations": {"*": 9}})).unwrap();
    let user = broker
        .login(&broker.shop, json!({"sub": {"deny": ["a"]}}))
        .unwrap();
    assert_eq!(user.max_payload(), 0, "a missing limit");
    assert_eq!(owner_name(user.owner().unwrap()), user.name());
    let restored = broker.restore(&user).unwrap();
    assert_eq!(restored.max_payload(), 0);
    assert!(restored.may_receive(b"b") && !restored.may_receive(b"a"));
    let elsewhere = broker
        .access
        .owner_principal(user.owner().unwrap(), &broker.accounts.global(), None);
    assert!(elsewhere.is_none());
    assert!(
        broker
            .access
            .owner_principal(user.name(), user.account(), None)
            .is_none()
    );
    broker
        .install(&broker.account(&KeyPair::new_account(), 1, json!({})))
        .unwrap();
    assert!(
        JwtClaims::of(user.jwt_user().unwrap())
            .unwrap()
            .is_account_named("shop"),
        "whoever else has the name"
    );

    broker.push(2, json!({"revocations": {"*": 10}})).unwrap();
    assert_eq!(broker.access.renew(&user).err(), Some(AuthError::Revoked));
    assert!(broker.restore(&user).is_none());
    broker
        .access
        .delete_accounts(&broker.accounts, &[broker.shop.public_key()]);
    assert_eq!(broker.access.renew(&user).err(), Some(AuthError::AccountExpired));
}

#[test]
fn the_name_in_a_jwt_gives_no_access_to_the_account_of_that_name() {
    let broker = Fixture::new(false);
    let global = broker.accounts.global();
    let mut account = claims::<nats_jwt::Account>(&broker.shop, 1, json!({}));
    account.name.clone_from(&global.name);
    broker.install(&account.encode(&broker.signer).unwrap()).unwrap();
    let user = broker.login(&broker.shop, json!({})).unwrap();
    assert!(broker.access.in_account(&user, &global.name).is_err());
}

#[test]
fn times_end_a_connection_but_not_its_grant() {
    let broker = Fixture::new(false);
    broker.push(1, json!({})).unwrap();
    let login = |from_hours: i64, to_hours: i64| {
        let time = |hours| format!("{:02}:00:00", (unix_now() / 3600 + hours) % 24);
        let times = json!([{"start": time(from_hours), "end": time(to_hours)}]);
        broker.login(&broker.shop, json!({"times": times, "times_location": "UTC"}))
    };
    assert!(login(2, 4).is_err());
    let user = login(-1, 2).unwrap();
    assert!(user.expires().is_some() && broker.restore(&user).unwrap().expires().is_none());
    broker.push(2, json!({})).unwrap();
    assert!(
        broker
            .access
            .renew(&user.without_expiry())
            .unwrap()
            .expires()
            .is_none()
    );
}

#[test]
fn an_activation_needs_a_current_signer_and_no_revocation() {
    let broker = Fixture::new(false);
    let [bank, key] = [(); 2].map(|()| KeyPair::new_account());
    let nats = json!({"kind": "service", "subject": "a", "issuer_account": bank.public_key()});
    let token = claims::<nats_jwt::Activation>(&broker.shop, 10, nats)
        .encode(&key)
        .unwrap();
    let import = json!({"type": "service", "account": bank.public_key(), "subject": "local", "to": "a", "token": token});
    broker.push(1, json!({"imports": [import]})).unwrap();
    for (keys, revoked_until, expected) in [
        (json!([]), 0, false),
        (json!([key.public_key()]), 9, true),
        (json!([key.public_key()]), 10, false),
    ] {
        let export = json!({"type": "service", "subject": "*", "token_req": true,
            "revocations": {broker.shop.public_key(): revoked_until}});
        broker
            .install(&broker.account(&bank, 1, json!({"signing_keys": keys, "exports": [export]})))
            .unwrap();
        let users = broker.access.users();
        let import = users
            .configured_accounts()
            .iter()
            .find_map(|config| config.imports.first())
            .unwrap();
        assert_eq!(
            (&*import.subject, import.to.as_deref(), import.is_activated),
            ("a", Some("local"), expected)
        );
    }
}

#[test]
fn the_stored_grant_of_a_callout_user_is_stable_and_ends_with_the_callout() {
    let mut config = AuthConfig {
        accounts: vec![AccountConfig {
            name: "APP".to_owned(),
            ..AccountConfig::default()
        }],
        users_file: Some("users".into()),
        callout: Some(CalloutConfig::default()),
        ..AuthConfig::default()
    };
    let accounts = Accounts::default();
    let access = Access::start(&config, &accounts, 1).unwrap();
    let mut claims = claims::<nats_jwt::User>(&KeyPair::new_user(), 1, json!({"pub": {"allow": ["a"]}}));
    assert!(done(access.admit_callout_user("test", &claims, "ann", "MQTT", None)).is_err());
    claims.audience = "APP".to_owned();
    let user = done(access.admit_callout_user("test", &claims, "ann", "MQTT", None)).unwrap();
    let grant = "$jwt?eyJ1c2VyIjoiY2FsbG91dDphbm4iLCJhY2NvdW50IjoiQVBQIiwicGVybWlzc2lvbnMiOnsicHViIjp7ImFsbG93IjpbImEiXX19fQ";
    assert_eq!((user.owner(), user.max_payload()), (Some(grant), usize::MAX));
    let restored = access.owner_principal(grant, user.account(), None).unwrap();
    assert!(restored.may_publish(b"a") && !restored.may_publish(b"b"));
    config.callout = None;
    access.reload(&config, &accounts);
    assert!(access.renew(&user).is_err() && access.owner_principal(grant, user.account(), None).is_none());
}
