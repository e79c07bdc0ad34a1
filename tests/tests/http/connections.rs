//! Tests of behavior common to the three HTTP APIs: authentication, origin checks, TLS and limits.

use std::io::Read as _;

use anyhow::{Result, ensure};
use mainstem_tests::deadline::in_time;
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{kafka, watch};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::http::rest::{create_subscribed_instance, create_topic, produce};

fn await_connections(server: &Server, count: usize) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let line = format!("mainstem_http_connections{{api=\"rest\"}} {count}\n");
        ensure!(watch::get_text(server, "/metrics")?.contains(&line), "no {line}");
        Ok(())
    })
}

#[test]
fn cross_origin_requests_are_refused() -> Result<()> {
    let rules = json!({"allowed_origins": ["https://app.example"], "allowed_hosts": ["*.corp.example"]});
    let server = kafka::start(&json!({"http": rules, "rest": rules, "registry": rules}).to_string())?;
    for (api, path) in [
        ("rest", "/topics"),
        ("registry", "/subjects"),
        ("http", "/openapi.json"),
    ] {
        let client = Client::for_api(&server, api)?;
        for (name, value, status) in [
            ("origin", "https://other.example", 403),
            ("origin", "null", 403),
            ("origin", "http://127.0.0.1:1", 403),
            ("origin", &format!("http://{}", client.address), 200),
            ("sec-fetch-site", "cross-site", 403),
            ("sec-fetch-site", "same-site", 403),
            ("sec-fetch-site", "none", 200),
            ("sec-purpose", "prefetch", 403),
            ("host", "rebound.example:8082", 403),
            ("host", "localhost.rebound.example", 403),
            ("host", "broker.corp.example", 200),
            ("host", "n1:8082", 200),
            ("host", "[::1]:8082", 200),
        ] {
            let response = client.with_header(name, value).get(path)?;
            assert_eq!(
                (response.status, response.header("access-control-allow-origin")),
                (status, None),
                "{api} {name}: {value}"
            );
            response.json()?;
        }
        let image = client
            .with_header("user-agent", "Mozilla/5.0")
            .with_header("accept-language", "en");
        assert_eq!(image.get(path)?.status, if api == "registry" { 200 } else { 403 });
        let page = client
            .with_header("origin", "https://app.example")
            .with_header("sec-fetch-site", "cross-site");
        let preflight = page
            .with_header("access-control-request-method", "PUT")
            .send("OPTIONS", path, b"")?;
        for response in [preflight, page.get(path)?] {
            response.ok()?;
            assert_eq!(
                response.header("access-control-allow-origin"),
                Some("https://app.example")
            );
        }
    }
    Ok(())
}

#[test]
fn each_request_is_authenticated_and_a_reload_ends_long_polls() -> Result<()> {
    let config = |password| {
        format!(
            "auth: {{users: [{{name: ann, password: {password}}}, {{name: bob, password: b}}, {{name: cy, password: c, allowed_connection_types: [MQTT]}}]}}"
        )
    };
    let server = kafka::start(&config("a"))?;
    let anonymous = Client::for_api(&server, "rest")?;
    let ann = anonymous.login("ann", "a");
    let mut connection = ann.open("GET", "/topics", b"")?;
    connection.read_response()?.ok()?;
    for client in [
        &anonymous,
        &ann.login("ann", "b"),
        &ann.login("cy", "c"),
        &ann.with_header("authorization", "Basic !"),
    ] {
        connection.write(&client.encode("GET", "/topics", b""))?;
        let response = connection.read_response()?;
        assert_eq!(response.json()?["error_code"], 40101);
        assert!(response.header("www-authenticate").is_some());
    }
    drop(connection);
    let instance = create_subscribed_instance(&ann, "g", "t", json!({}))?;
    assert_eq!(ann.login("bob", "b").send("DELETE", &instance, b"")?.status, 403);
    await_connections(&server, 0)?;
    let mut poll = ann.open("GET", &format!("{instance}/records?timeout=300000"), b"")?;
    await_connections(&server, 1)?;
    std::fs::write(server.dir().join("mainstem.yaml"), config("changed"))?;
    server.signal(Signal::HUP)?;
    assert_eq!(poll.read_response()?.status, 401);

    let server = kafka::start("auth: {token: tulip}")?;
    let client = Client::for_api(&server, "rest")?;
    assert_eq!(
        client
            .with_header("authorization", "Bearer rose")
            .get("/topics")?
            .status,
        401
    );
    create_subscribed_instance(
        &client.with_header("authorization", "Bearer tulip"),
        "g",
        "t",
        json!({}),
    )
    .map(drop)
}

