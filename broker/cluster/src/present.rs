//! Finds the nodes that are running when this one starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{Hello, NodeId, Transport};

use crate::places::connected;

/// The other running nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Present {
    /// Each node's address.
    pub nodes: BTreeMap<NodeId, String>,
    /// The nodes that already belong to a cluster.
    pub members: BTreeSet<NodeId>,
}

/// Returns the nodes that respond at these addresses, and the nodes that they report. Waits at most `timeout`, and not at all
/// for refused connections.
pub async fn present(
    transport: &Arc<Transport>,
    addresses: &[String],
    own: &Hello,
    patience: Duration,
) -> Present {
    let questions: Vec<_> = addresses
        .iter()
        .map(|address| {
            let (transport, address) = (Arc::clone(transport), address.clone());
            tokio::spawn(async move {
                let hello = transport.hello(&address, patience).await.ok()?;
                Some((address, hello))
            })
        })
        .collect();
    let mut present = Present::default();
    for question in questions {
        if let Some((address, hello)) = question.await.ok().flatten() {
            present.add(address, hello);
        }
    }
    present.nodes.remove(&own.node_id);
    present.members.remove(&own.node_id);
    present
}

impl Present {
    fn add(&mut self, address: String, hello: Hello) {
        let told = connected(&hello.extra);
        if hello.initialised {
            self.members.insert(hello.node_id);
            self.members.extend(told.iter().map(|(id, _)| *id));
        }
        self.nodes.extend(told);
        let is_named = !hello.anywhere && !hello.address.is_empty();
        let address = if is_named { hello.address } else { address };
        self.nodes.insert(hello.node_id, address);
    }
}
