//! Roles, login sessions, browser protections and the audit log.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::{Client, Response};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka, stomp, watch};
use serde_json::{Value, json};

pub const USERS: &str = "
auth:
  accounts: [{name: B, max_connections: 0}]
  users:
    - {name: viewer, password: tulip, admin_role: viewer}
    - {name: operator, password: tulip, admin_role: operator}
    - {name: admin, password: tulip, admin_role: administrator}
    - {name: app, password: tulip}
    - {name: device, password: tulip, admin_role: viewer, allowed_connection_types: [MQTT]}
    - {name: limited, password: tulip, admin_role: administrator, permissions: {subscribe: {deny: [$QUEUE.q]}}}
    - {name: tenant, password: tulip, admin_role: administrator, account: B}
    - {name: sys, password: tulip, account: $SYS}
";
const SESSION_PATH: &str = "/api/v1/session";

fn console_client(server: &Server) -> Result<Client> {
    Ok(Client::for_api(server, "console")?.with_header("x-mainstem-console", "1"))
}

fn log_in(client: &Client, user: &str) -> Result<Response> {
    client.json(
        "POST",
        "/api/v1/login",
        &json!({"user": user, "password": "tulip"}),
    )
}

fn login_cookie(client: &Client, user: &str) -> Result<String> {
    let response = log_in(client, user)?;
    let pair = response
        .header("set-cookie")
        .and_then(|line| line.split(';').next());
    Ok(format!("theme=dark; {}", pair.with_context(|| response.text())?))
}

fn await_status(client: &Client, expected: u16) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let status = client.get(SESSION_PATH)?.status;
        ensure!(status == expected, "HTTP {status} instead of {expected}");
        Ok(())
    })
}

/// Returns the matching audit entries as "user action outcome", oldest first. Uses small pages to exercise pagination.
fn audit_entries(client: &Client, search: &str) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut before = json!("");
    while let Some(id) = before.as_str() {
        let page = client
            .get(&format!("/api/v1/audit?limit=2&q={search}&before={id}"))?
            .ok()?;
        let line = |item: &Value| {
            ["user", "action", "outcome"]
                .map(|field| item[field].as_str().unwrap_or_default())
                .join(" ")
        };
        lines.extend(page["items"].as_array().into_iter().flatten().map(line));
        before = page["next"].clone();
    }
    lines.reverse();
    Ok(lines)
}

#[test]
fn roles_permissions_and_accounts_are_enforced_and_audited() -> Result<()> {
    let mut server = kafka::start(USERS)?;
    let console = Client::for_api(&server, "console")?;
    for (user, method, path, expected) in [
        ("nobody", "POST", "queues", 401),
        ("device", "GET", "queues", 401),
        ("app", "GET", "queues", 403),
        ("app", "POST", "queues", 403),
        ("operator", "POST", "queues", 403),
        ("admin", "POST", "queues", 204),
        ("viewer", "GET", "queue?name=q", 200),
        ("viewer", "POST", "queue/purge?name=q", 403),
        ("operator", "POST", "queue/purge?name=q", 200),
        ("operator", "GET", "audit", 403),
        ("limited", "GET", "messages?kind=queue&name=q", 403),
        ("limited", "POST", "queue/purge?name=q", 403),
        ("tenant", "GET", "queue?name=q", 404),
        ("tenant", "GET", "audit?account=$G", 403),
        ("tenant", "DELETE", "queue?name=q&account=$G", 403),
        ("sys", "DELETE", "queue?name=q&account=$G", 204),
        ("admin", "DELETE", "queue?name=q%0Aforged", 404),
    ] {
        let body = if (method, path) == ("POST", "queues") {
            r#"{"name": "q"}"#
        } else {
            ""
        };
        let response =
            console
                .login(user, "tulip")
                .send(method, &format!("/api/v1/{path}"), body.as_bytes())?;
        assert_eq!(
            response.status,
            expected,
            "{user} {method} {path}: {}",
            response.text()
        );
    }
    let expected = [
        "operator queue.create refused",
        "admin queue.create ok",
        "viewer queue.purge refused",
        "operator queue.purge ok",
        "limited queue.purge refused",
        "sys queue.delete ok",
        "admin queue.delete failed",
    ];
    assert_eq!(
        audit_entries(&console.login("tenant", "tulip"), "")?,
        ["tenant DELETE refused"]
    );
    assert_eq!(audit_entries(&console.login("sys", "tulip"), "Refused")?.len(), 4);
    server.await_log("forged")?;
    assert!(!server.log().contains("\nforged") && !server.log().contains("tulip"));
    server.restart(Signal::KILL)?;
    assert_eq!(
        audit_entries(&console_client(&server)?.login("admin", "tulip"), "")?,
        expected
    );
    Ok(())
}

