//! Mutual TLS between nodes.

#![allow(clippy::unwrap_used)] // tests may panic

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{Answer, Handler, MeetError, NodeId, Options, Service, Tls, Transport};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::sync::watch;

/// Generous timeout for operations that should succeed.
const LONG: Duration = Duration::from_secs(30);

struct Echo;

impl Handler for Echo {
    fn message(&self, _from: NodeId, _body: Bytes) {}
    fn request(&self, _from: NodeId, body: Bytes, answer: Answer) {
        answer.send(body);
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

    fn signs(&self, host: &str) -> Tls {
        self.signs_with(CertificateParams::new([host.to_owned()]).unwrap())
    }

    fn signs_with(&self, params: CertificateParams) -> Tls {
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
    async fn meet(&self, other: &Node) -> Result<NodeId, MeetError> {
        let address = other.address.to_string();
        let hello = self.transport.hello(&address, LONG).await?;
        Ok(hello.node_id)
    }
}

#[tokio::test]
async fn nodes_of_one_authority_speak() {
    let authority = Authority::new();
    let a = node(1, Some(authority.signs("127.0.0.1")));
    let b = node(2, Some(authority.signs("127.0.0.1")));
    assert_eq!(a.meet(&b).await, Ok(2));
    let peers = BTreeMap::from([(2, b.address.to_string())]);
    a.transport.set_peers(peers);
    let answer = async {
        loop {
            let body = Bytes::from_static(b"x");
            match a.transport.call(2, Service::Ask, body, LONG).await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let answer = tokio::time::timeout(LONG, answer).await.unwrap();
    assert_eq!(answer, "x");
}

#[tokio::test]
async fn whoever_does_not_prove_it_is_kept_out() {
    let authority = Authority::new();
    let inside = node(1, Some(authority.signs("127.0.0.1")));
    let plain = node(2, None);
    let foreign = node(3, Some(Authority::new().signs("127.0.0.1")));
    let elsewhere = node(4, Some(authority.signs("10.0.0.1")));
    // Both sides diagnose the mismatch. The TLS port may close the connection before its alert arrives.
    let wants_tls = plain.meet(&inside).await;
    assert!(
        matches!(wants_tls, Err(MeetError::WantsTls | MeetError::Closed)),
        "{wants_tls:?}"
    );
    assert_eq!(inside.meet(&plain).await, Err(MeetError::NoTls));
    for (one, other) in [(&inside, &foreign), (&foreign, &inside)] {
        let refused = one.meet(other).await;
        assert!(matches!(refused, Err(MeetError::Certificate(_))), "{refused:?}");
    }
    // The certificate is from the right CA, but for another host.
    let refused = inside.meet(&elsewhere).await;
    assert!(
        matches!(&refused, Err(MeetError::Certificate(why)) if why.contains("10.0.0.1")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_certificate_that_is_refused_there_is_said_here() {
    let authority = Authority::new();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let half = node(1, Some(authority.signs_with(params)));
    let whole = node(2, Some(authority.signs("127.0.0.1")));
    let refused = half.meet(&whole).await;
    assert!(
        matches!(refused, Err(MeetError::OwnCertificate(_))),
        "{refused:?}"
    );
    assert_eq!(whole.meet(&half).await, Ok(1));
}

#[test]
fn what_can_not_be_used_is_said() {
    assert!(Tls::new(b"", b"", b"").is_err());
    let key = KeyPair::generate().unwrap().serialize_pem();
    assert!(Tls::new(b"no PEM", key.as_bytes(), b"no PEM").is_err());
}
