//! Calls between nodes, and the format version that they need.

use std::sync::Arc;

use mainstem_streams::Error;

use crate::nodes::{three, until};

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
async fn a_node_that_restarts_while_a_peer_is_down_makes_format_4_calls() {
    let (plan, mut nodes) = three().await;
    nodes.remove(2).leave().await;
    let restarted = plan.come_back(2, nodes.remove(1).leave().await).await;
    let (caller, callee) = (restarted.streams(), nodes.remove(0));
    until("format 4 is active", async || caller.try_level_4().is_some()).await;
    let level = caller.level_4().await.unwrap().unwrap();
    assert!(caller.try_level_2().is_some());

    let owner = Arc::new(40_u64);
    callee
        .streams()
        .serve_call(&owner, |base, add: Add| async move { Some(*base + add.value) });
    let add = Add { value: 2 };
    until("the call is answered", async || {
        caller.call(level, 1, &add).await == Ok(42)
    })
    .await;
    for unknown in ["", "?"] {
        assert_eq!(caller.ask_front(1, unknown.into()).await, Ok(None));
    }
    assert_eq!(caller.call(level, 3, &add).await, Err(Error::NotAvailable));
    drop(owner);
    assert_eq!(caller.call(level, 1, &add).await, Err(Error::NotAvailable));
    restarted.leave().await;
    callee.leave().await;
}
