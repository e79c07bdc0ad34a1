//! Tests how the broker gets an OIDC issuer's signing keys: rotation, outages, files and HTTPS.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::watch::until_metric;
use mainstem_tests::wire::Wire;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::ports::{Connection, PORTS, amqp_login};
use super::{APP, HOUR, expect_refusal, start};
use crate::certificates::CertificateAuthority;

#[tokio::test]
async fn a_rotated_key_is_fetched_at_once_but_unknown_keys_do_not_flood_the_provider() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config("corp"))?;
    let old = issuer.token("ann", APP, HOUR);
    Connection::login(&server, "nats", &old).await?;
    assert_eq!(issuer.key_requests(), 1);

    issuer.rotate();
    let started = Instant::now();
    Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR)).await?;
    expect_refusal(&server, &old, r#"unknown key ID "key-0""#).await?;

    let stranger = Issuer::start()?;
    let claims = issuer.claims("ann", APP, HOUR);
    for number in 0..100 {
        let header = json!({"kid": format!("unknown-{number}"), "jku": format!("{}/keys", stranger.url())});
        let token = stranger.sign_with_header(&header, &claims);
        assert!(Connection::login(&server, "nats", &token).await.is_err());
    }
    // The broker fetches the signing keys once at startup, and at most once every five seconds after the rotation.
    assert!(issuer.key_requests() as u64 <= 2 + started.elapsed().as_secs() / 5);
    assert_eq!(stranger.key_requests(), 0);
    Ok(())
}

#[tokio::test]
async fn a_withdrawn_key_closes_its_connections_on_every_port() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config("corp"))?;
    let old = issuer.token("ann", APP, HOUR);
    let mut connections = Vec::new();
    for (port, _) in PORTS {
        connections.push((port, Connection::login(&server, port, &old).await?));
    }
    issuer.rotate();
    let mut current = amqp_login(&server, &issuer.token("ann", APP, HOUR)).await?;
    for (port, connection) in connections {
        connection.await_close().await.context(port)?;
    }
    current.declare("orders").await.map(drop)
}

/// Waits until the broker has saved the keys of the issuer `corp`, and returns the file.
async fn await_key_cache(server: &Server) -> Result<PathBuf> {
    let file = server.dir().join("mainstem-data/oidc/corp.json");
    until("the keys are saved", async || Ok(file.exists().then_some(()))).await?;
    Ok(file)
}

#[tokio::test]
async fn a_rotated_key_is_fetched_while_the_disk_stalls() -> Result<()> {
    let issuer = Issuer::start()?;
    let mut server = start(&issuer.config("corp"))?;
    let cache = await_key_cache(&server).await?;
    std::fs::remove_file(&cache)?;
    // Writing to a FIFO blocks, because nothing reads it.
    let temporary = cache.with_extension("new");
    assert!(Command::new("mkfifo").arg(temporary).status()?.success());
    server.restart(Signal::KILL)?;
    Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR)).await?;
    issuer.rotate();
    Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_login_that_waits_for_keys_survives_a_reload() -> Result<()> {
    let issuer = Issuer::start()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("jwks_url: 'http://{}/keys'", listener.local_addr()?);
    let server = start(&issuer.config_with("corp", &url))?;
    let forward_request = async || {
        let mut broker = listener.accept().await?.0;
        let mut provider = TcpStream::connect(issuer.url().replace("http://", "")).await?;
        let _ = tokio::io::copy_bidirectional(&mut broker, &mut provider).await;
        anyhow::Ok(())
    };
    forward_request().await?;
    issuer.rotate();
    await_key_cache(&server).await?;
    let token = issuer.token("ann", APP, HOUR);
    let reload = async {
        let _unanswered = listener.accept().await?;
        server.signal(Signal::HUP)?;
        forward_request().await?;
        // The login can ask the new configuration for a further refresh.
        forward_request().await?;
        std::future::pending().await
    };
    tokio::select! {
        login = Connection::login(&server, "nats", &token) => login.map(drop),
        failure = reload => failure,
    }
}