#[test]
fn connection_limits_apply_per_port_and_account() -> Result<()> {
    let server = kafka::start(
        "rest: {max_connections: 1}\nauth: {accounts: [{name: A, max_connections: 1}], users: [{name: a, password: a, account: A}]}",
    )?;
    let rest = Client::for_api(&server, "rest")?.login("a", "a");
    let registry = Client::for_api(&server, "registry")?.login("a", "a");
    let mut first = rest.open("GET", "/", b"")?;
    first.read_response()?.ok()?;
    assert_eq!((rest.get("/")?.status, registry.get("/")?.status), (503, 429));
    drop(first);
    retry(WAIT_TIMEOUT, || rest.get("/")?.ok()).map(drop)
}

#[test]
fn stalled_clients_are_disconnected() -> Result<()> {
    let server =
        kafka::start("rest: {write_deadline: 200ms, idle_timeout: 1h}\nregistry: {read_timeout: 2s}")?;
    let rest = Client::for_api(&server, "rest")?;
    let registry = Client::for_api(&server, "registry")?;
    let mut silent = registry.connect()?;
    let mut partial = registry
        .with_header("content-length", "10")
        .open("PUT", "/config", b"{")?;
    create_topic(&rest, "t", 1)?;
    produce(&rest, "t", &[json!("x".repeat(900_000))])?;
    let instance = create_subscribed_instance(&rest, "g", "t", json!({}))?;
    let idempotent = rest.with_header("idempotency-key", "same");
    let path = format!("{instance}/records");
    let mut not_reading = idempotent.open("GET", &path, b"")?;
    not_reading.write(&idempotent.encode("GET", &path, b"").repeat(100))?;
    not_reading.read_head()?;
    await_connections(&server, 0)?;
    assert_eq!(
        (partial.read_response()?.status, silent.read(&mut [0])?),
        (408, 0)
    );
    Ok(())
}

#[tokio::test]
async fn a_client_certificate_names_the_user() -> Result<()> {
    let authority = crate::certificates::CertificateAuthority::new()?;
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| authority.path(name));
    let config = json!({
        "rest": {"tls": {"cert_file": cert, "key_file": key, "ca_file": ca, "verify_and_map": true, "timeout": "30s"}},
        "auth": {"users": [{"name": "ann@example.com", "certificate": true}]},
    });
    let server = kafka::start(&config.to_string())?;
    let client = Client::for_api(&server, "rest")?.with_header("connection", "close");
    for (email, count, expected) in [
        ("ann@example.com", 10_000, r#""offset":9999,"#),
        ("bob@example.com", 1, "40101"),
    ] {
        let socket = tokio::net::TcpStream::connect(client.address).await?;
        let mut stream = authority
            .connect_tls(socket, Some(&authority.issue("client", Some(email))?))
            .await?;
        let body = json!({"records": vec![json!({"value": "AAAA"}); count]}).to_string();
        stream
            .write_all(&client.encode("POST", "/topics/t", body.as_bytes()))
            .await?;
        stream.flush().await?;
        let mut response = String::new();
        in_time(stream.read_to_string(&mut response)).await??;
        assert!(response.contains(expected), "{response:.300}");
    }
    Ok(())
}
