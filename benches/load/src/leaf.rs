//! Benchmarks of Core NATS over a leaf link. The target's first node is the hub, and its second is the leaf.

use anyhow::Result;

use crate::Target;
use crate::flow::Flow;
use crate::progress::Progress;
use crate::report::Report;
use crate::request::RequestReply;

/// A benchmark whose senders and receivers are on opposite sides of the link.
#[derive(Clone, Debug)]
pub struct OverLink {
    pub is_to_hub: bool,
    pub load: Load,
}

#[derive(Clone, Debug)]
pub enum Load {
    Flow(Flow),
    Requests(RequestReply),
}

impl OverLink {
    /// Runs the benchmark once. Its CPU time and memory are those of both nodes.
    ///
    /// # Errors
    /// A server refuses or closes a connection, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let side = |is_leaf: bool| Target {
            addresses: vec![target.address(is_leaf.into()).clone()],
            server_pids: target.server_pids.clone(),
        };
        let senders = side(self.is_to_hub);
        let receivers = side(!self.is_to_hub);
        let report = match &self.load {
            Load::Flow(flow) => flow.run_between((flow, &senders), &receivers, progress),
            Load::Requests(requests) => requests.run_between(&senders, &receivers, progress),
        };
        Ok(Report {
            work: self.title(),
            ..report?
        })
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let load = match &self.load {
            Load::Flow(flow) => flow.title(),
            Load::Requests(requests) => requests.title(),
        };
        let direction = if self.is_to_hub {
            "leaf to hub"
        } else {
            "hub to leaf"
        };
        format!("{load}, {direction}")
    }
}
