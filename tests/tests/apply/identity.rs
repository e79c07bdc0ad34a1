//! Accounts, roles, users and quotas.

use anyhow::Result;
use mainstem_tests::http;
use mainstem_tests::server::Server;
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::{Cli, start};

const CONFIG: &str = "
management: {port: 0}
auth:
  accounts: [{name: A}, {name: B}]
  roles: [{name: reader, permissions: {publish: {allow: []}}}]
  users:
    - {name: sys, password: sys, account: $SYS}
    - {name: admin, password: admin, account: A, admin_role: administrator}
    - {name: other, password: other, account: B, admin_role: administrator}
    - {name: viewer, password: viewer, account: A, admin_role: viewer, quota: {messages_per_second: 900}}
    - {name: limited, password: limited, account: A, admin_role: administrator, permissions: {publish: {allow: [app.>]}}}
";

/// The default account of `ann` sorts between its other accounts.
const EVERYTHING: &str = "
accounts:
  - {name: shop, description: The shop, max_connections: 9, max_subscriptions: 99, max_payload: 64KiB,
     default_queue_type: quorum, rabbitmq_tags: [eu]}
  - {name: zoo}
---
account: A
users: [{name: ann, access_only: true, roles: [reader]}]
quotas:
  - {scope: account, messages_per_second: 5000}
  - {scope: user, user: admin, messages_per_second: 4000}
---
account: zoo
users: [{name: ann, access_only: true}]
---
account: shop
roles:
  - {name: all, full_access: true, admin_role: operator, quota: {bytes_per_second: 1MiB}}
  - name: some
    permissions: {publish: {allow: [a.>], deny: [a.b]}, subscribe: {allow: ['*']}, configure: {allow: []},
                  groups: {allow: [g*]}, transactional_ids: {deny: [t]}, allow_responses: true}
users:
  - {name: ann, admin_role: viewer, allowed_connection_types: [STANDARD], roles: [some, reader], permissions: {}}
  - {name: '007', full_access: true, allowed_connection_types: []}
  - name: bob
    rabbitmq_tags: [monitoring, custom]
    rabbitmq_permissions: {configure: '', write: ^a, read: .*}
    rabbitmq_topic_permissions: {amq.topic: {write: '^{username}', read: .*}}
    kafka_acls:
      - {resource: group, name: g, operation: read}
      - {resource: topic, name: t, prefixed: true, operation: write, deny: true}
quotas:
  - {scope: account, bytes_per_second: 10MB}
  - {scope: default_user, fetch_bytes_per_second: 1001B}
  - {scope: user, user: ann, messages_per_second: 7}
";

/// A hash of the password `test12`.
const HASH: &str = "RABBITMQ-SHA-256$kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";

fn call(server: &Server, method: &str, path: &str, body: &Value) -> Result<Value> {
    let api = if path.starts_with("/api/v1/") {
        "console"
    } else {
        "management"
    };
    http::Client::for_api(server, api)?
        .login("sys", "sys")
        .json(method, path, body)?
        .ok()
}

