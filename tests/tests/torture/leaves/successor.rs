//! Replaces the leaf at the end of a run. Its successor has the same domain and stream names, and has stored messages offline
//! since the run began, so most of them are older than the last message that the hub has copied.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use mainstem_tests::server::Server;
use tokio::task::JoinHandle;

use super::{COPIES, DRAIN_TIMEOUT, JOBS, LOG, MIRROR, Side, check, holds, read};
use crate::leaf::support::{Proxy, start_leaf};
use crate::torture::run_state::{Findings, RunState, with_timeout};

pub(super) struct Successor {
    pub server: Server,
    proxy: Proxy,
    writers: Vec<(&'static str, JoinHandle<u64>)>,
    /// The hub's sourcing streams, as they were when the successor linked.
    copies: Vec<Expected>,
}

/// A stream of the hub must hold `earlier` messages of the replaced leaf, and then the successor's numbers from 1 to `last`.
struct Expected {
    stream: &'static str,
    earlier: u64,
    last: u64,
}

impl Successor {
    /// Starts a standalone node that cannot reach the hub's leaf port yet.
    pub(super) fn start(domain: &str, leaf_port: SocketAddr, login: &str) -> Result<Self> {
        let proxy = Proxy::between(Ipv4Addr::LOCALHOST, leaf_port)?;
        proxy.cut();
        Ok(Self {
            server: start_leaf(
                proxy.port,
                login,
                "",
                &format!("jetstream {{ domain: {domain} }}"),
            )?,
            proxy,
            writers: Vec::new(),
            copies: Vec::new(),
        })
    }

    /// Creates the same streams as `leaf` has, and writes to them until the run ends.
    pub(super) async fn buffer(&mut self, leaf: &Side, hub: &Side, world: &Arc<RunState>) -> Result<()> {
        let side = Side {
            domain: leaf.domain,
            addresses: vec![self.server.nats_address()?],
        };
        side.retry(async |api| side.create_streams(api, hub).await)
            .await?;
        for origin in [LOG, JOBS] {
            self.writers.push((
                origin,
                tokio::spawn(side.clone().write(origin, Arc::clone(world))),
            ));
        }
        Ok(())
    }

    /// Lets the successor reach the hub, which must have copied all messages of the replaced leaf.
    pub(super) async fn link(&mut self, hub: &Side) -> Result<()> {
        for (origin, writer) in self.writers.drain(..) {
            let last = with_timeout(DRAIN_TIMEOUT, async { Ok(writer.await?) }).await?;
            println!("{origin} of the successor: {last} messages acknowledged");
            // A mirror keeps its origin's sequences, so it cannot follow another origin.
            for (stream, _) in COPIES
                .iter()
                .filter(|(copy, copied)| *copied == origin && *copy != MIRROR)
            {
                let state = hub.retry(async |api| api.state(stream).await).await?;
                let earlier = state["last_seq"].as_u64().context("no state")?;
                self.copies.push(Expected {
                    stream,
                    earlier,
                    last,
                });
            }
        }
        self.proxy.restore();
        self.server.await_log("Leafnode connection established").map(drop)
    }

    pub(super) async fn check_copies(&self, hub: &Side, findings: &Findings) -> Result<()> {
        for &Expected {
            stream,
            earlier,
            last,
        } in &self.copies
        {
            // Ignore a timeout here: `check` reports the missing messages.
            let _ = hub
                .retry(async |api| holds(api, stream, "last_seq", |seq| seq >= earlier + last).await)
                .await;
            let numbers = hub.retry(async |api| read(api, stream).await).await?;
            let (old, new) = numbers.split_at(numbers.len().min(earlier as usize));
            check(
                &format!("{stream}, from the replaced leaf,"),
                old,
                earlier,
                findings,
            );
            check(&format!("{stream}, from the successor,"), new, last, findings);
            ensure!(findings.count() == 0, "{:?}", findings.first());
        }
        Ok(())
    }
}
