//! TLS: client verification, mapping of certificates to users, and isolation from slow handshakes.

use anyhow::{Context, Result, ensure};
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::watch::{get_json, open_files, start_monitored_broker, until, until_open_files};
use mainstem_tests::wire::Wire;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::certificates::{CertificateAuthority, TlsWire};

/// The first bytes of a ClientHello.
const PARTIAL_CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

/// Sends a message in each direction between two clients.
async fn exchange_messages<A, B>(one: &mut Wire<A>, other: &mut Wire<B>) -> Result<()>
where
    A: AsyncRead + AsyncWrite,
    B: AsyncRead + AsyncWrite,
{
    // Larger than one TLS record.
    let payload: Vec<u8> = (0..200_000u32).map(|number| (number / 7) as u8).collect();
    one.send("SUB to.one 1\r\n").await?;
    other.send("SUB to.other 1\r\n").await?;
    one.round_trip().await?;
    other.round_trip().await?;
    one.publish("to.other", &payload).await?;
    ensure!(other.message().await?.payload == payload, "changed on its way");
    other.publish("to.one", &payload).await?;
    ensure!(one.message().await?.payload == payload, "changed on its way");
    Ok(())
}

fn authorized_user_of(server: &Server, name: &str) -> Result<String> {
    let connz = get_json(server, "/connz?auth=1")?;
    let connections = connz["connections"].as_array().context("connections")?;
    let found = connections.iter().find(|connection| connection["name"] == name);
    let user = found.with_context(|| format!("no {name} in {connz}"))?["authorized_user"].as_str();
    Ok(user.context("a user")?.to_owned())
}

#[tokio::test]
async fn tls_starts_after_info() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block(""))?;
    let address = server.nats_address()?;
    let mut plain = Wire::open(address).await?;
    let info = plain.info().await?;
    assert_eq!(info["tls_required"], true, "{info}");
    let mut one: TlsWire = Wire::new(authority.connect_tls(plain.into_stream(), None).await?);
    one.send_connect("").await?;
    let mut other = authority.login(address, None, "").await?;
    exchange_messages(&mut one, &mut other).await?;
    // A client that sends plaintext instead of a handshake is not served.
    let mut clear = Wire::open(address).await?;
    clear.info().await?;
    clear.send("CONNECT {}\r\nPING\r\n").await?;
    ensure!(
        !matches!(clear.next().await, Ok(Some(mainstem_tests::wire::Frame::Pong))),
        "served in clear text"
    );
    exchange_messages(&mut one, &mut other).await
}

#[tokio::test]
async fn slow_handshakes_do_not_keep_others_out() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block(""))?;
    let address = server.nats_address()?;
    let files = open_files(&server)?;
    let mut slow = Vec::new();
    for number in 0..100 {
        let mut wire = Wire::open(address).await?;
        wire.info().await?;
        let mut stream = wire.into_stream();
        if number % 2 == 1 {
            stream.write_all(PARTIAL_CLIENT_HELLO).await?;
        }
        slow.push(stream);
    }
    let mut one = authority.login(address, None, "").await?;
    let mut other = authority.login(address, None, "").await?;
    exchange_messages(&mut one, &mut other).await?;
    // The slow connections have not timed out, so all of them are still open.
    let held = open_files(&server)?;
    ensure!(
        held >= files + 100,
        "{held} open files, {files} before: the slow ones were cut"
    );
    drop((slow, one, other));
    until_open_files(&server, files).await
}

#[tokio::test]
async fn a_slow_handshake_times_out() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block("timeout: 2").replace("timeout: 30, ", ""))?;
    let address = server.nats_address()?;
    let mut silent = Wire::open(address).await?;
    silent.info().await?;
    assert_eq!(silent.await_close().await?, [""; 0]);
    authority.login(address, None, "").await?;
    Ok(())
}

#[tokio::test]
async fn verify_requires_a_certificate_from_the_ca() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block("verify: true"))?;
    let address = server.nats_address()?;
    let good = authority.issue("good", None)?;
    let stranger = CertificateAuthority::new()?.issue("good", None)?;
    let mut inside = authority.login(address, Some(&good), "").await?;
    ensure!(
        authority.login(address, None, "").await.is_err(),
        "without a certificate"
    );
    ensure!(
        authority.login(address, Some(&stranger), "").await.is_err(),
        "with another authority's"
    );
    inside.round_trip().await?;
    until(&server, "/varz", |varz| varz["connections"] == 1).await?;
    Ok(())
}