async fn login(server: &Server, user: &str, password: &str) -> Result<Wire<TcpStream>> {
    Wire::login(
        server.nats_address()?,
        &format!(r#""user":"{user}","pass":"{password}""#),
    )
    .await
}

#[test]
fn every_setting_survives_an_export_and_is_pruned() -> Result<()> {
    let server = start(CONFIG)?;
    let empty = start(CONFIG)?;
    let cli = Cli::new(&server)?.login("sys");
    let report = cli.apply(EVERYTHING, "--set all")?;
    assert!(report["warnings"].to_string().contains("no password"), "{report}");
    let copy = Cli::new(&empty)?.login("sys");
    cli.check_round_trip(&copy)?;
    copy.expect(EVERYTHING, "--check", 0, "")?;
    let ann = call(&empty, "GET", "/api/v1/users/ann", &json!({}))?;
    assert_eq!(ann["account"], "shop");
    assert_eq!(ann["access"][1]["quota"], json!({"messages_per_second": 7}));

    // An administrator can apply its own export, although it may change neither ann nor the account's quota.
    let admin = Cli::new(&server)?.login("admin");
    let own = admin.export()?;
    assert!(own.contains("access_only") && !own.contains("shop"), "{own}");
    admin.expect(&own, "--check", 0, "")?;

    let edited = EVERYTHING
        .replace("reader]", "]")
        .replace("default_queue_type: quorum,", "")
        .replace("admin_role: viewer", "rabbitmq_tags: [management]")
        .replace("rabbitmq_tags: [monitoring, custom]", "admin_role: operator")
        .replace("10MB", "20MB");
    cli.apply(&edited, "--set all")?;

    let rest = "{account: A, roles: [{name: last}]}";
    cli.expect(rest, "--set all --prune", 1, "--allow-data-loss")?;
    cli.apply(rest, "--set all --prune --allow-data-loss")?;
    let export = cli.export()?;
    for section in ["accounts:", "users:", "quotas:"] {
        assert!(!export.contains(section), "{export}");
    }
    cli.apply(EVERYTHING, "--set all").map(drop)
}

#[test]
fn users_of_other_apis_are_exported() -> Result<()> {
    let server = start(CONFIG)?;
    let empty = start(CONFIG)?;
    for (path, body) in [
        ("vhosts/v", json!({"tags": ["x"], "default_queue_type": "stream"})),
        ("vhosts/A", json!({"default_queue_type": "quorum"})),
        (
            "users/rabbit",
            json!({"password": "s3cret", "tags": "policymaker"}),
        ),
        (
            "permissions/v/rabbit",
            json!({"configure": ".*", "write": "^w", "read": ""}),
        ),
        (
            "v1/users/ann?account=v",
            json!({"password_hash": HASH, "quota": {"bytes_per_second": 12_345}}),
        ),
    ] {
        call(&server, "PUT", &format!("/api/{path}"), &body)?;
    }
    let cli = Cli::new(&server)?.login("sys");
    let export = cli.check_round_trip(&Cli::new(&empty)?.login("sys"))?;
    assert!(!export.contains("password"), "{export}");
    for path in ["/api/users", "/api/permissions", "/api/v1/quotas"] {
        assert_eq!(
            call(&server, "GET", path, &json!({}))?,
            call(&empty, "GET", path, &json!({}))?
        );
    }
    for line in ["export", "export --account A"] {
        assert!(cli.run(line, "")?.stderr.contains("default queue type"));
    }
    Ok(())
}

#[tokio::test]
async fn only_a_new_password_disconnects_a_user() -> Result<()> {
    let server = start(CONFIG)?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "\u{feff}s3cret-file\r\n")?;
    let cli = Cli::new(&server)?
        .login("admin")
        .env("ANN", "s3cret")
        .env("DAN", HASH);
    let yaml = format!(
        "users:
  - {{name: ann, password_env: ANN, roles: []}}
  - {{name: bob, password_file: {}, roles: []}}
  - {{name: cat, password_hash: '{HASH}', roles: []}}
  - {{name: dan, password_env: DAN, roles: []}}",
        file.path().display()
    );
    let mut printed = cli.expect(&yaml, "", 0, "password")?;
    let passwords = [
        ("ann", "s3cret"),
        ("bob", "s3cret-file"),
        ("cat", "test12"),
        ("dan", "test12"),
    ];
    let mut connections = Vec::new();
    for (user, password) in passwords {
        connections.push(login(&server, user, password).await?);
    }
    let export = cli.export()?;
    for edited in [&yaml, &yaml.replace("[]", "[reader]"), &export] {
        let report = cli.apply(edited, "")?.to_string();
        assert!(!report.contains("password"), "{report}");
        for (connection, (user, password)) in connections.iter_mut().zip(passwords) {
            connection.round_trip().await?;
            login(&server, user, password).await?;
        }
    }

    let cli = cli.env("ANN", "s3cret-new");
    printed += &cli.expect(&yaml, "--check", 2, "password")?;
    printed += &cli.apply(&yaml, "")?.to_string();
    connections[0].await_close().await?;
    connections[1].round_trip().await?;
    login(&server, "ann", "s3cret-new").await?;
    for text in [printed, export, server.log()] {
        for secret in ["s3cret", HASH, "$4096:"] {
            assert!(!text.contains(secret), "{text}");
        }
    }
    Ok(())
}

#[test]
fn a_run_that_changes_its_own_password_finishes() -> Result<()> {
    let server = start(CONFIG)?;
    let cli = Cli::new(&server)?;
    let first = "{roles: [{name: old}], users: [{name: ci, password_env: NEW, admin_role: administrator, full_access: true, roles: [old]}]}";
    cli.clone()
        .login("admin")
        .env("NEW", "ci")
        .apply(first, "--set ci")?;
    // The role can be pruned only after the user has given it up.
    let second = format!(
        "{{queues: [{{name: q}}], users: [{{name: ci, password_hash: '{HASH}', admin_role: administrator, full_access: true}}, {{name: zoe}}]}}"
    );
    let cli = cli.login("ci");
    cli.expect(&second, "--set ci --prune", 0, "Applied 5 of 5 changes.")?;
    cli.expect(&second, "--check", 1, "(401)")?;
    cli.env("NATS_PASSWORD", "test12")
        .expect(&second, "--set ci --prune --check", 0, "3 unchanged")
        .map(drop)
}