#[test]
fn sessions_and_the_audit_log_span_nodes_and_need_no_quorum() -> Result<()> {
    let mut nodes = stomp::start_cluster_with(&binaries::broker()?, &format!("{USERS}kafka: {{port: 0}}"))?;
    let kept = login_cookie(&console_client(&nodes[0])?, "admin")?;
    let ended = login_cookie(&console_client(&nodes[1])?, "viewer")?;
    for node in &nodes {
        await_status(&console_client(node)?.with_header("cookie", &kept), 200)?;
        await_status(&console_client(node)?.with_header("cookie", &ended), 200)?;
    }
    let last = console_client(&nodes[2])?;
    last.with_header("cookie", &ended)
        .send("POST", "/api/v1/logout", b"")?
        .ok()?;
    for node in &nodes {
        await_status(&console_client(node)?.with_header("cookie", &ended), 401)?;
    }
    retry(WAIT_TIMEOUT, || {
        let lines = audit_entries(&last.with_header("cookie", &kept), "")?;
        ensure!(
            lines == ["admin login ok", "viewer login ok", "viewer logout ok"],
            "{lines:?}"
        );
        Ok(())
    })?;
    nodes[0].restart(Signal::KILL)?;
    await_status(&console_client(&nodes[0])?.with_header("cookie", &kept), 200)?;
    assert_eq!(
        console_client(&nodes[0])?
            .with_header("cookie", &ended)
            .get(SESSION_PATH)?
            .status,
        401
    );

    // Until it has the metadata, a node knows only the peers that are connected.
    retry(WAIT_TIMEOUT, || watch::get_text(&nodes[2], "/healthz"))?;
    for node in &mut nodes[..2] {
        node.signal(Signal::KILL)?;
        node.await_exit()?;
    }
    let page = last
        .with_header("cookie", &login_cookie(&last, "sys")?)
        .get("/api/v1/audit")?
        .ok()?;
    assert_eq!(page["items"][0]["user"], "sys");
    assert_eq!(page["missing"].as_array().map(Vec::len), Some(2));
    Ok(())
}

#[test]
fn a_reload_revokes_sessions_and_roles() -> Result<()> {
    let server = kafka::start(USERS)?;
    let console = console_client(&server)?;
    let session = |user| login_cookie(&console, user).map(|cookie| console.with_header("cookie", &cookie));
    let [viewer, operator, admin, tenant] = ["viewer", "operator", "admin", "tenant"].map(session);
    let changed = USERS
        .replace("viewer, password: tulip", "viewer, password: rose")
        .replace(", admin_role: operator", "")
        .replace("administrator}", "viewer}")
        .replace("name: tenant", "name: successor");
    std::fs::write(server.dir().join("mainstem.yaml"), changed)?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded")?;
    for (client, status) in [(viewer?, 401), (operator?, 403), (tenant?, 401)] {
        assert_eq!(client.get(SESSION_PATH)?.status, status);
    }
    assert_eq!(admin?.get(SESSION_PATH)?.ok()?["role"], "viewer");
    Ok(())
}

