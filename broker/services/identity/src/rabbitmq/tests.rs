//! Tests what the queue service allows users with RabbitMQ permissions to do.

use std::path::PathBuf;

use mainstem_auth::Access;
use mainstem_core::account::Accounts;
use mainstem_core::auth::{ManagedUser, Principal, WildcardScope};
use mainstem_exchanges::{Destination, Link};
use mainstem_queues::{QueueDeclaration, permissions};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regex::Regex;

use super::*;

const NAME: &str = "a.n";
const ALL: [&str; 3] = [".*"; 3];

fn grants([configure, write, read]: [&str; 3], topics: &[(&str, &str)]) -> Grants {
    let topics = topics.iter().map(|(exchange, keys)| {
        let keys = TopicPermission {
            write: (*keys).into(),
            read: (*keys).into(),
        };
        ((*exchange).to_owned(), keys)
    });
    Grants {
        permission: Some(Permission {
            configure: configure.into(),
            write: write.into(),
            read: read.into(),
        }),
        topics: topics.collect(),
    }
}

fn principal_with(
    tag: &str,
    grants: &Grants,
    own: Option<config::Permissions>,
) -> Result<Principal, PermissionError> {
    let tags = vec![tag.to_owned()];
    let user = User {
        admin_role: role_of(&tags),
        tags,
        ..User::default()
    };
    principal_of(&user, grants, own)
}

fn principal_of(
    user: &User,
    grants: &Grants,
    own: Option<config::Permissions>,
) -> Result<Principal, PermissionError> {
    let mut access = AccountAccess {
        account: GLOBAL_ACCOUNT.to_owned(),
        permissions: own.into_iter().collect(),
        ..AccountAccess::default()
    };
    translate(NAME, user, grants, &mut access)?;
    let mut managed = ManagedUser::new(NAME.to_owned(), GLOBAL_ACCOUNT.to_owned());
    managed.access.push(access);
    let accounts = Accounts::default();
    let config = config::AuthConfig {
        users_file: Some(PathBuf::new()),
        ..config::AuthConfig::default()
    };
    let access = Access::start(&config, &accounts, 1).unwrap();
    access.update_managed(&accounts, |all| all.put_user(managed));
    Ok(access.owner_principal(NAME, &accounts.global(), None).unwrap())
}

fn principal(expressions: [&str; 3], topics: &[(&str, &str)]) -> Principal {
    principal_with("", &grants(expressions, topics), None).unwrap()
}

fn may_bind(principal: &Principal, source: &str, queue: &str, key: &str) -> bool {
    let link = Link {
        source,
        destination: Destination::Queue(queue),
        key: Some(key.as_bytes()),
    };
    permissions::bind(principal, link).is_ok()
}

fn may_publish(principal: &Principal, exchange: &str, key: &str) -> bool {
    permissions::publish(principal, exchange, key.as_bytes()).is_ok()
}

fn expression() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        "",
        ".*",
        "^app-.*",
        "p",
        r"^amq\.default$",
        r"^amq\.topic$",
        r"^(amq\.gen.*|amq\.default|app\..*)$",
        "^[a-z]+$",
        "%2E| ",
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The expected values are RabbitMQ's table of operations and permissions.
    #[test]
    fn each_operation_needs_exactly_what_it_does_in_rabbitmq(
        expressions in [expression(), expression(), expression()],
        queue in r"(app-|app\.|amq\.gen-|x)[p.*> %2Eé]{0,3}",
        exchange in r"(app-|app\.|amq\.direct|x)[p.*>]{0,2}",
    ) {
        let user = principal(expressions, &[]);
        let [configure, write, read] = expressions.map(|text| {
            let regex = Regex::new(if text.is_empty() { "^$" } else { text }).unwrap();
            move |name: &str| regex.is_match(name)
        });
        let declaration = QueueDeclaration::named(&queue);
        prop_assert_eq!(permissions::declare_queue(&user, &declaration).is_ok(), configure(&queue));
        prop_assert_eq!(permissions::delete_queue(&user, &declaration).is_ok(), configure(&queue));
        prop_assert_eq!(permissions::declare_exchange(&user, &exchange, None).is_ok(), configure(&exchange));
        prop_assert_eq!(permissions::delete_exchange(&user, &exchange).is_ok(), configure(&exchange));
        prop_assert_eq!(permissions::read_queue(&user, &queue).is_ok(), read(&queue));
        prop_assert_eq!(may_publish(&user, "", &queue), write("amq.default"));
        prop_assert_eq!(permissions::reply(&user, b"_INBOX.amqp.1").is_ok(), write("amq.default"));
        for exchange in [exchange.as_str(), "amq.topic"] {
            prop_assert_eq!(may_publish(&user, exchange, "k"), write(exchange));
            prop_assert_eq!(may_bind(&user, exchange, &queue, "#"), write(&queue) && read(exchange));
        }
        for subject in [&b"$JS.API.INFO"[..], b"$SYS.REQ.SERVER.PING", b"$KV.a.b", b"_GR_.a"] {
            prop_assert!(!user.may_publish(subject) && !user.may_receive(subject));
        }
        // The response to a request from another account is a publish to `amq.topic`.
        prop_assert_eq!(user.may_publish(b"_R_.a"), write("amq.topic"));
        prop_assert_eq!(user.may_receive(b"_R_.a"), read("amq.topic"));
        prop_assert!(!user.may_publish_all(b">", WildcardScope::All) && !user.may_receive_all(b">", WildcardScope::All));
        prop_assert!(!user.may_use_group("g"));
    }
}

