//! Starts and reports scrubs on all nodes, and accepts the loss of messages that have no good copy.

use std::ops::RangeInclusive;
use std::time::Duration;

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_streams::IntegrityStatus;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::calls::NodeCall;
use crate::model::{
    self, AcceptLoss, AcceptedLoss, Integrity, NodeScrub, ScrubReport, SequenceRange, U64, UnreadableStream,
};
use crate::{Kind, Result, Service};

const MAX_LISTED_STREAMS: usize = 100;
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(50);

impl Service {
    /// Reports every node's scrub status. With `stream`, only the unreadable messages of streams with that name are listed.
    pub async fn scrub_status(&self, actor: &Actor, stream: Option<String>) -> Result<ScrubReport> {
        self.require_system_request(actor, "reading the scrub status", "$JS.API.ADMIN.SCRUB.INFO")?;
        self.scrub_report(Scrub { start: false, stream }).await
    }

    /// Starts a scrub on every node that is not running one.
    pub async fn start_scrub(&self, actor: &Actor) -> Result<ScrubReport> {
        let work = async {
            self.require_system_request(actor, "starting a scrub", "$JS.API.ADMIN.SCRUB.START")?;
            self.scrub_report(Scrub {
                start: true,
                stream: None,
            })
            .await
        };
        actor.change(Role::Operator, "scrub.start", "", work).await
    }

    /// Deletes a stream's unrecoverable messages, through the first node that reports them as lost.
    pub async fn accept_loss(&self, actor: &Actor, request: &AcceptLoss) -> Result<AcceptedLoss> {
        let AcceptLoss { account, stream } = request;
        let work = async {
            self.require_system_request(actor, "accepting a loss", "$JS.API.ADMIN.LOSS.ACCEPT")?;
            let report = self
                .scrub_report(Scrub {
                    start: false,
                    stream: Some(stream.clone()),
                })
                .await?;
            let is_lost = |listed: &UnreadableStream| listed.lost && listed.account == *account;
            match report
                .nodes
                .iter()
                .find(|node| node.unreadable.iter().any(is_lost))
            {
                Some(node) => timeout(ACCEPT_TIMEOUT, self.call_node(node.id.0, request)).await?,
                None if report.missing.is_empty() => Err(Kind::Conflict.with(format!(
                    "no messages of stream {stream:?} in account {account:?} are known to be lost"
                ))),
                None => Err(Kind::Unavailable.with(format!(
                    "no messages are known to be lost, but these nodes did not answer: {}",
                    report.missing.join(", ")
                ))),
            }
        };
        actor
            .change(
                Role::Administrator,
                "loss.accept",
                &format!("{account}/{stream}"),
                work,
            )
            .await
    }

    async fn scrub_report(&self, call: Scrub) -> Result<ScrubReport> {
        // A node without streams does not know which nodes have some.
        self.store()?;
        let mut cluster = self.cluster_query()?;
        for node in std::mem::take(&mut cluster.nodes) {
            match node.state {
                // Skip nodes that are not members of the stream cluster, because they store nothing.
                None => {}
                Some(_) if !node.is_connected => cluster.missing.push(node.name),
                Some(_) => cluster.nodes.push(node),
            }
        }
        let mut nodes = cluster.call_all(&call).await;
        nodes.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        Ok(ScrubReport {
            nodes,
            missing: cluster.missing,
            unsupported: Vec::new(),
        })
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Scrub {
    start: bool,
    stream: Option<String>,
}

impl NodeCall for Scrub {
    const NAME: &'static str = "integrity.scrub";
    type Reply = NodeScrub;

    async fn run(self, service: &Service) -> Result<NodeScrub> {
        let store = service.store()?;
        if self.start {
            store.streams.start_scrub();
        }
        let status = store.streams.integrity();
        let integrity = integrity_of(&status);
        let unreadable = status
            .unreadable
            .into_iter()
            .filter(|messages| self.stream.as_ref().is_none_or(|name| *name == messages.stream))
            .take(MAX_LISTED_STREAMS)
            .map(|messages| UnreadableStream {
                sequences: ranges(&messages.sequences),
                account: messages.account,
                stream: messages.stream,
                lost: messages.is_lost,
            });
        Ok(NodeScrub {
            id: U64(store.streams.cluster().node_id()),
            name: service.node_name.clone(),
            read_only: store.storage.read_only().is_some(),
            integrity,
            unreadable: unreadable.collect(),
        })
    }
}

impl NodeCall for AcceptLoss {
    const NAME: &'static str = "integrity.accept_loss";
    type Reply = AcceptedLoss;

    async fn run(self, service: &Service) -> Result<AcceptedLoss> {
        let streams = &service.store()?.streams;
        let deleted = streams.accept_message_loss(&self.account, &self.stream).await?;
        Ok(AcceptedLoss {
            deleted: ranges(&deleted),
        })
    }
}

pub(crate) fn integrity_of(status: &IntegrityStatus) -> Integrity {
    let time = |unix_s: u64| (unix_s > 0).then(|| model::time(unix_s.saturating_mul(1_000_000_000)));
    Integrity {
        scrubbing: status.scrub.is_running,
        verified_bytes: status.scrub.verified_bytes,
        total_bytes: status.scrub.total_bytes,
        scrub_completed: time(status.scrub.completed_unix_s),
        scrub_due: time(status.scrub.due_unix_s),
        damage_found: status.damage_found,
        damage_repaired: status.damage_repaired,
        damage_outstanding: status.damage_outstanding,
        pending_erasures: status.pending_erasures,
    }
}

fn ranges(sequences: &[RangeInclusive<u64>]) -> Vec<SequenceRange> {
    let convert = |range: &RangeInclusive<u64>| SequenceRange {
        first: U64(*range.start()),
        last: U64(*range.end()),
    };
    sequences.iter().map(convert).collect()
}
