//! AMQP logins over TLS, with client certificates, and after a user is removed.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, Login, address};
use mainstem_tests::server::Signal;
use mainstem_tests::stomp::start;
use tokio::net::TcpStream;

use crate::certificates::CertificateAuthority;

const USERS: &str = "
auth:
  users:
    - { name: alice, password: secret }
    - { name: bob, password: secret }
";

fn tls_config(authority: &CertificateAuthority, tls: &str) -> String {
    let path = |name| authority.path(name).display().to_string();
    format!(
        "{USERS}amqp:\n  tls:\n    cert_file: {}\n    key_file: {}\n    ca_file: {}\n    timeout: 30s\n{tls}",
        path("server.pem"),
        path("server.key"),
        path("ca.pem")
    )
}

#[tokio::test]
async fn password_login_works_only_over_tls() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start(&tls_config(&authority, ""))?;
    let addr = address(&server)?;
    let stream = authority
        .connect_tls(TcpStream::connect(addr).await?, None)
        .await?;
    let mut client = Client::login(stream, Login::Plain("alice", "secret")).await?;
    // The body is larger than one TLS record, so it must be split and reassembled.
    let long = "long ".repeat(20_000);
    client.declare("q").await?;
    client.enable_confirms().await?;
    ensure!(client.publish_confirmed("q", &long).await?, "not stored");
    client.consume("q", 1).await?;
    ensure!(client.next_delivery().await?.body == long, "changed on its way");
    let clear = Client::login(TcpStream::connect(addr).await?, Login::Plain("alice", "secret")).await;
    ensure!(clear.is_err(), "served in clear text");
    Ok(())
}

#[tokio::test]
async fn a_certificate_names_the_user() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let tls = "    verify_and_map: true\n";
    let users = "    - { name: CN=carol, certificate: true }\n";
    let server = start(&tls_config(&authority, tls).replacen("amqp:\n", &format!("{users}amqp:\n"), 1))?;
    let addr = address(&server)?;
    let login = async |name: Option<&str>, login| {
        let identity = name.map(|name| authority.issue(name, None)).transpose()?;
        let stream = authority
            .connect_tls(TcpStream::connect(addr).await?, identity.as_ref())
            .await?;
        Client::login(stream, login).await
    };
    let mut carol = login(Some("carol"), Login::External).await?;
    assert_eq!(carol.declare("q").await?, 0);
    ensure!(
        login(Some("eve"), Login::External).await.is_err(),
        "nobody of that name"
    );
    ensure!(
        login(None, Login::External).await.is_err(),
        "without a certificate"
    );
    ensure!(
        login(Some("eve"), Login::Plain("alice", "secret")).await.is_err(),
        "by somebody else's password"
    );
    Ok(())
}

#[tokio::test]
async fn a_removed_user_is_disconnected_on_reload() -> Result<()> {
    let server = start(USERS)?;
    let addr = address(&server)?;
    let login =
        async |name| Client::login(TcpStream::connect(addr).await?, Login::Plain(name, "secret")).await;
    let mut alice = login("alice").await?;
    let mut bob = login("bob").await?;
    bob.declare("q").await?;
    alice.enable_confirms().await?;
    alice.publish_confirmed("q", "for whoever comes").await?;
    bob.consume("q", 1).await?;
    bob.next_delivery().await?;
    let without_bob = USERS
        .lines()
        .filter(|line| !line.contains("bob"))
        .collect::<Vec<_>>()
        .join("\n");
    std::fs::write(server.dir().join("mainstem.yaml"), without_bob)?;
    server.signal(Signal::HUP)?;
    let text = format!("{:#}", bob.next().await.unwrap_err());
    ensure!(text.contains("CONNECTION_FORCED"), "{text}");
    ensure!(login("bob").await.is_err(), "let in again");
    // Other users stay connected, and Bob's unacknowledged message is redelivered to them.
    alice.consume("q", 1).await?;
    let message = alice.next_delivery().await?;
    ensure!(
        message.redelivered && message.body == "for whoever comes",
        "{message:?}"
    );
    Ok(())
}