#[test]
fn topic_permissions_apply_to_routing_and_binding_keys() {
    let user = principal(ALL, &[("amq.topic", r"^{vhost}\.{username}\."), ("other", ".*")]);
    for (key, may_write, may_read) in [
        ("/.a.n.x", true, true),
        ("/.a.n.#", true, true),
        ("/.a.n.*.x y", true, true),
        ("/.a-n.x", false, false),
        ("/.*.n.x", false, false),
        ("#", false, false),
    ] {
        assert_eq!(may_publish(&user, "amq.topic", key), may_write, "{key}");
        assert_eq!(may_bind(&user, "amq.topic", "q", key), may_read, "{key}");
    }
    assert!(!user.may_publish_all(b">", WildcardScope::Topics));
    assert!(!may_publish(
        &principal(["", "^x$", ""], &[("amq.topic", ".*")]),
        "amq.topic",
        "k"
    ));
}

#[test]
fn what_cannot_be_enforced_is_refused() {
    for (expressions, topics, reason) in [
        (["(", "", ""], &[][..], "for configure"),
        (ALL, &[("amq.topic", "[")], "for topic write"),
        (
            ALL,
            &[("amq.topic", "^{client_id}")],
            "{client_id} is not supported",
        ),
        (ALL, &[("events", "^a")], "only amq.topic"),
    ] {
        let error = principal_with("", &grants(expressions, topics), None)
            .err()
            .unwrap();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn only_an_unrestricted_administrator_reaches_the_brokers_apis() {
    for (tag, topics, has_full_access, is_restricted) in [
        ("administrator", &[][..], true, false),
        ("administrator", &[("amq.topic", "^a")], false, true),
        ("policymaker", &[], true, true),
        ("management", &[], false, true),
    ] {
        let user = principal_with(tag, &grants(ALL, topics), None).unwrap();
        assert_eq!(
            permissions::change_policies(&user).is_ok(),
            has_full_access,
            "{tag}"
        );
        assert_eq!(user.may_publish(b"$JS.API.INFO"), !is_restricted, "{tag}");
    }
}

#[test]
fn other_permissions_of_the_user_stay_in_force() {
    let allow = |rules: &[&str]| SubjectPermission {
        allow: Some(rules.iter().map(|rule| (*rule).to_owned()).collect()),
        deny: Vec::new(),
    };
    let mut own = config::Permissions {
        publish: allow(&["$JS.API.>"]),
        subscribe: allow(&["$QUEUE.jobs"]),
        ..Default::default()
    };
    own.publish.deny.push("$QUEUE.app-kept".to_owned());
    let user = principal_with("", &grants(["^app-"; 3], &[]), Some(own)).unwrap();
    assert!(user.may_publish(b"$JS.API.INFO") && permissions::reply(&user, b"_INBOX.amqp.1").is_ok());
    assert!(
        permissions::read_queue(&user, "jobs").is_ok() && permissions::read_queue(&user, "app-1").is_ok()
    );
    let may_delete = |name| permissions::delete_queue(&user, &QueueDeclaration::named(name)).is_ok();
    assert!(may_delete("app-1") && !may_delete("app-kept") && !may_delete("jobs"));
}

#[test]
fn tags_read_back_until_the_role_is_changed() {
    let tags = ["custom", "management", "monitoring"].map(str::to_owned);
    assert_eq!(tags_of(role_of(&tags), &tags), tags);
    assert_eq!(tags_of(Some(AdminRole::Administrator), &tags), ["administrator"]);
    assert!(tags_of(None, &tags).is_empty());
}

/// The rows have the form in which 379b8e16 stored its users.
#[test]
fn a_user_of_format_6_gains_no_right() {
    for (stored_role, tags, role, rights) in [
        (
            "operator",
            r#"["management"]"#,
            AdminRole::Rabbitmq,
            "messages own_connections",
        ),
        (
            "viewer",
            r#"["management","monitoring"]"#,
            AdminRole::Rabbitmq,
            "viewer",
        ),
        (
            "administrator",
            r#"["policymaker"]"#,
            AdminRole::Rabbitmq,
            "messages own_connections topology policies",
        ),
        (
            "administrator",
            r#"["policymaker","administrator"]"#,
            AdminRole::Administrator,
            "",
        ),
        // Another API has set these roles.
        ("administrator", "[]", AdminRole::Administrator, ""),
        ("operator", "[]", AdminRole::Operator, ""),
        ("viewer", r#"["policymaker"]"#, AdminRole::Viewer, ""),
    ] {
        let row = format!(r#"{{"account":"$G","hashes":[],"admin_role":"{stored_role}","tags":{tags}}}"#);
        let user: User = serde_json::from_str(&row).unwrap();
        assert_eq!(user.effective_role(), Some(role), "{row}");
        let names = Vec::from_iter(user.tag_rights().into_iter().map(auth::Right::name));
        assert_eq!(names.join(" "), rights, "{row}");
        let principal = principal_of(&user, &grants(ALL, &[]), None).unwrap();
        assert_eq!(
            principal.may_publish(b"$JS.API.INFO"),
            role == AdminRole::Administrator,
            "{row}"
        );
    }
}
