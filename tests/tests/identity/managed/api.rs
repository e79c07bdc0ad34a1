//! Tests the admin API's rules for managing users, roles and accounts on a single node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::{Client as _, Message};
use mainstem_tests::server::Signal;
use serde_json::{Value, json};

use super::{Admin, BAD_LOGIN, config, expect_error, login, login_with, start};

const NONE: &Value = &Value::Null;

#[test]
fn nobody_grants_or_sees_more_than_they_have() -> Result<()> {
    let server = start(&config())?;
    let [sys, admin, operator, limited, other] =
        ["sys", "admin", "operator", "limited", "other"].map(|user| Admin::new(&server, user));
    let (sys, admin, operator, limited, other) = (sys?, admin?, operator?, limited?, other?);
    let full = json!({"password": "boss", "full_access": true});
    admin.change("PUT users/boss", &full)?;
    other.change("PUT users/bea", &json!({"password": "bea"}))?;
    other.change("PUT roles/of-b", &json!({}))?;
    sys.change("PUT accounts/shop", &json!({}))?;

    let question = json!({"user": "boss", "action": "publish", "name": "a"});
    for list in [
        "users",
        "users/boss",
        "roles",
        "roles/reader",
        "accounts",
        "accounts/A",
        "quotas",
        "quotas/account",
        "revocations",
    ] {
        operator.expect_refusal(&format!("GET {list}"), NONE, 403, "administrator")?;
    }
    for (request, body) in [
        ("PUT users/x", &full),
        ("DELETE users/boss", NONE),
        ("POST access-check", &question),
    ] {
        operator.expect_refusal(request, body, 403, "administrator")?;
    }

    let publishing = |rules: Value| json!({"password": "app", "permissions": {"publish": rules}});
    limited.change("PUT users/app", &publishing(json!({"allow": ["app.orders.>"]})))?;
    let takeover = json!({"password": "mine"});
    for (actor, request, body) in [
        (&limited, "PUT users/app", &full),
        (
            &limited,
            "PUT users/app",
            &publishing(json!({"allow": ["other"]})),
        ),
        (
            &limited,
            "PUT users/app",
            &publishing(json!({"allow": ["app.>"]})),
        ),
        (&limited, "PUT users/app", &json!({"roles": ["reader"]})),
        (&limited, "PUT users/boss", &takeover),
        (&limited, "DELETE users/boss", NONE),
        (&limited, "DELETE users/boss/access", NONE),
        (&limited, "PUT roles/mine", &json!({})),
        (
            &limited,
            "PUT quotas/default_user",
            &json!({"messages_per_second": 1}),
        ),
        (&admin, "PUT users/bea", &takeover),
        (&admin, "PUT users/x?account=B", &takeover),
        (&admin, "PUT users/x?account=%24SYS", &takeover),
        (&admin, "POST access-check?account=B", &question),
        (&admin, "PUT accounts/mine", &json!({})),
        (&admin, "PUT accounts/shop?create_only=true", &json!({})),
        (&admin, "DELETE accounts/shop?force=true", NONE),
        (&admin, "DELETE accounts/A?force=true", NONE),
        (&admin, "DELETE accounts/absent", NONE),
        (&admin, "PUT quotas/account", &json!({"messages_per_second": 1})),
    ] {
        actor.expect_refusal(request, body, 403, "permission denied")?;
    }
    login(&server, "boss")?;
    login(&server, "bea")?;

    // Another account's users, roles and accounts look as if they did not exist.
    assert_eq!(
        admin.names("users")?,
        ["admin", "app", "boss", "limited", "operator"]
    );
    assert_eq!(admin.names("roles")?, ["reader"]);
    assert_eq!(admin.names("accounts")?, ["A"]);
    for request in [
        "GET users/bea",
        "DELETE users/bea",
        "GET users/other",
        "DELETE users/other",
        "GET roles/of-b",
        "GET accounts/B",
    ] {
        admin.expect_refusal(request, NONE, 404, "not found")?;
    }
    assert_eq!(sys.names("users?search=b")?, ["bea", "boss"]);
    assert_eq!(sys.names("users?account=B")?, ["bea", "other"]);

    sys.expect_refusal("PUT users/root", &full, 400, "must name the account")?;
    sys.expect_refusal("PUT users/boss", &full, 400, "must name the account")?;
    sys.change("PUT users/bea?account=A", &json!({"roles": ["reader"]}))?;
    admin.expect(
        "users/bea",
        &json!({"account": null, "access": [{"account": "A", "roles": ["reader"]}]}),
    )?;
    other.expect(
        "users/bea",
        &json!({"account": "B", "access": [{"account": "B"}]}),
    )?;
    other.expect_refusal("PUT users/bea", &takeover, 403, "an account that you have not")?;
    sys.change("DELETE users/bea/access?account=A", NONE)?;
    sys.expect(
        "users/bea",
        &json!({"has_password": true, "access": [{"account": "B"}]}),
    )?;
    sys.expect_refusal("DELETE users/bea/access?account=A", NONE, 404, "has no access")?;

    // The audit log has one entry for each request, and contains no secrets.
    let password = json!({"password": "tulip-secret"});
    admin.change("PUT users/audited", &password)?;
    operator.expect_refusal("PUT users/audited", &password, 403, "")?;
    admin.expect_refusal(
        "PUT users/audited",
        &json!({"password_hash": "tulip-secret"}),
        400,
        "hash",
    )?;
    let entry = |action: &str, outcome: &str| json!({"action": action, "outcome": outcome});
    let entries = ["failed", "refused", "ok"].map(|outcome| entry("user.put", outcome));
    admin.expect("audit?q=audited", &json!({"items": entries}))?;
    sys.change("PUT accounts/brief", &json!({}))?;
    sys.change("DELETE accounts/brief?force=true", NONE)?;
    sys.expect(
        "audit?q=brief",
        &json!({"items": [entry("account.delete", "ok"), entry("account.put", "ok")]}),
    )?;
    let shown = format!(
        "{} {} {}",
        sys.0.get("audit?limit=1000")?,
        sys.0.get("users")?,
        server.log()
    );
    ensure!(
        !shown.contains("tulip") && !shown.contains("SCRAM-SHA"),
        "{shown}"
    );
    Ok(())
}

