//! Nodes announce their format version in the handshake.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{Handler, NodeId, Options, Responder, Service, Transport};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// Generous timeout for operations that should succeed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Reports each connected peer to the test.
struct ConnectNotifier(mpsc::Sender<NodeId>);

impl Handler for ConnectNotifier {
    fn message(&self, _from: NodeId, _body: Bytes) {}
    fn request(&self, _from: NodeId, _body: Bytes, _responder: Responder) {}
    fn on_connected(&self, peer: NodeId) {
        let _ = self.0.try_send(peer);
    }
}

fn node(node_id: NodeId, format_version: u32) -> (Arc<Transport>, mpsc::Receiver<NodeId>) {
    let transport = Transport::new(Options {
        node_id,
        cluster: "test".into(),
        format_version,
        ..Options::default()
    });
    let (up, connected) = mpsc::channel(100);
    for service in Service::ALL {
        transport.serve(service, Arc::new(ConnectNotifier(up.clone())));
    }
    (transport, connected)
}

#[tokio::test]
async fn peer_format_version_comes_from_its_latest_handshake() {
    let (own, mut connected) = node(1, 7);
    assert_eq!((own.format_version(1), own.format_version(2)), (7, 1));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    own.set_peers(BTreeMap::from([(2, address.to_string())]));
    let mut listener = Some(listener);
    for announced in [9, 8, 7] {
        let (peer, _) = node(2, announced);
        let at = listener.take();
        let at = at.unwrap_or_else(|| TcpListener::bind(address).unwrap());
        let (stop, stopped) = watch::channel(false);
        let listening = tokio::spawn(async move { peer.listen(at, stopped).await });
        for _ in Service::ALL {
            assert_eq!(timeout(TEST_TIMEOUT, connected.recv()).await.unwrap(), Some(2));
        }
        assert_eq!(own.format_version(2), announced);
        stop.send(true).unwrap();
        listening.await.unwrap().unwrap();
        assert_eq!(own.format_version(2), announced, "also while it is away");
    }
}
