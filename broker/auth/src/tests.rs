//! Tests of authentication, reloads and permissions.

use mainstem_core::auth::{AuthError, WildcardScope};
use mainstem_core::config::SubjectPermission;

use super::scram::{Mechanism, Verifier};
use super::*;

fn user(name: &str, credential: Credential, account: &str) -> UserConfig {
    UserConfig {
        name: name.into(),
        credential,
        account: account.into(),
        permissions: None,
        allowed_connection_types: None,
        virtual_hosts: Vec::new(),
        rabbitmq_tags: Vec::new(),
        admin_role: None,
        quota: mainstem_core::config::Quota::default(),
    }
}

fn accepted(authenticator: &Authenticator, presented: &Credentials<'_>) -> Option<String> {
    match authenticator.check(presented) {
        Verdict::Accepted(identity) => Some(identity.account.name.clone()),
        _ => None,
    }
}

#[test]
fn passwords_tokens_and_anonymous_logins() {
    let accounts = Accounts::default();
    let config = AuthConfig {
        users: vec![
            user("a", Credential::Password("pa".into()), "A"),
            user("h", Credential::Password("$2a$04$abc".into()), "A"),
        ],
        no_auth_user: Some("a".into()),
        ..AuthConfig::default()
    };
    let users = Authenticator::new(&config, &accounts);
    assert_eq!(
        accepted(
            &users,
            &Credentials {
                user: "a",
                password: "pa",
                ..Default::default()
            }
        ),
        Some("A".into())
    );
    assert_eq!(
        accepted(
            &users,
            &Credentials {
                user: "a",
                password: "px",
                ..Default::default()
            }
        ),
        None
    );
    assert_eq!(accepted(&users, &Credentials::default()), Some("A".into()));
    let hashed = users.check(&Credentials {
        user: "h",
        password: "x",
        ..Default::default()
    });
    assert!(matches!(hashed, Verdict::NeedsHash { .. }));

    let token = AuthConfig {
        token: Some("t".into()),
        ..AuthConfig::default()
    };
    let token = Authenticator::new(&token, &accounts);
    assert_eq!(
        accepted(
            &token,
            &Credentials {
                token: "t",
                ..Default::default()
            }
        ),
        Some("$G".into())
    );
    assert_eq!(accepted(&token, &Credentials::default()), None);
    assert_eq!(
        accepted(
            &Authenticator::new(&AuthConfig::default(), &accounts),
            &Credentials::default()
        ),
        Some("$G".into())
    );
}

#[test]
fn nkeys_sign_the_nonce() {
    let accounts = Accounts::default();
    let pair = nkeys::KeyPair::new_user();
    let name = pair.public_key();
    let config = AuthConfig {
        users: vec![user(&name, Credential::Nkey, "$G")],
        ..AuthConfig::default()
    };
    let users = Authenticator::new(&config, &accounts);
    let signature = pair.sign(b"nonce").unwrap_or_default();
    let good = Credentials {
        nkey: &name,
        signature: &signature,
        nonce: b"nonce",
        ..Default::default()
    };
    assert!(accepted(&users, &good).is_some());
    assert!(
        accepted(
            &users,
            &Credentials {
                nonce: b"other",
                ..good
            }
        )
        .is_none()
    );
    assert!(users.needs_nonce());
}

fn with_passwords(users: &[(&str, &str)]) -> AuthConfig {
    let user = |(name, stored): &(&str, &str)| user(name, Credential::Password((*stored).into()), "A");
    AuthConfig {
        users: users.iter().map(user).collect(),
        ..AuthConfig::default()
    }
}

#[test]
fn verified_password_hash_is_cached() {
    let accounts = Accounts::default();
    let hashes = ["secret", "other"].map(|password| bcrypt::hash(password, 4).unwrap_or_default());
    let config = with_passwords(&[("a", &hashes[0]), ("b", &hashes[0])]);
    let users = Authenticator::new(&config, &accounts);
    let presented = |user| Credentials {
        user,
        password: "secret",
        ..Default::default()
    };
    let Verdict::NeedsHash { check, .. } = users.check(&presented("a")) else {
        panic!("it was never shown");
    };
    assert!(check.is_correct());
    assert!(accepted(&users, &presented("a")).is_some());
    let wrong = Credentials {
        password: "wrong",
        ..presented("a")
    };
    assert!(matches!(users.check(&wrong), Verdict::NeedsHash { .. }));
    // The cache is per user, even for the same hash.
    assert!(matches!(users.check(&presented("b")), Verdict::NeedsHash { .. }));
    // The cache survives a reload, but not a password change.
    let same = Authenticator::new(&config, &accounts).inheriting(&users);
    assert!(accepted(&same, &presented("a")).is_some());
    let changed = with_passwords(&[("a", &hashes[1])]);
    let changed = Authenticator::new(&changed, &accounts).inheriting(&same);
    assert!(matches!(
        changed.check(&presented("a")),
        Verdict::NeedsHash { .. }
    ));
}

