//! The effect of changed users, roles and tokens on connected clients, and the count of refused logins.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{http, kafka, watch};
use serde_json::json;

use super::oidc::ports::{Connection, PORTS, bearer};

const HOUR: Duration = Duration::from_secs(3_600);

fn start(issuer: &Issuer) -> Result<Server> {
    kafka::start(&format!(
        "
auth:
  issuers: [{}]
  users: [{{name: root, password: root, admin_role: administrator}}]
  roles:
    - {{name: app, admin_role: viewer, permissions: {{}}}}
    - {{name: narrow, permissions: {{subscribe: {{allow: [news], deny: [secret]}}}}}}
",
        issuer.config("corp")
    ))
}

#[tokio::test]
async fn refused_logins_are_counted_by_protocol() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer)?;
    for (port, _) in PORTS {
        Connection::login(&server, port, &issuer.token("ann", &["app"], HOUR)).await?;
        assert!(Connection::login(&server, port, "wrong").await.is_err());
    }
    let metrics = watch::get_text(&server, "/metrics")?;
    let once = ["nats", "mqtt", "amqp", "stomp", "kafka"].map(|protocol| (protocol, 1));
    for (protocol, count) in once.into_iter().chain([("http", 5), ("leafnode", 0)]) {
        let line = format!("mainstem_auth_refused_logins_total{{protocol=\"{protocol}\"}} {count}\n");
        assert!(metrics.contains(&line), "{line}");
    }
    Ok(())
}

#[test]
fn a_token_that_gains_a_role_settles_its_leases() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer)?;
    let client = |user, roles: &[&str]| bearer(&server, "http", &issuer.token(user, roles, HOUR));
    let first = client("ann", &["app"])?;
    first.send("PUT", "/v1/amqp/queues/jobs", b"")?.ok()?;
    first.send("POST", "/v1/amqp/queues/jobs", b"job")?.ok()?;
    let batch = first.get("/v1/amqp/queues/jobs?max=1&wait=30s&lease=5m")?.ok()?;
    let handle = batch["messages"][0]["handle"].as_str().context("no handle")?;
    for (user, roles, status) in [
        ("bob", &["app"][..], 404),
        ("ann", &["narrow"], 404),
        ("ann", &["app", "narrow"], 204),
    ] {
        let response = client(user, roles)?.send("POST", &format!("/v1/acks/{handle}"), b"")?;
        assert_eq!(response.status, status, "{user} {roles:?}");
    }
    Ok(())
}

#[tokio::test]
async fn idle_connections_of_every_port_follow_changes_to_their_user_and_role() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer)?;
    let root = http::Client::for_api(&server, "console")?.login("root", "root");
    let role = json!({"full_access": true, "admin_role": "viewer"});
    root.json("PUT", "/api/v1/roles/crew", &role)?.ok()?;
    for (user, method, path) in [
        ("ann", "PUT", "revocations/corp:ann"),
        ("bob", "DELETE", "roles/crew"),
    ] {
        let token = issuer.token(user, &["crew"], HOUR);
        let mut connections = Vec::new();
        for (port, _) in PORTS {
            connections.push((port, Connection::login(&server, port, &token).await?));
        }
        root.json(method, &format!("/api/v1/{path}"), &json!({}))?.ok()?;
        for (port, connection) in connections {
            connection.await_close().await.context(port).context(path)?;
        }
    }
    Ok(())
}

#[test]
fn a_ping_behind_a_slowly_refused_connect_is_not_another_login() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer)?;
    let root = http::Client::for_api(&server, "console")?.login("root", "root");
    root.json("PUT", "/api/v1/users/hashed", &json!({"password": "right"}))?
        .ok()?;
    let mut socket = std::net::TcpStream::connect(server.address("nats")?)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.write_all(b"CONNECT {\"user\":\"hashed\",\"pass\":\"wrong\"}\r\nPING\r\n")?;
    assert!(std::io::read_to_string(socket)?.contains("Authorization Violation"));
    let metrics = watch::get_text(&server, "/metrics")?;
    assert!(metrics.contains("mainstem_auth_refused_logins_total{protocol=\"nats\"} 1\n"));
    Ok(())
}
