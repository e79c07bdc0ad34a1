//! Login sessions of token users and managed users. `tests/manual/console/identity.py` covers single sign-on.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::{Client, Response};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka, stomp};
use serde_json::json;

const SESSION_PATH: &str = "/api/v1/session";
const HOUR: Duration = Duration::from_secs(3600);

fn config(issuer: &Issuer) -> String {
    format!(
        "auth:
  users: [{{name: admin, password: tulip, admin_role: administrator}}]
  roles: [{{name: ops, admin_role: operator}}, {{name: app}}]
  issuers: [{}]
",
        issuer.config("corp")
    )
}

fn console(server: &Server) -> Result<Client> {
    Ok(Client::for_api(server, "console")?.with_header("x-mainstem-console", "1"))
}

fn log_in(server: &Server, user: &str, password: &str) -> Result<Response> {
    console(server)?.json(
        "POST",
        "/api/v1/login",
        &json!({"user": user, "password": password}),
    )
}

/// Logs in, and returns the session's cookie.
fn session(server: &Server, user: &str, password: &str) -> Result<String> {
    let response = log_in(server, user, password)?;
    let line = response.header("set-cookie").with_context(|| response.text())?;
    Ok(line.split(';').next().unwrap_or_default().to_owned())
}

fn statuses(nodes: &[Server], cookie: &str) -> Result<Vec<u16>> {
    let status = |node| {
        Ok(console(node)?
            .with_header("cookie", cookie)
            .get(SESSION_PATH)?
            .status)
    };
    nodes.iter().map(status).collect()
}

#[test]
fn sessions_end_on_all_nodes_with_their_grant_or_password() -> Result<()> {
    let issuer = Issuer::start()?;
    let yaml = format!("{}kafka: {{port: 0}}", config(&issuer));
    let nodes = stomp::start_cluster_with(&binaries::broker()?, &yaml)?;
    let admin = console(&nodes[0])?.login("admin", "tulip");
    let put = |path: &str, body| {
        retry(WAIT_TIMEOUT, || {
            let answer = admin.json("PUT", &format!("/api/v1/{path}"), &body)?.ok()?;
            ensure!(answer["missing"] == json!([]), "{answer}");
            Ok(())
        })
    };

    put("users/bea", json!({"password": "rose", "admin_role": "viewer"}))?;
    let managed = session(&nodes[1], "bea", "rose")?;
    put("users/bea", json!({"admin_role": "operator"}))?;
    assert_eq!(statuses(&nodes, &managed)?, [200; 3]);
    put("users/bea", json!({"password": "iris", "admin_role": "operator"}))?;
    assert_eq!(statuses(&nodes, &managed)?, [401; 3]);

    let token_session = |user| session(&nodes[1], "", &issuer.token(user, &["ops"], HOUR));
    let revoked = token_session("ann")?;
    let logged_out = token_session("bob")?;
    assert_eq!(statuses(&nodes, &revoked)?, [200; 3]);
    let (id, _) = revoked.split_once('.').context("no secret")?;
    assert_eq!(statuses(&nodes, &format!("{id}.wrong"))?, [401; 3]);
    put("revocations/corp:ann", json!({}))?;
    assert_eq!(statuses(&nodes, &revoked)?, [401; 3]);
    assert_eq!(statuses(&nodes, &logged_out)?, [200; 3]);
    let last = console(&nodes[2])?.with_header("cookie", &logged_out);
    last.send("POST", "/api/v1/logout", b"")?.ok()?;
    assert_eq!(statuses(&nodes, &logged_out)?, [401; 3]);

    // The second session makes the other nodes fetch the new signing key, and find that the old one is withdrawn.
    let of_old_key = token_session("eve")?;
    issuer.rotate();
    assert_eq!(statuses(&nodes, &token_session("eve")?)?, [200; 3]);
    assert_eq!(statuses(&nodes, &of_old_key)?, [401; 3]);
    Ok(())
}

#[test]
fn a_token_logs_in_until_it_expires() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = kafka::start(&config(&issuer))?;
    let token = issuer.token("ann", &["ops"], HOUR);
    for (password, status) in [
        (issuer.token("ann", &["app"], HOUR), 403),
        (issuer.token("ann", &["unknown"], HOUR), 401),
        (format!("{token}A"), 401),
    ] {
        assert_eq!(log_in(&server, "", &password)?.status, status);
    }
    let with_session =
        |token: &str| anyhow::Ok(console(&server)?.with_header("cookie", &session(&server, "", token)?));
    let with_bearer =
        |token: &str| anyhow::Ok(console(&server)?.with_header("authorization", &format!("Bearer {token}")));
    for client in [with_session(&token)?, with_bearer(&token)?] {
        let user = client.get(SESSION_PATH)?.ok()?;
        assert_eq!(
            [&user["user"], &user["role"], &user["issuer"]],
            ["corp:ann", "operator", "corp"]
        );
        assert!(
            user["expires_in_ms"]
                .as_u64()
                .is_some_and(|left| left <= 3_601_000),
            "{user}"
        );
    }

    // On a busy machine, a token may expire before its login.
    let brief = retry(WAIT_TIMEOUT, || {
        let token = issuer.token("ann", &["ops"], Duration::from_secs(1));
        Ok([with_session(&token)?, with_bearer(&token)?])
    })?;
    for client in brief {
        retry(WAIT_TIMEOUT, || {
            ensure!(client.get(SESSION_PATH)?.status == 401, "it has not expired");
            Ok(())
        })?;
    }
    assert!(!server.log().contains(&token));
    Ok(())
}