#[tokio::test]
async fn cached_keys_and_configured_users_work_while_the_provider_is_down() -> Result<()> {
    let issuer = Issuer::start()?;
    let never_up = Issuer::start()?;
    never_up.stop();
    let mut server = start(&format!(
        "{}, {}",
        issuer.config("corp"),
        never_up.config("partner")
    ))?;
    let token = issuer.token("ann", APP, HOUR);
    Connection::login(&server, "nats", &token).await?;
    await_key_cache(&server).await?;
    issuer.stop();
    issuer.rotate();
    let unknown = issuer.token("ann", APP, HOUR);
    for is_restarted in [false, true] {
        if is_restarted {
            server.restart(Signal::KILL)?;
        }
        expect_refusal(&server, &unknown, "unknown key ID").await?;
        until_metric(&server, r#"mainstem_oidc_issuer_up{issuer="corp"} 0"#).await?;
        Connection::login(&server, "nats", &token).await?;
        expect_refusal(
            &server,
            &never_up.token("ann", APP, HOUR),
            "the keys of issuer partner are not available",
        )
        .await?;
        Wire::login(server.nats_address()?, r#""user":"ann","pass":"secret""#).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_key_file_replaces_the_provider_and_is_watched() -> Result<()> {
    let issuer = Issuer::start()?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("keys.json");
    std::fs::write(&file, issuer.keys().to_string())?;
    let server = start(&issuer.config_with("corp", &format!("jwks_file: {file:?}")))?;
    let old = issuer.token("ann", APP, HOUR);
    let connection = Connection::login(&server, "nats", &old).await?;

    issuer.rotate();
    std::fs::write(&file, issuer.keys().to_string())?;
    server.await_log("Reloaded server configuration")?;
    connection.await_close().await?;
    expect_refusal(&server, &old, "unknown key ID").await?;
    Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR)).await?;
    assert_eq!(issuer.key_requests(), 0);
    Ok(())
}

#[tokio::test]
async fn key_requests_have_the_media_type_a_user_agent_and_the_current_bearer_token() -> Result<()> {
    let issuer = Issuer::start()?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "first\n")?;
    let server = start(&issuer.config_with("corp", &format!("bearer_token_file: {:?}", file.path())))?;
    for bearer in ["Bearer first", "Bearer second"] {
        Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR)).await?;
        let request = issuer.last_request();
        for expected in ["application/jwk-set+json", "user-agent: mainstem/", bearer] {
            assert!(request.contains(expected), "{request}");
        }
        std::fs::write(&file, "second")?;
        issuer.rotate();
    }
    Ok(())
}

/// Serves the issuer over TLS, and returns the URL of its keys.
async fn serve_over_tls(issuer: &Issuer, authority: &CertificateAuthority) -> Result<String> {
    let certificate = CertificateDer::from_pem_file(authority.path("server.pem"))?;
    let key = PrivateKeyDer::from_pem_file(authority.path("server.key"))?;
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}/keys", listener.local_addr()?);
    let target = issuer.url().replace("http://", "");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            if let (Ok(mut client), Ok(mut issuer)) =
                (acceptor.accept(client).await, TcpStream::connect(&target).await)
            {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut issuer).await;
            }
        }
    });
    Ok(url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn keys_are_fetched_over_https_only_from_a_trusted_server() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let trusted = Issuer::start()?;
    let untrusted = Issuer::start()?;
    let keys = |url| format!("jwks_url: '{url}', ca_file: {:?}", authority.path("ca.pem"));
    let corp = trusted.config_with("corp", &keys(serve_over_tls(&trusted, &authority).await?));
    let partner = untrusted.config_with(
        "partner",
        &keys(serve_over_tls(&untrusted, &CertificateAuthority::new()?).await?),
    );
    let server = start(&format!("{corp}, {partner}"))?;
    Connection::login(&server, "nats", &trusted.token("ann", APP, HOUR)).await?;
    expect_refusal(
        &server,
        &untrusted.token("ann", APP, HOUR),
        "invalid peer certificate",
    )
    .await?;
    assert_eq!(untrusted.key_requests(), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn keys_are_fetched_through_a_proxy_that_alone_gets_its_credentials() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let issuer = Issuer::start()?;
    let url = serve_over_tls(&issuer, &authority).await?;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let credentials = tempfile::NamedTempFile::new()?;
    std::fs::write(&credentials, "u:p\n")?;
    let keys = format!(
        "jwks_url: '{url}', ca_file: {:?}, proxy_url: 'http://{}', proxy_credentials_file: {:?}",
        authority.path("ca.pem"),
        proxy.local_addr()?,
        credentials.path()
    );
    let tunnel = tokio::spawn(async move {
        let target = url.trim_start_matches("https://").trim_end_matches("/keys");
        let mut client = BufReader::new(proxy.accept().await?.0);
        let mut head = String::new();
        while client.read_line(&mut head).await? > "\r\n".len() {}
        assert!(head.starts_with(&format!("CONNECT {target} ")), "{head}");
        assert!(head.contains("proxy-authorization: Basic dTpw"), "{head}");
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        let _ = tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await;
        anyhow::Ok(())
    });
    let server = start(&issuer.config_with("corp", &keys))?;
    Connection::login(&server, "nats", &issuer.token("ann", APP, HOUR)).await?;
    assert!(!issuer.last_request().contains("authorization"));
    tokio::time::timeout(WAIT_TIMEOUT, tunnel).await??
}
