//! Mutual TLS between nodes.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{Handler, NodeId, Options, PeerConnectError, Responder, Service, Tls, Transport};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::sync::watch;

/// Generous timeout for operations that should succeed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

struct Echo;

impl Handler for Echo {
    fn message(&self, _from: NodeId, _body: Bytes) {}
    fn request(&self, _from: NodeId, body: Bytes, responder: Responder) {
        responder.send(body);
    }
}

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Authority {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    fn issue(&self, host: &str) -> Tls {
        self.issue_with(CertificateParams::new([host.to_owned()]).unwrap())
    }

    fn issue_with(&self, params: CertificateParams) -> Tls {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        Tls::new(
            certificate.as_bytes(),
            key.serialize_pem().as_bytes(),
            self.pem.as_bytes(),
        )
        .unwrap()
    }
}

struct Node {
    transport: Arc<Transport>,
    address: SocketAddr,
    _stop: watch::Sender<bool>,
}

fn node(node_id: NodeId, tls: Option<Tls>) -> Node {
    let transport = Transport::new(Options {
        node_id,
        cluster: "test".into(),
        tls,
        ..Options::default()
    });
    for service in Service::ALL {
        transport.serve(service, Arc::new(Echo));
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let listens = transport.clone();
    tokio::spawn(async move { listens.listen(listener, stopped).await.unwrap() });
    Node {
        transport,
        address,
        _stop: stop,
    }
}

impl Node {
    async fn identify(&self, other: &Node) -> Result<NodeId, PeerConnectError> {
        let address = other.address.to_string();
        let hello = self.transport.request_hello(&address, TEST_TIMEOUT).await?;
        Ok(hello.node_id)
    }
}

#[tokio::test]
async fn nodes_with_the_same_ca_connect() {
    let authority = Authority::new();
    let a = node(1, Some(authority.issue("127.0.0.1")));
    let b = node(2, Some(authority.issue("127.0.0.1")));
    assert_eq!(a.identify(&b).await, Ok(2));
    let peers = BTreeMap::from([(2, b.address.to_string())]);
    a.transport.set_peers(peers);
    let response = async {
        loop {
            let body = Bytes::from_static(b"x");
            match a.transport.call(2, Service::Ask, body, TEST_TIMEOUT).await {
                Ok(response) => return response,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let response = tokio::time::timeout(TEST_TIMEOUT, response).await.unwrap();
    assert_eq!(response, "x");
}

#[tokio::test]
async fn peers_without_a_valid_certificate_are_refused() {
    let authority = Authority::new();
    let inside = node(1, Some(authority.issue("127.0.0.1")));
    let plain = node(2, None);
    let foreign = node(3, Some(Authority::new().issue("127.0.0.1")));
    let wrong_host = node(4, Some(authority.issue("10.0.0.1")));
    // Both sides diagnose the mismatch. The TLS port may close the connection before its alert arrives.
    let wants_tls = plain.identify(&inside).await;
    assert!(
        matches!(
            wants_tls,
            Err(PeerConnectError::PeerRequiresTls | PeerConnectError::Closed)
        ),
        "{wants_tls:?}"
    );
    assert_eq!(inside.identify(&plain).await, Err(PeerConnectError::PeerLacksTls));
    for (one, other) in [(&inside, &foreign), (&foreign, &inside)] {
        let refused = one.identify(other).await;
        assert!(
            matches!(refused, Err(PeerConnectError::Certificate(_))),
            "{refused:?}"
        );
    }
    // The certificate is from the right CA, but for another host.
    let refused = inside.identify(&wrong_host).await;
    assert!(
        matches!(&refused, Err(PeerConnectError::Certificate(why)) if why.contains("10.0.0.1")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn rejection_of_own_certificate_is_reported() {
    let authority = Authority::new();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let server_only = node(1, Some(authority.issue_with(params)));
    let valid = node(2, Some(authority.issue("127.0.0.1")));
    let refused = server_only.identify(&valid).await;
    assert!(
        matches!(refused, Err(PeerConnectError::OwnCertificate(_))),
        "{refused:?}"
    );
    assert_eq!(valid.identify(&server_only).await, Ok(1));
}

#[test]
fn invalid_pem_is_an_error() {
    assert!(Tls::new(b"", b"", b"").is_err());
    let key = KeyPair::generate().unwrap().serialize_pem();
    assert!(Tls::new(b"no PEM", key.as_bytes(), b"no PEM").is_err());
}