#[test]
fn scram_mechanisms_depend_on_the_stored_secrets() {
    let accounts = Accounts::default();
    let verifier = Verifier::derive(Mechanism::Sha512, "secret", vec![7; 20], 5);
    let hash = bcrypt::hash("secret", 4).unwrap_or_default();
    let methods = |users: &[(&str, &str)]| {
        let users = Authenticator::new(&with_passwords(users), &accounts);
        Mechanism::ALL.map(|mechanism| users.has_scram(mechanism))
    };
    assert_eq!(methods(&[]), [false, false]);
    assert_eq!(methods(&[("h", &hash), ("empty", "")]), [false, false]);
    assert_eq!(methods(&[("s", &verifier.to_string())]), [false, true]);
    assert_eq!(methods(&[("h", &hash), ("p", "secret")]), [true, true]);

    let users = with_passwords(&[("s", &verifier.to_string())]);
    let users = Authenticator::new(&users, &accounts);
    let challenge = |name: &str| {
        let message = format!("n,,n={name},r=x");
        let begun = users.begin_scram(Mechanism::Sha512, message.as_bytes(), "MQTT");
        let (login, challenge) = begun.unwrap_or_else(|error| panic!("{error}"));
        assert!(!login.is_slow());
        challenge.split_once(',').map(|(_, cost)| cost.to_owned())
    };
    // Twenty bytes of salt and five iterations, for known and unknown users alike.
    assert_eq!(
        challenge("s").as_deref(),
        Some("s=BwcHBwcHBwcHBwcHBwcHBwcHBwc=,i=5")
    );
    let nobody = challenge("nobody");
    assert!(
        nobody
            .as_ref()
            .is_some_and(|cost| cost.len() == 34 && cost.ends_with(",i=5")),
        "{nobody:?}"
    );
    assert_eq!(challenge("nobody"), nobody);
    assert_ne!(challenge("somebody"), nobody);
}

#[test]
fn empty_users_file_refuses_all_clients() {
    let config = AuthConfig {
        users_file: Some("users".into()),
        ..AuthConfig::default()
    };
    let users = Authenticator::new(&config, &Accounts::default());
    assert!(users.is_required());
    assert_eq!(accepted(&users, &Credentials::default()), None);
}

#[test]
fn principals_are_rechecked_after_a_reload() {
    let accounts = Accounts::default();
    let before = Authenticator::new(&with_passwords(&[("a", "1"), ("b", "1"), ("c", "1")]), &accounts);
    let mut config = with_passwords(&[("a", "1"), ("b", "2")]);
    let denied = SubjectPermission {
        deny: vec!["secret".into()],
        ..SubjectPermission::default()
    };
    config.users[0].permissions = Some(Arc::new(mainstem_core::config::Permissions {
        publish: denied,
        ..Default::default()
    }));
    let after = Authenticator::new(&config, &accounts);
    let renewed = |user: &str| after.renew(&before.owner_principal(user, "A", None)?).ok();
    let rights = renewed("a").and_then(|identity| identity.permissions);
    assert!(rights.is_some_and(|rights| !rights.may_publish(b"secret")));
    // User `b` has a new password, and `c` was removed.
    assert!(renewed("b").is_none() && renewed("c").is_none());
}

fn restricted(name: &str, allow: &[&str], deny: &[&str]) -> Authenticator {
    let list = |rules: &[&str]| rules.iter().map(|rule| (*rule).to_owned()).collect();
    let rules = SubjectPermission {
        allow: Some(list(allow)),
        deny: list(deny),
    };
    let mut config = with_passwords(&[(name, "p")]);
    config.users[0].permissions = Some(Arc::new(mainstem_core::config::Permissions {
        publish: rules.clone(),
        subscribe: rules,
        ..Default::default()
    }));
    Authenticator::new(&config, &Accounts::default())
}

