//! Calls between nodes, and the format version that they need.

use std::sync::Arc;

use mainstem_streams::Error;

use crate::nodes::{three_nodes, until};

#[derive(prost::Message)]
struct Add {
    #[prost(uint64, tag = "1")]
    value: u64,
}

impl mainstem_rpc::Call for Add {
    const NUMBER: u8 = 255;
    type Response = u64;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_while_a_peer_is_down_makes_calls() {
    let (plan, mut nodes) = three_nodes().await;
    nodes.remove(2).shut_down().await;
    let restarted = plan.restart(2, nodes.remove(1).shut_down().await).await;
    let caller = restarted.streams();
    let callee = nodes.remove(0);

    let owner = Arc::new(40_u64);
    callee
        .streams()
        .cluster()
        .serve_call(&owner, |base, add: Add| async move { Some(*base + add.value) });
    let add = Add { value: 2 };
    until("the call is answered", async || {
        caller.cluster().call(1, &add).await == Ok(42)
    })
    .await;
    for unknown in ["", "?"] {
        assert_eq!(caller.cluster().call_frontend(1, unknown.into()).await, Ok(None));
    }
    assert_eq!(caller.cluster().call(3, &add).await, Err(Error::NotAvailable));
    drop(owner);
    assert_eq!(caller.cluster().call(1, &add).await, Err(Error::NotAvailable));
    restarted.shut_down().await;
    callee.shut_down().await;
}