#[test]
fn the_token_and_users_from_a_file_log_in_and_sessions_expire() -> Result<()> {
    let server = kafka::start("auth: {token: tulip}\nconsole: {session_timeout: 100ms}")?;
    let console = console_client(&server)?;
    assert_eq!(
        console
            .with_header("authorization", "Bearer tulip")
            .get(SESSION_PATH)?
            .ok()?["role"],
        "administrator"
    );
    await_status(&console.with_header("cookie", &login_cookie(&console, "")?), 401)?;

    let file = server.dir().join("users");
    std::fs::write(&file, "ann tulip role=support")?;
    let server = kafka::start(
        &json!({"auth": {"users_file": file, "roles": [{"name": "support", "admin_role": "operator"}]}})
            .to_string(),
    )?;
    let console = console_client(&server)?;
    assert_eq!(
        console
            .with_header("cookie", &login_cookie(&console, "ann")?)
            .get(SESSION_PATH)?
            .ok()?["role"],
        "operator"
    );
    Ok(())
}

#[test]
fn proxied_requests_are_served_and_cross_origin_ones_refused() -> Result<()> {
    let server = kafka::start(&format!("{USERS}console: {{base_path: /mq}}"))?;
    let plain = Client::for_api(&server, "console")?.with_header("host", "ops.example.com");
    let page = plain
        .with_header("origin", "https://ops.example.com")
        .with_header("x-mainstem-console", "1");
    assert_eq!(plain.get("/mq")?.header("location"), Some("/mq/"));
    assert_eq!(
        plain
            .with_header("sec-fetch-site", "cross-site")
            .get("/mq/")?
            .status,
        200
    );
    assert!(
        log_in(&page, "admin")?
            .header("set-cookie")
            .is_some_and(|line| line.ends_with("HttpOnly; SameSite=Strict; Secure"))
    );
    assert_eq!(
        (
            log_in(&page, "app")?.status,
            log_in(&page, "nobody")?.status,
            log_in(&plain, "admin")?.status
        ),
        (403, 401, 403)
    );

    let cookie = login_cookie(&page, "admin")?;
    let rewritten = page.with_header("host", "upstream");
    for (client, expected) in [
        (page.clone(), 404),
        (rewritten.with_header("x-forwarded-host", "ops.example.com"), 404),
        (rewritten.with_header("sec-fetch-site", "same-origin"), 404),
        (plain, 403),
        (page.with_header("origin", "https://other.example.com"), 403),
        (page.with_header("origin", "null"), 403),
        (page.with_header("sec-fetch-site", "same-site"), 403),
    ] {
        let response =
            client
                .with_header("cookie", &cookie)
                .send("DELETE", "/mq/api/v1/queue?name=missing", b"")?;
        assert_eq!(response.status, expected, "{client:?}");
        assert_eq!(response.header("access-control-allow-origin"), None);
        assert!(
            response
                .header("content-security-policy")
                .is_some_and(|policy| !policy.contains("unsafe"))
        );
    }
    assert_eq!(
        page.with_header("cookie", &format!("{cookie}0"))
            .get(SESSION_PATH)?
            .status,
        401
    );
    Ok(())
}

#[test]
fn without_users_only_loopback_names_are_served() -> Result<()> {
    let server = kafka::start("")?;
    server.await_log(&format!("Console: http://{}/", server.address("console")?))?;
    for (api, path) in [
        ("console", SESSION_PATH),
        ("console", "/"),
        ("management", "/api/whoami"),
    ] {
        for (host, is_served) in [
            ("localhost:1", true),
            ("[::1]:1", true),
            ("broker", false),
            ("a.example.com", false),
            ("0.0.0.0", false),
        ] {
            assert_eq!(
                Client::for_api(&server, api)?
                    .with_header("host", host)
                    .get(path)?
                    .status
                    == 200,
                is_served,
                "{path} on {host}"
            );
        }
    }
    Ok(())
}