#[test]
fn placeholders_expand_to_one_token() {
    let users = restricted(
        "a.b",
        &["u.%u.>", "c.%c", "%c.own", "d.>", "$QUEUE.%u"],
        &["u.%u.config", "d.%c.key"],
    );
    for (client_id, subject, is_allowed) in [
        (None, "u.a%2Eb.x", true),
        (None, "u.a.b.x", false),
        (None, "u.a%2Eb.config", false),
        (None, "$QUEUE.a%2Eb", true),
        (None, "c.%c", false),
        (None, "d.any.key", false),
        (Some("id"), "c.id", true),
        (Some("id"), "id.own", true),
        (Some("$JS"), "$JS.own", false),
        (Some("id"), "d.id.key", false),
        (Some(">"), "c.id", false),
    ] {
        let principal = users
            .owner_principal("a.b", "A", client_id.map(Arc::from))
            .expect("a user");
        assert_eq!(
            principal.may_publish(subject.as_bytes()),
            is_allowed,
            "{client_id:?} {subject}"
        );
    }
}

#[test]
fn deny_rules_and_internal_subjects_have_no_aliases() {
    let users = restricted("a", &[">"], &["door.open", "$QUEUE.pay"]);
    let principal = users.owner_principal("a", "A", None).expect("a user");
    for subject in [
        "door.open\0",
        "$QUEUE.pay.priority.2",
        "$QUEUE.jobs.topic.door.open",
        "$MQTT.msgs.x",
        "$POLICIES",
    ] {
        assert!(!principal.may_publish(subject.as_bytes()), "{subject}");
    }
    assert!(
        principal.may_publish(b"$QUEUE.jobs.priority.2") && !principal.may_receive(b"$QUEUE.pay.priority.2")
    );
    assert!(
        principal.may_subscribe(b"door.*", None)
            && !principal.may_receive_all(b"door.*", WildcardScope::Topics)
    );
    assert!(
        principal.may_receive_all(b"*.pay", WildcardScope::Topics)
            && !principal.may_receive_all(b"*.pay", WildcardScope::All)
    );
}

#[test]
fn a_lowered_limit_evicts_exactly_the_surplus() {
    let accounts = Accounts::default();
    let mut config = with_passwords(&[("a", "p")]);
    let access = Access::start(&config, &accounts, 1).expect("threads");
    let connect = || {
        access
            .implicit_principal(&Credentials::password("a", "p"))
            .expect("a user")
            .connect()
    };
    let mut open: Vec<_> = (0..5).flat_map(|_| connect()).collect();
    config.accounts.push(mainstem_core::config::AccountConfig {
        name: "A".into(),
        max_connections: Some(2),
        ..Default::default()
    });
    access.reload(&config, &accounts);
    open.retain_mut(|connected| access.recheck(connected).is_ok());
    assert_eq!(
        (open.len(), connect().err()),
        (2, Some(AuthError::ConnectionLimit))
    );
    open.clear();
    assert_eq!(accounts.get_or_create("A").connections(), 0);
}

#[test]
fn a_virtual_host_without_permissions_has_those_of_its_user() {
    use mainstem_core::config::{Permissions, VirtualHost};

    let host = |account: &str, permissions: Option<Permissions>| VirtualHost {
        account: account.into(),
        permissions: permissions.map(Arc::new),
    };
    let mut own = Permissions::default();
    own.publish.allow = Some(vec!["users.%u".into()]);
    let mut ann = user("ann", Credential::Password("pw".into()), "A");
    ann.virtual_hosts = vec![host("B", None), host("C", Some(Permissions::default()))];
    let viewer = UserConfig {
        name: "viewer".into(),
        admin_role: Some(Role::Viewer),
        ..ann.clone()
    };
    ann.permissions = Some(Arc::new(own));
    let config = AuthConfig {
        users: vec![ann, viewer],
        ..AuthConfig::default()
    };
    let users = Authenticator::new(&config, &Accounts::default());
    let principal = |user, account| users.owner_principal(user, account, None).unwrap();
    assert!(principal("ann", "B").may_publish(b"users.ann"));
    for user in ["ann", "viewer"] {
        assert!(!principal(user, "B").may_publish(b"orders"));
        assert!(!principal(user, "C").is_restricted());
    }
}
