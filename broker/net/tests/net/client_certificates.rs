//! Client certificate verification, pinning and mapping to users.

use std::sync::Arc;

use mainstem_net::Security;
use mainstem_net::accept::HandshakeError;
use mainstem_net::config::TlsConfig;
use mainstem_net::tls::PeerCertificate;
use rustls::{ClientConfig, HandshakeKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::common::{Authority, CertificateNames, Server, echo, handshake};

fn tls_server(config: &TlsConfig) -> Server {
    Server::start(Security::with_tls(config, false).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_requires_a_certificate_issued_by_the_ca() {
    let authority = Authority::new();
    let untrusted_ca = Authority::new();
    let ca_file = Some(authority.ca_file.clone());
    let mut server = tls_server(&TlsConfig {
        verify: true,
        ca_file,
        ..authority.tls_first_server()
    });
    let names = CertificateNames {
        common: "bob",
        dns: &["app.example"],
        email: Some("bob@example.com"),
    };

    let (certificate, _, key) = untrusted_ca.issue(&names);
    for identity in [None, Some((certificate, key))] {
        let config = authority.client(rustls::ALL_VERSIONS, identity);
        // In TLS 1.3, the client learns of the rejection only after its side of the handshake completes.
        let _ = handshake(server.connect().await, config).await;
        let failure = server.failures.recv().await.unwrap();
        assert!(
            failure.to_string().starts_with("TLS handshake error: "),
            "{failure}"
        );
    }

    let (certificate, _, key) = authority.issue(&names);
    let config = authority.client(rustls::ALL_VERSIONS, Some((certificate, key)));
    let _client = handshake(server.connect().await, config).await.unwrap();
    let peer = server.next().await.tls.unwrap().peer.unwrap();
    assert_eq!(
        peer.names(),
        ["bob@example.com", "app.example", "CN=bob,O=acme", "CN=bob,O=acme"]
    );
    let users = ["alice", "CN=bob, O=acme"];
    let find = |name: &str| users.into_iter().find(|user| *user == name);
    assert_eq!(peer.map_to_user(find, users.into_iter()), Some("CN=bob, O=acme"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_verify_no_certificate_is_requested() {
    let authority = Authority::new();
    let mut server = tls_server(&TlsConfig {
        ca_file: Some(authority.ca_file.clone()),
        ..authority.tls_first_server()
    });
    let (certificate, _, key) = authority.issue(&CertificateNames {
        common: "bob",
        dns: &[],
        email: None,
    });
    let config = authority.client(rustls::ALL_VERSIONS, Some((certificate, key)));
    let _client = handshake(server.connect().await, config).await.unwrap();
    assert_eq!(server.next().await.tls.unwrap().peer, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_reject_all_other_keys() {
    let authority = Authority::new();
    let verified = TlsConfig {
        verify: true,
        ca_file: Some(authority.ca_file.clone()),
        ..authority.tls_first_server()
    };
    let (certificate, _, key) = authority.issue(&CertificateNames {
        common: "bob",
        dns: &[],
        email: None,
    });
    let config = authority.client(rustls::ALL_VERSIONS, Some((certificate, key)));

    let mut server = tls_server(&TlsConfig {
        pinned_certs: vec!["0".repeat(64)],
        ..verified.clone()
    });
    let _client = handshake(server.connect().await, config.clone()).await;
    assert!(matches!(
        server.failures.recv().await,
        Some(HandshakeError::NotPinned)
    ));

    server
        .security
        .store(Arc::new(Security::with_tls(&verified, false).unwrap()));
    let _client = handshake(server.connect().await, config.clone()).await.unwrap();
    let PeerCertificate { spki_sha256, .. } = server.next().await.tls.unwrap().peer.unwrap();

    let pinned = TlsConfig {
        pinned_certs: vec![spki_sha256],
        ..verified
    };
    server
        .security
        .store(Arc::new(Security::with_tls(&pinned, false).unwrap()));
    let _client = handshake(server.connect().await, config).await.unwrap();
    server.next().await;
}

/// Connects three times with the same client, and returns the kind of each handshake.
async fn handshakes(server: &mut Server, client: Arc<ClientConfig>) -> Vec<HandshakeKind> {
    let mut kinds = Vec::new();
    for _ in 0..3 {
        let mut stream = handshake(server.connect().await, client.clone()).await.unwrap();
        tokio::spawn(echo(server.next().await));
        // Read once, so that the client receives the session tickets, which precede any data.
        stream.write_all(b"x").await.unwrap();
        stream.read_exact(&mut [0]).await.unwrap();
        kinds.extend(stream.get_ref().1.handshake_kind());
    }
    kinds
}

#[tokio::test(flavor = "multi_thread")]
async fn client_verification_disables_session_resumption() {
    use HandshakeKind::{Full, Resumed};
    let authority = Authority::new();
    let ca_file = Some(authority.ca_file.clone());
    let mut open = tls_server(&authority.tls_first_server());
    let mut verified = tls_server(&TlsConfig {
        verify: true,
        ca_file,
        ..authority.tls_first_server()
    });
    for version in rustls::ALL_VERSIONS {
        let (certificate, _, key) = authority.issue(&CertificateNames {
            common: "bob",
            dns: &[],
            email: None,
        });
        let client = authority.client(&[version], Some((certificate, key)));
        assert_eq!(handshakes(&mut verified, client).await, [Full; 3], "{version:?}");
        // Without client verification, sessions are resumed.
        let client = authority.client(&[version], None);
        assert_eq!(
            handshakes(&mut open, client).await,
            [Full, Resumed, Resumed],
            "{version:?}"
        );
    }
}
