//! Tests of managed and token users: their roles, their grants and the limits of what they can be granted.

use std::time::{Duration, Instant};

use mainstem_core::auth::{AccountAccess, AuthError};
use mainstem_core::config::{Permissions, Quota, RoleMapping, SubjectPermission};
use mainstem_core::quota::Resource;

use super::scram::{Mechanism, Verifier};
use super::*;

fn side(allow: &[&str], deny: &[&str]) -> SubjectPermission {
    let list = |rules: &[&str]| rules.iter().map(|rule| (*rule).to_owned()).collect();
    SubjectPermission {
        allow: Some(list(allow)),
        deny: list(deny),
    }
}

fn rules(allow: &[&str], deny: &[&str]) -> Permissions {
    Permissions {
        publish: side(allow, deny),
        subscribe: side(allow, deny),
        ..Permissions::default()
    }
}

fn role(name: &str, permissions: Permissions) -> RoleConfig {
    RoleConfig {
        name: name.into(),
        permissions: Some(Arc::new(permissions)),
        ..RoleConfig::default()
    }
}

struct Fixture {
    access: Arc<Access>,
    accounts: Accounts,
    config: AuthConfig,
}

impl Fixture {
    /// Creates a fixture with an OIDC issuer and two roles, but no configured users.
    fn new() -> Self {
        let config = AuthConfig {
            issuers: vec![IssuerConfig {
                name: "corp".into(),
                ..IssuerConfig::default()
            }],
            roles: vec![
                role("own", rules(&["users.%u.>"], &[])),
                role("wide", rules(&[">"], &["hr.>"])),
            ],
            ..AuthConfig::default()
        };
        let accounts = Accounts::default();
        let access = Access::start(&config, &accounts, 1).unwrap();
        Self {
            access,
            accounts,
            config,
        }
    }