#[test]
fn a_plan_needs_the_permissions_of_its_changes() -> Result<()> {
    let server = start(CONFIG)?;
    let cli = Cli::new(&server)?.env("ANN", "right");
    let admin = cli.clone().login("admin");
    admin.apply("users: [{name: ann, password_env: ANN, full_access: true}]", "")?;
    for caller in ["limited", "other", "viewer"] {
        let plan = |password| {
            let cli = cli.clone().login(caller).env("ANN", password);
            cli.expect(
                "users: [{name: ann, password_env: ANN}]",
                "--dry-run",
                1,
                "permission denied",
            )
        };
        assert_eq!(plan("right")?, plan("wrong")?);
    }
    let limited = cli.clone().login("limited");
    limited.apply(
        "users: [{name: app, password_env: ANN, permissions: {publish: {allow: [app.a]}}}]",
        "",
    )?;
    for (caller, yaml, reason) in [
        (
            &limited,
            "users: [{name: app, full_access: true}]",
            "permission denied",
        ),
        (&limited, "roles: [{name: new}]", "permission denied"),
        (&admin, "accounts: [{name: new}]", "system account"),
        (
            &admin,
            "quotas: [{scope: account, messages_per_second: 1}]",
            "system account",
        ),
        (
            &admin,
            "quotas: [{scope: user, user: viewer, messages_per_second: 1}]",
            "configuration",
        ),
        (&admin, "users: [{name: viewer}]", "configuration"),
        (&admin, "roles: [{name: reader}]", "configuration"),
        (&admin, "users: [{name: ann, access_only: true}]", "cannot change"),
    ] {
        caller.expect(yaml, "--dry-run", 1, reason)?;
    }
    let export = cli.login("viewer").run("export", "")?;
    assert!(
        export.stderr.contains("users") && !export.stdout.contains("ann"),
        "{export:?}"
    );
    Ok(())
}

#[test]
fn a_user_keeps_its_default_account_and_what_other_sets_gave_it() -> Result<()> {
    let server = start(CONFIG)?;
    let cli = Cli::new(&server)?.login("sys");
    let access = "{account: B, users: [{name: ann, access_only: true}]}";
    cli.expect(access, "--set b", 1, "default account")?;
    cli.apply("{account: A, users: [{name: ann}]}", "--set a")?;
    cli.expect(
        "{account: B, users: [{name: ann}]}",
        "--dry-run",
        1,
        "another default account",
    )?;
    cli.apply(access, "--set b")?;
    let rest = "{account: A, roles: [{name: last}]}";
    cli.expect(rest, "--set a --prune", 1, "still has access")?;
    cli.apply(
        "{account: A, quotas: [{scope: user, user: ann, messages_per_second: 1}]}",
        "--set q",
    )?;
    cli.expect(rest, "--set a --prune", 1, "depends on it").map(drop)
}

#[test]
fn invalid_users_are_refused_without_their_secrets() -> Result<()> {
    let server = start(CONFIG)?;
    let cli = Cli::new(&server)?
        .login("admin")
        .env("LONG", &"s3cret".repeat(200));
    for (setting, reason) in [
        ("password: s3cret", "use password_env"),
        ("password:s3cret", "unknown key"),
        ("password_hash: s3cret", "must be bcrypt"),
        ("password_env: s3cret", "not set"),
        ("password_file: s3cret", "cannot read"),
        ("password_env: LONG", "1024 bytes"),
        ("password_env: LONG, password_hash: s3cret", "cannot be combined"),
        ("access_only: true, admin_role: viewer", "default account"),
        ("permissions: {publish: {allow: [a/+]}}", "MQTT filter"),
        (
            "rabbitmq_permissions: {configure: (, write: a, read: a}",
            "regular expression",
        ),
        (
            "kafka_acls: [{resource: group, name: g, operation: write}]",
            "no such permission",
        ),
    ] {
        let printed = cli.expect(&format!("users: [{{name: ann, {setting}}}]"), "", 78, reason)?;
        assert!(
            printed.contains("users[0].") && !printed.contains("s3cret"),
            "{printed}"
        );
    }
    Ok(())
}

#[test]
fn a_broker_without_authentication_has_only_virtual_hosts() -> Result<()> {
    let server = start("")?;
    let empty = start("")?;
    let cli = Cli::new(&server)?;
    cli.expect("users: [{name: ann}]", "--dry-run", 1, "need authentication")?;
    cli.apply("accounts: [{name: dev, default_queue_type: quorum}]", "")?;
    assert!(cli.check_round_trip(&Cli::new(&empty)?)?.contains("quorum"));
    Ok(())
}