#[tokio::test]
async fn a_reload_disconnects_clients_with_unpinned_certificates() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block("verify: true"))?;
    let bob = authority.issue("bob", None)?;
    let mut inside = authority.login(server.nats_address()?, Some(&bob), "").await?;
    let pins = format!("verify: true, pinned_certs: [{:?}]", "0".repeat(64));
    let config = format!("http: \"127.0.0.1:-1\"\n{}", authority.tls_block(&pins));
    std::fs::write(server.dir().join("server.conf"), config)?;
    server.signal(Signal::HUP)?;
    assert_eq!(inside.await_close().await?, ["Authorization Violation"]);
    Ok(())
}

#[tokio::test]
async fn verify_and_map_makes_the_certificate_a_user() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&format!(
        "{}\nauthorization {{ users [ \
            {{user: \"anna@example.com\", permissions: {{ publish: allowed }} }}, \
            {{user: \"CN=bert\"}} ] }}",
        authority.tls_block("verify_and_map: true")
    ))?;
    let address = server.nats_address()?;
    let anna = authority.issue("whoever", Some("anna@example.com"))?;
    let bert = authority.issue("bert", None)?;
    let unmapped = authority.issue("nobody", None)?;
    let mut anna = authority
        .login(address, Some(&anna), r#""name":"by e-mail""#)
        .await?;
    let mut bert = authority
        .login(address, Some(&bert), r#""name":"by subject""#)
        .await?;
    assert_eq!(authorized_user_of(&server, "by e-mail")?, "anna@example.com");
    assert_eq!(authorized_user_of(&server, "by subject")?, "CN=bert");
    bert.send("SUB > 1\r\n").await?;
    bert.round_trip().await?;
    anna.publish("forbidden", "x").await?;
    ensure!(anna.round_trip().await.is_err(), "anna may not publish there");
    anna.publish("allowed", "x").await?;
    assert_eq!(bert.message().await?.subject, "allowed");
    ensure!(
        authority.login(address, Some(&unmapped), "").await.is_err(),
        "a certificate that names no user"
    );
    Ok(())
}

#[tokio::test]
async fn handshake_first_sends_no_plaintext() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block("handshake_first: true"))?;
    let address = server.nats_address()?;
    let mut wires = Vec::new();
    for _ in 0..2 {
        let stream = TcpStream::connect(address).await?;
        // If the server sent INFO first, the handshake would parse it as a ServerHello and fail.
        let mut wire = Wire::new(authority.connect_tls(stream, None).await?);
        let info = wire.connect("").await?;
        assert_eq!(info["tls_required"], true);
        wires.push(wire);
    }
    let [one, other] = &mut wires[..] else {
        unreachable!("two")
    };
    exchange_messages(one, other).await
}

#[tokio::test]
async fn handshake_first_with_a_delay_serves_both_kinds() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block("handshake_first: \"100ms\""))?;
    let address = server.nats_address()?;
    let first = TcpStream::connect(address).await?;
    let mut first = Wire::new(authority.connect_tls(first, None).await?);
    first.connect("").await?;
    let mut after_info = authority.login(address, None, "").await?;
    exchange_messages(&mut first, &mut after_info).await
}

#[tokio::test]
async fn allow_non_tls_serves_both_on_one_port() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&format!("allow_non_tls: true\n{}", authority.tls_block("")))?;
    let address = server.nats_address()?;
    let mut clear = Wire::open(address).await?;
    let info = clear.connect("").await?;
    assert_eq!(
        (&info["tls_available"], &info["tls_required"]),
        (&true.into(), &serde_json::Value::Null)
    );
    let mut secured = authority.login(address, None, "").await?;
    exchange_messages(&mut clear, &mut secured).await
}

#[tokio::test]
async fn a_client_refused_mid_payload_receives_the_error() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&format!("{}\nmax_payload: 1000", authority.tls_block("")))?;
    let mut wire = authority.login(server.nats_address()?, None, "").await?;
    wire.send("PUB a 1000000\r\n").await?;
    until(&server, "/varz", |varz| varz["connections"] == 0).await?;
    wire.send(vec![b'x'; 1_000_000]).await?;
    assert_eq!(wire.await_close().await?, ["Maximum Payload Violation"]);
    Ok(())
}

#[tokio::test]
async fn broken_records_end_their_own_connection() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start_monitored_broker(&authority.tls_block(""))?;
    let address = server.nats_address()?;
    let mut one = authority.login(address, None, "").await?;
    let mut other = authority.login(address, None, "").await?;
    for _ in 0..10 {
        let wire = authority.login(address, None, "").await?;
        let (mut stream, _) = wire.into_stream().into_inner();
        stream
            .write_all(b"\x17\x03\x03\x00\x20no record that was ever encrypted")
            .await?;
        let mut raw = Wire::new(stream);
        // A TLS alert may precede the close.
        while let Ok(Some(_)) = raw.next().await {}
    }
    until(&server, "/varz", |varz| varz["connections"] == 2).await?;
    exchange_messages(&mut one, &mut other).await
}
