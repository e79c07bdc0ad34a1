//! Nodes announce their format version in the handshake.

#![allow(clippy::unwrap_used)] // tests may panic

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{Answer, Handler, NodeId, Options, Service, Transport};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// Generous timeout for operations that should succeed.
const LONG: Duration = Duration::from_secs(30);

/// Reports each connected peer to the test.
struct Reach(mpsc::Sender<NodeId>);

impl Handler for Reach {
    fn message(&self, _from: NodeId, _body: Bytes) {}
    fn request(&self, _from: NodeId, _body: Bytes, _answer: Answer) {}
    fn up(&self, peer: NodeId) {
        let _ = self.0.try_send(peer);
    }
}

fn node(node_id: NodeId, level: u32) -> (Arc<Transport>, mpsc::Receiver<NodeId>) {
    let transport = Transport::new(Options {
        node_id,
        cluster: "test".into(),
        level,
        ..Options::default()
    });
    let (up, reached) = mpsc::channel(100);
    for service in Service::ALL {
        transport.serve(service, Arc::new(Reach(up.clone())));
    }
    (transport, reached)
}

#[tokio::test]
async fn a_peer_has_the_level_that_it_greeted_with_last() {
    let (own, mut reached) = node(1, 7);
    assert_eq!((own.level(1), own.level(2)), (7, 1));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    own.set_peers(BTreeMap::from([(2, address.to_string())]));
    // Version 0 is what a node sends that predates format versions.
    let mut listener = Some(listener);
    for (said, heard) in [(3, 3), (2, 2), (0, 1)] {
        let (peer, _) = node(2, said);
        let at = listener.take();
        let at = at.unwrap_or_else(|| TcpListener::bind(address).unwrap());
        let (stop, stopped) = watch::channel(false);
        let listening = tokio::spawn(async move { peer.listen(at, stopped).await });
        for _ in Service::ALL {
            assert_eq!(timeout(LONG, reached.recv()).await.unwrap(), Some(2));
        }
        assert_eq!(own.level(2), heard);
        stop.send(true).unwrap();
        listening.await.unwrap().unwrap();
        assert_eq!(own.level(2), heard, "also while it is away");
    }
}