    fn token(&self, user: &str, roles: &[&str], issued_at: u64) -> Result<Principal, AuthError> {
        let claims = TokenClaims {
            issuer: "corp".into(),
            user: user.into(),
            account: "$G".into(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            issued_at: Some(issued_at),
            signing_key: 0,
            expires: Instant::now() + Duration::from_secs(3_600),
        };
        self.access.admit_token("test", Ok(claims), "MQTT")
    }

    fn put_user(&self, name: &str, password: &str, access: AccountAccess) {
        let mut user = ManagedUser::new(name.into(), "$G".into());
        user.hashes = vec![Verifier::derive(Mechanism::Sha256, password, vec![1], 1).to_string()];
        user.access = vec![AccountAccess {
            account: "$G".into(),
            ..access
        }];
        self.update(|managed| managed.put_user(user));
    }

    fn update(&self, change: impl FnOnce(&mut Managed)) {
        self.access.update_managed(&self.accounts, change);
    }

    async fn login(&self, name: &str, password: &str) -> Result<Principal, AuthError> {
        self.access
            .authenticate("test", &Credentials::password(name, password))
            .wait()
            .await
    }

    fn owner(&self, grant: &str) -> Option<Principal> {
        self.access.owner_principal(grant, &self.accounts.global(), None)
    }
}

fn with_roles(roles: &[&str]) -> AccountAccess {
    AccountAccess {
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        ..AccountAccess::default()
    }
}

#[test]
fn a_change_includes_and_wakes_only_the_principals_that_it_can_affect() {
    let broker = Fixture::new();
    broker.put_user("ann", "pw", with_roles(&["crew"]));
    broker.put_user("bob", "pw", AccountAccess::default());
    let principals = [
        broker.owner("ann").unwrap(),
        broker.owner("bob").unwrap(),
        broker.token("eve", &["own"], 1).unwrap(),
    ];
    let check = |change: fn(&mut Managed), expected: [bool; 3]| {
        let generation = broker.access.generation();
        let affected = broker.access.update_managed(&broker.accounts, change);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for (principal, expected) in principals.iter().zip(expected) {
            let changed = std::pin::pin!(broker.access.changed_for(principal, generation));
            assert_eq!(changed.poll(&mut context).is_ready(), expected, "{affected:?}");
            assert_eq!(affected.includes(principal), expected, "{affected:?}");
        }
    };
    check(|all| all.set_role("$G", "crew", None), [true, false, true]);
    check(|all| all.set_role("other", "crew", None), [false; 3]);
    check(|all| all.set_account("$G", None), [true; 3]);
    check(|all| all.remove_user("bob"), [false, true, false]);
}

#[tokio::test]
async fn a_managed_user_has_only_what_it_is_granted_and_follows_changes() {
    let broker = Fixture::new();
    broker.put_user("ann", "pw", AccountAccess::default());
    assert_eq!(
        broker.login("ann", "other").await.err(),
        Some(AuthError::Credentials)
    );
    let ann = broker.login("ann", "pw").await.unwrap();
    assert!(!ann.may_publish(b"a") && !ann.may_receive(b"_INBOX.a") && !ann.may_use_group("g"));

    broker.put_user("ann", "pw", with_roles(&["own", "wide"]));
    let ann = broker.access.renew(&ann).unwrap();
    assert!(ann.may_publish(b"users.ann.a") && ann.may_publish(b"a") && !ann.may_publish(b"hr.pay"));

    broker.put_user("ann", "pw", with_roles(&["wide", "removed"]));
    assert!(!broker.access.renew(&ann).unwrap().may_publish(b"a"));

    broker.put_user("ann", "new", with_roles(&["wide"]));
    assert_eq!(broker.access.renew(&ann).err(), Some(AuthError::Credentials));
    assert!(broker.owner("ann").is_some());

    broker.update(|managed| managed.remove_user("ann"));
    assert!(broker.owner("ann").is_none() && broker.owner("").is_none());
    assert!(
        broker
            .access
            .implicit_principal(&Credentials::default())
            .is_none()
    );
}

#[test]
fn a_grant_outlives_its_token_but_not_a_revocation() {
    let broker = Fixture::new();
    assert!(broker.token("ann", &["unknown"], 100).is_err());
    let mut ann = broker.token("ann", &["unknown", "own"], 100).unwrap();
    let grant = ann.owner().unwrap().to_owned();
    assert_eq!(broker.token("ann", &["own"], 150).unwrap().owner(), Some(&*grant));
    assert!(ann.may_publish(b"users.corp:ann.a") && !ann.may_publish(b"users.ann.a"));
    assert!(broker.owner("corp:ann").is_none());

    ann.expires = Some(Instant::now());
    assert_eq!(broker.access.renew(&ann).err(), Some(AuthError::Expired));
    assert!(broker.owner(&grant).unwrap().may_publish(b"users.corp:ann.a"));

    broker.update(|managed| managed.set_revocation("$G", "corp:ann", Some(200)));
    assert!(broker.owner(&grant).is_none());
    assert!(broker.access.renew(&ann.without_expiry()).is_err());
    assert!(broker.token("ann", &["own"], 200).is_err());
    let later = broker.token("ann", &["own"], 201).unwrap();
    assert!(broker.owner(later.owner().unwrap()).is_some());
}

#[test]
fn role_mappings_replace_role_names_and_apply_on_reload() {
    let mut broker = Fixture::new();
    let ann = broker.token("ann", &["wide"], 1).unwrap();
    broker.config.issuers[0].role_mappings = vec![RoleMapping {
        value: "staff".into(),
        role: "wide".into(),
    }];
    broker.access.reload(&broker.config, &broker.accounts);
    assert!(broker.access.renew(&ann).is_err());
    assert!(broker.token("ann", &["staff"], 1).unwrap().may_publish(b"a"));
}

#[test]
fn renewal_changes_roles_but_not_the_user() {
    let broker = Fixture::new();
    let mut connected = broker.token("ann", &["wide"], 1).unwrap().connect().unwrap();
    let bob = broker.token("bob", &["wide"], 1).unwrap();
    assert_eq!(
        broker.access.reauthenticate(&mut connected, bob),
        Err(AuthError::OtherUser)
    );
    let narrower = broker.token("ann", &["own"], 2).unwrap();
    let expires = narrower.expires();
    broker.access.reauthenticate(&mut connected, narrower).unwrap();
    assert!(!connected.may_publish(b"a") && connected.expires() == expires);
}

#[test]
fn a_restricted_granter_covers_only_subsets_of_its_permissions() {
    let broker = Fixture::new();
    let granter = Principal::service(
        "test",
        broker.accounts.global(),
        Some(&rules(&["a.>", "b.*"], &["a.secret.>"])),
    );
    for (allow, deny, is_within) in [
        (&[][..], &[][..], true),
        (&["a.b.>", "b.c"], &[], true),
        (&["b.%c", "b.%u"], &[], true),
        (&["a.>"], &["a.secret.>"], true),
        (&["a.>"], &[], false),
        (&["a.>"], &["a.secret.*"], false),
        (&["a.%c.x"], &[], false),
        (&["c.%c"], &[], false),
        (&["b.>"], &[], false),
    ] {
        let access = AccountAccess {
            permissions: vec![rules(allow, deny)],
            ..AccountAccess::default()
        };
        assert_eq!(
            broker.access.users().is_within("ann", &access, &granter),
            is_within,
            "{allow:?} {deny:?}"
        );
    }
    let everything = AccountAccess {
        permissions: vec![Permissions::default()],
        ..AccountAccess::default()
    };
    assert!(!broker.access.users().is_within("ann", &everything, &granter));
    assert!(
        !broker
            .access
            .users()
            .is_within("ann", &with_roles(&["wide"]), &granter)
    );
}

#[test]
fn a_users_own_quota_replaces_the_default() {
    let broker = Fixture::new();
    let quota = |rate| {
        Some(Quota {
            messages_per_second: Some(rate),
            ..Quota::default()
        })
    };
    let ann = broker.token("ann", &["wide"], 1).unwrap();
    assert!(ann.throttle().is_unlimited());
    broker.update(|managed| {
        let account = || "$G".to_owned();
        managed.set_quota(QuotaKey::DefaultUser { account: account() }, quota(1));
        let user = "corp:bob".to_owned();
        managed.set_quota(
            QuotaKey::User {
                account: account(),
                user,
            },
            quota(1_000_000),
        );
    });
    assert!(
        !broker
            .access
            .renew(&ann)
            .unwrap()
            .throttle()
            .charge(Resource::Messages, 1_000)
            .delay
            .is_zero()
    );
    assert!(
        broker
            .token("bob", &["wide"], 1)
            .unwrap()
            .throttle()
            .charge(Resource::Messages, 1_000)
            .delay
            .is_zero()
    );
}

/// Adds the configured roles `viewer` and `administrator`, which have only those admin roles.
fn with_admin_roles() -> Fixture {
    let mut broker = Fixture::new();
    broker
        .config
        .roles
        .extend([Role::Viewer, Role::Administrator].map(|role| RoleConfig {
            name: role.name().into(),
            admin_role: Some(role),
            ..RoleConfig::default()
        }));
    broker.access.reload(&broker.config, &broker.accounts);
    broker
}

fn in_admin_api(broker: &Fixture, login: Principal) -> Principal {
    let actor = Actor::new(&broker.access, login, "test", None).unwrap();
    actor.renew().unwrap().principal().clone()
}

#[test]
fn a_role_with_only_an_admin_role_adds_no_permissions() {
    let broker = with_admin_roles();
    for admin_role in ["viewer", "administrator"] {
        let roles = ["wide", admin_role];
        broker.put_user("ann", "pw", with_roles(&["own", admin_role]));
        let ann = broker.owner("ann").unwrap();
        assert!(ann.may_publish(b"users.ann.a") && !ann.may_publish(b"orders"));
        assert!(!in_admin_api(&broker, ann).may_receive(b"orders"));
        assert!(!broker.token("eve", &roles, 1).unwrap().may_publish(b"hr.pay"));
        assert!(
            !broker
                .token("eve", &["own", admin_role], 1)
                .unwrap()
                .may_publish(b"orders")
        );
    }
}

#[test]
fn a_user_with_only_a_viewer_role_has_permissions_only_in_the_admin_api() {
    let broker = with_admin_roles();
    let access = with_roles(&["viewer"]);
    broker.put_user("ann", "pw", access.clone());
    for viewer in [
        broker.owner("ann").unwrap(),
        broker.token("eve", &["viewer"], 1).unwrap(),
    ] {
        assert!(!viewer.may_publish(b"orders") && !viewer.may_publish(b"$JS.API.STREAM.DELETE.S"));
        assert!(!viewer.may_subscribe(b"_INBOX.>", None) && !viewer.may_use_group("g"));
        let acting = in_admin_api(&broker, viewer);
        assert!(!broker.access.renew(&acting).unwrap().is_restricted());
    }
    let restricted = broker.token("eve", &["wide"], 1).unwrap();
    assert!(!broker.access.users().is_within("ann", &access, &restricted));
    assert!(
        !broker
            .token("eve", &["administrator"], 1)
            .unwrap()
            .is_restricted()
    );
}

#[test]
fn a_managed_role_that_lists_no_permissions_adds_only_its_admin_role() {
    let broker = Fixture::new();
    let support = RoleConfig {
        admin_role: Some(Role::Administrator),
        ..role("support", rules(&[], &[]))
    };
    broker.update(|managed| managed.set_role("$G", "support", Some(support)));
    let user = broker.token("eve", &["support"], 1).unwrap();
    assert!(!user.may_use_group("g"));
    assert!(!in_admin_api(&broker, user).may_receive(b"orders"));
}