#[test]
fn a_recreated_account_does_not_show_its_predecessors_audit_entries() -> Result<()> {
    let mut server = start(&config())?;
    let sys = Admin::new(&server, "sys")?;
    for owner in ["first", "second"] {
        sys.change("PUT accounts/shop", &json!({}))?;
        let user = json!({"password": owner, "admin_role": "administrator", "full_access": true});
        sys.change(&format!("PUT users/{owner}?account=shop"), &user)?;
        let admin = Admin::new(&server, owner)?;
        admin.change("PUT roles/clerk", &json!({}))?;
        sys.change("PUT accounts/shop", &json!({"description": "edited"}))?;
        let page = admin.0.get("audit?q=clerk&limit=1")?;
        ensure!(
            page["items"][0]["user"] == owner && page["next"].is_null(),
            "{page}"
        );
        sys.change("DELETE accounts/shop?force=true", NONE)?;
    }
    sys.expect(
        "audit?q=clerk",
        &json!({"items": [{"user": "second"}, {"user": "first"}]}),
    )?;

    let configured = config().to_string().replace(r#""B""#, r#""shop""#);
    std::fs::write(server.dir().join("mainstem.yaml"), configured)?;
    server.restart(Signal::TERM)?;
    super::await_ready(&server)?;
    let admin = Admin::new(&server, "other")?;
    admin.change("PUT roles/clerk", &json!({}))?;
    ensure!(admin.change("DELETE accounts/shop?force=true", NONE).is_err());
    let page = admin.0.get("audit?q=clerk&limit=1")?;
    ensure!(
        page["items"][0]["user"] == "other" && page["next"].is_null(),
        "{page}"
    );
    Ok(())
}

#[test]
fn settings_read_back_and_bad_input_changes_nothing() -> Result<()> {
    let server = start(&config())?;
    let admin = Admin::new(&server, "admin")?;
    let sys = Admin::new(&server, "sys")?;
    let access = json!({
        "roles": ["reader", "own"],
        "permissions": {"publish": {"allow": ["a.>"], "deny": ["a.b"]}, "groups": {"allow": ["g*"]}},
        "quota": {"bytes_per_second": 1000},
    });
    let mut settings = access.clone();
    settings["admin_role"] = json!("viewer");
    settings["password"] = json!("odd");
    admin.change("PUT roles/own", &json!({"full_access": true}))?;
    admin.change("PUT users/a%2Fb%20%C3%BC", &settings)?;
    let expected = json!({"name": "a/b ü", "source": "managed", "read_only": false, "admin_role": "viewer", "access": [access]});
    admin.expect("users/a%2Fb%20%C3%BC", &expected)?;
    admin.expect(
        "users/limited",
        &json!({"source": "file", "read_only": true, "access": [{"full_access": false}]}),
    )?;
    admin.expect(
        "roles/reader",
        &json!({"source": "file", "account": null, "permissions": {"publish": {"allow": []}}}),
    )?;
    admin.change(
        "PUT quotas/user?user=operator",
        &json!({"messages_per_second": 5}),
    )?;
    sys.change("PUT quotas/account?account=A", &json!({"messages_per_second": 9}))?;
    let quotas = json!([{"scope": "account"}, {"user": "a/b ü"}, {"user": "operator", "quota": {"messages_per_second": 5}}]);
    admin.expect("quotas", &json!({"items": quotas}))?;

    let bulk: Vec<_> = (0..250)
        .map(|number| json!({"name": format!("device{number:03}")}))
        .collect();
    admin.change("POST users", &json!({"users": bulk}))?;
    admin.expect(
        "users?search=DEVICE&sort=-name&offset=1&limit=1",
        &json!({"total": 250, "items": [{"name": "device248"}]}),
    )?;

    let before = [
        sys.0.get("users?limit=1000")?,
        sys.0.get("roles")?,
        sys.0.get("quotas")?,
    ];
    let many: Vec<_> = (0..1001)
        .map(|number| json!({"name": format!("u{number}"), "password": "p"}))
        .collect();
    for (request, body, status, reason) in [
        ("PUT users/x", json!({"password": ""}), 400, "password"),
        (
            "PUT users/x",
            json!({"password": "p", "password_hash": "h"}),
            400,
            "both",
        ),
        ("PUT users/x", json!({"name": "y"}), 400, "differs"),
        ("PUT users/x", json!({"pasword": "p"}), 422, "unknown field"),
        ("PUT users/x", json!({"admin_role": "root"}), 422, "root"),
        ("PUT users/x", json!({"roles": ["absent"]}), 400, "no role"),
        (
            "PUT users/x",
            json!({"allowed_connection_types": ["FTP"]}),
            400,
            "FTP",
        ),
        (
            "PUT users/x",
            json!({"permissions": {"publish": {"deny": ["a..b"]}}}),
            400,
            "subject",
        ),
        (
            "PUT users/x",
            json!({"quota": {"messages_per_second": 0}}),
            400,
            "at least 1",
        ),
        ("PUT users/%24x", json!({}), 400, "name"),
        ("PUT users/a%00b", json!({}), 400, "name"),
        ("PUT users/%FF", json!({}), 400, "UTF-8"),
        ("PUT users/operator", json!({}), 409, "configuration"),
        ("DELETE users/operator", json!({}), 409, "configuration"),
        ("PUT users/device000?create_only=true", json!({}), 409, "exists"),
        ("DELETE users/x", json!({}), 404, "not found"),
        ("GET users?sort=password", json!({}), 400, "sort"),
        (
            "POST users",
            json!({"users": [{"name": "x"}, {"name": "y", "roles": ["absent"]}]}),
            400,
            "no role",
        ),
        (
            "POST users",
            json!({"users": [{"name": "x"}, {"name": "x"}]}),
            400,
            "twice",
        ),
        ("POST users", json!({"users": [{}]}), 400, "name"),
        ("POST users", json!({"users": many}), 400, "at most 1000"),
        ("PUT roles/reader", json!({}), 409, "configuration"),
        ("DELETE roles/own", json!({}), 409, "still used"),
        ("PUT quotas/user", json!({}), 400, "user"),
        ("PUT quotas/everyone", json!({}), 400, "everyone"),
        (
            "PUT quotas/user?user=typo",
            json!({"messages_per_second": 1}),
            404,
            "no user",
        ),
        ("DELETE quotas/default_user", json!({}), 404, "not found"),
        ("PUT revocations/operator", json!({}), 400, "ISSUER:NAME"),
    ] {
        admin.expect_refusal(request, &body, status, reason)?;
    }
    sys.expect_refusal("PUT accounts/A", &json!({}), 409, "configuration")?;
    sys.expect_refusal("DELETE accounts/A?force=true", NONE, 409, "configuration")?;
    assert_eq!(
        before,
        [
            sys.0.get("users?limit=1000")?,
            sys.0.get("roles")?,
            sys.0.get("quotas")?
        ]
    );

    // An omitted password is kept, and every other field is cleared.
    admin.change("PUT users/a%2Fb%20%C3%BC", &json!({}))?;
    let cleared = json!({"admin_role": null, "access": [{"roles": [], "permissions": null}]});
    admin.expect("users/a%2Fb%20%C3%BC", &cleared)?;
    admin.expect("quotas?search=%C3%BC", &json!({"total": 0}))?;
    login_with(&server, "a/b ü", "odd")?;
    expect_error(login_with(&server, "device000", ""), BAD_LOGIN)
}

#[test]
fn the_check_explains_and_a_revocation_ends_a_token() -> Result<()> {
    let issuer = Issuer::start()?;
    let mut config = config();
    config["auth"]["issuers"] =
        json!([{"name": "corp", "url": issuer.url(), "audiences": ["mainstem"], "account": "A"}]);
    let server = start(&config)?;
    let admin = Admin::new(&server, "admin")?;
    let permissions = json!({
        "publish": {"allow": ["app.>", "$QUEUE.jobs", "$EXCHANGE.events", "devices.%c"], "deny": ["app.secret"]},
        "subscribe": {"allow": ["app.>"], "deny": ["app.secret"]},
        "configure": {"deny": ["$QUEUE.jobs"]},
        "groups": {"allow": ["app-*"]},
        "transactional_ids": {"deny": ["*"]},
    });
    admin.change("PUT roles/app", &json!({"permissions": permissions}))?;
    admin.change("PUT users/ann", &json!({"roles": ["app"]}))?;
    let check = |question: &Value, is_allowed: bool, reason: &str| {
        let answer = admin.send("POST access-check", question)?;
        let given = answer["reason"].as_str().context("no reason")?;
        ensure!(
            answer["allowed"] == is_allowed && given.contains(reason),
            "{question}: {answer}"
        );
        Ok(())
    };
    let denied = r#"denied by the rule "app.secret" of role "app""#;
    for (action, resource, name, is_allowed, reason) in [
        (
            "publish",
            "subject",
            "app.a",
            true,
            r#"allowed by the rule "app.>" of role "app""#,
        ),
        ("publish", "subject", "app.secret", false, denied),
        (
            "subscribe",
            "subject",
            "other.*",
            false,
            "not allowed by any rule",
        ),
        ("publish", "subject", "$MQTT.msgs.a", false, "reserved"),
        ("publish", "queue", "jobs", true, "$QUEUE.jobs"),
        ("subscribe", "queue", "jobs", false, "not allowed by any rule"),
        (
            "configure",
            "queue",
            "jobs",
            false,
            r#"denied by the rule "$QUEUE.jobs""#,
        ),
        ("configure", "exchange", "events", true, "not restricted"),
        ("subscribe", "exchange", "events", false, "$EXCHANGE.events"),
        ("publish", "topic", "app.orders", true, "app.>"),
        ("subscribe", "topic", "app.secret", false, denied),
        ("subscribe", "mqtt_topic", "app/+/status", true, "app.*.status"),
        ("publish", "mqtt_topic", "app/secret", false, denied),
        ("subscribe", "group", "app-1", true, "app-*"),
        ("subscribe", "group", "billing", false, "not allowed by any rule"),
        ("publish", "transactional_id", "t", false, "denied"),
    ] {
        for (user, roles) in [("ann", json!([])), ("corp:kim", json!(["app", "unknown"]))] {
            let question =
                json!({"user": user, "roles": roles, "action": action, "resource": resource, "name": name});
            check(&question, is_allowed, reason)?;
        }
    }
    let publish = |user: &str, name: &str| json!({"user": user, "action": "publish", "name": name});
    check(&publish("admin", "a"), true, "full access")?;
    check(&publish("limited", "app.secret"), false, "of the user")?;
    check(&publish("other", "a"), false, "no such user")?;
    check(&publish("corp:kim", "a"), false, "names no role")?;
    check(
        &json!({"user": "ann", "action": "publish", "name": "devices.d1", "client_id": "d1"}),
        true,
        "devices.",
    )?;
    let binding = json!({"user": "ann", "action": "subscribe", "resource": "exchange", "name": "amq.topic", "routing_key": "app.*"});
    check(&binding, false, denied)?;
    for question in [
        publish("ann", "a.*"),
        publish("ann", ""),
        json!({"user": "ann", "name": "a"}),
        json!({"user": "ann", "roles": ["app"], "action": "publish", "name": "a"}),
    ] {
        admin.expect_refusal("POST access-check", &question, 400, "")?;
    }

    let token = issuer.token("kim", &["app"], Duration::from_secs(600));
    let mut kim = login_with(&server, "", &token)?;
    let connection = admin.0.get("connections?search=corp%3Akim")?["items"][0].take();
    assert_eq!(connection["user_source"], "oidc");
    assert_eq!(connection["throttled"], false);
    assert!(
        connection["expires"].as_str() > connection["since"].as_str(),
        "{connection}"
    );
    admin.change(
        "PUT quotas/user?user=corp%3Akim",
        &json!({"messages_per_second": 100}),
    )?;
    Admin::new(&server, "other")?.expect_refusal(
        "PUT revocations/corp:kim",
        NONE,
        400,
        "no users in account",
    )?;
    kim.publish("app.a", &Message::new("m"))?;
    admin.change("PUT revocations/corp:kim", NONE)?;
    ensure!(
        kim.publish("app.a", &Message::new("m")).is_err(),
        "a revoked token's connection is open"
    );
    expect_error(login_with(&server, "", &token), BAD_LOGIN)?;
    admin.expect(
        "revocations",
        &json!({"items": [{"account": "A", "user": "corp:kim"}]}),
    )?;
    admin.change("DELETE revocations/corp:kim", NONE)?;
    login_with(&server, "", &token).map(drop)
}
