//! Local queries for administration. None of them needs a quorum.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::consumer_queries::query_deferred;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::machine::{StreamState, View};
use crate::matching::Filters;
use crate::meta::{NodeState, StreamRecord};
use crate::types::{ConsumerInfo, StreamInfo};
use crate::{Streams, from_storage};

/// Streams or subjects read per lock acquisition.
const SCAN_BATCH: usize = 2_048;

/// Subjects with their first and last sequences, and the cursor of the next page.
type SubjectPage = (Vec<(Box<[u8]>, RangeInclusive<u64>)>, Option<Vec<u8>>);

/// A node that this node knows of: itself, a cluster member, or another connected node.
#[derive(Clone, Debug, Default)]
pub struct KnownNode {
    pub id: u64,
    /// For a node that is not a member, this is its address.
    pub name: String,
    pub address: String,
    pub zone: Option<String>,
    /// `None` if the node is not a member, because it has no streams or is still joining.
    pub state: Option<NodeState>,
    pub is_connected: bool,
}

/// A stream's record in the metadata group.
#[derive(Clone)]
pub struct StreamDefinition {
    pub id: StreamId,
    pub created_ns: u64,
    pub config: Arc<StreamConfig>,
}

impl StreamDefinition {
    fn from_record(record: &StreamRecord) -> Self {
        Self {
            id: record.id,
            created_ns: record.created_ns,
            config: Arc::clone(&record.config),
        }
    }
}

impl Streams {
    /// Lists this node, all members, and the other connected nodes.
    pub fn known_nodes(&self) -> Vec<KnownNode> {
        let own = KnownNode {
            id: self.node_id(),
            address: self.own_address.to_string(),
            state: Some(NodeState::Active),
            is_connected: true,
            ..KnownNode::default()
        };
        let Some(peers) = &self.peers else {
            return vec![own];
        };
        let mut nodes: Vec<_> = self.meta.with_members(|members| {
            let nodes = members.nodes().map(|node| KnownNode {
                id: node.id,
                name: node.name.to_string(),
                address: node.address.to_string(),
                zone: node.zone().map(str::to_owned),
                state: Some(members.state(node.id)),
                is_connected: node.id == own.id || peers.is_connected(node.id),
            });
            nodes.collect()
        });
        let connected = peers
            .transport()
            .peers()
            .into_iter()
            .filter(|peer| peers.is_connected(peer.id));
        let others = connected.map(|peer| KnownNode {
            id: peer.id,
            name: peer.address.clone(),
            address: peer.address,
            is_connected: true,
            ..KnownNode::default()
        });
        for other in others.chain([own]) {
            if nodes.iter().all(|node| node.id != other.id) {
                nodes.push(other);
            }
        }
        nodes
    }

    /// Returns a counter that changes whenever any stream's metadata record does.
    pub fn definitions_version(&self) -> u64 {
        self.meta.with(|catalog| catalog.version)
    }

    pub fn definition(&self, account: &str, stream: &str) -> Option<StreamDefinition> {
        self.meta
            .with(|catalog| catalog.find(account, stream))
            .map(|record| StreamDefinition::from_record(&record))
    }

    /// An account's streams, oldest first.
    pub async fn definitions(&self, account: &str) -> Vec<StreamDefinition> {
        let mut found = Vec::new();
        let mut after = StreamId(0);
        loop {
            let step: Vec<_> = self
                .meta
                .with(|catalog| catalog.after(after).take(SCAN_BATCH).cloned().collect());
            found.extend(
                step.iter()
                    .filter(|record| &*record.account == account)
                    .map(|record| StreamDefinition::from_record(record)),
            );
            let Some(last) = step.get(SCAN_BATCH - 1) else {
                return found;
            };
            after = last.id;
            tokio::task::yield_now().await;
        }
    }

    /// Visits the account's streams that this node leads. `visit` blocks their group, and must be quick.
    pub fn visit_led_streams(&self, account: &str, mut visit: impl FnMut(&StreamState)) {
        for replica in self
            .replicas
            .all()
            .iter()
            .filter(|replica| self.leads_group(replica.number()))
        {
            replica.machine.with(|view| {
                view.streams()
                    .filter(|stream| stream.is_resident() && &*stream.account == account)
                    .for_each(&mut visit)
            });
        }
    }

    /// Describes those of the streams that this node leads.
    pub fn describe_led_streams(&self, ids: impl Iterator<Item = StreamId>) -> Vec<(StreamId, StreamInfo)> {
        let led = ids.filter(|id| {
            self.by_id(*id)
                .is_some_and(|stream| self.leads_group(stream.group()))
        });
        self.describe_local(&led.collect::<Vec<_>>())
    }

    /// Like [`local_consumer_list`](Self::local_consumer_list), for one consumer.
    #[crate::boxed]
    pub async fn local_consumer_info(&self, stream: StreamId, name: &str) -> Option<ConsumerInfo> {
        let replica = self.replicas.get(self.by_id(stream)?.group())?;
        let (consumer, _) = self.find_consumer(&replica, stream, name)?;
        query_deferred(&replica, move |engine| engine.inspect((stream, consumer)))
            .await
            .ok()?
    }

    /// Visits the matching subjects of the local replica, in pages between which writes continue. A subject may be visited
    /// twice.
    pub async fn visit_subjects(
        &self,
        account: &str,
        stream: &str,
        filter: &str,
        mut visit: impl FnMut(&[u8]) + Send,
    ) -> Result<(), Error> {
        let mut from = None;
        loop {
            let (subjects, next) = self.subject_page(account, stream, filter, from).await?;
            subjects.iter().for_each(|(subject, _)| visit(subject));
            from = next;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Reads one page for [`visit_subjects`](Self::visit_subjects). `from` is `None` for the first page, and the last page
    /// returns no cursor.
    #[crate::boxed]
    pub async fn subject_page(
        &self,
        account: &str,
        stream: &str,
        filter: &str,
        from: Option<Vec<u8>>,
    ) -> Result<SubjectPage, Error> {
        let (record, replica) = self.locate(account, stream)?;
        let id = record.id;
        let machine = Arc::clone(&replica.machine);
        let filters = Filters::new([filter]);
        let step = move || {
            let mut subjects = Vec::new();
            let next = machine
                .with(|view| view.subjects_page(id, &filters, (from.as_deref(), SCAN_BATCH), &mut subjects));
            (subjects, next)
        };
        let (subjects, next) = self.readers.run(step).await?;
        Ok((subjects, next.map_err(from_storage)?))
    }

    /// Returns which of `seqs` the local replica has removed, and how many messages it has below `end` at the same moment.
    #[crate::boxed]
    pub async fn removed_among(
        &self,
        account: &str,
        stream: &str,
        seqs: &[u64],
        end: u64,
    ) -> Result<(Vec<u64>, u64), Error> {
        let (record, replica) = self.locate_complete(account, stream)?;
        let query = |view: &mut View| {
            let state = view.stream(record.id).filter(|state| state.last_seq + 1 >= end);
            let total = state.ok_or(Error::NotAvailable)?.msgs;
            let later = view
                .count_from(record.id, &Filters::all(), end)
                .map_err(from_storage)?;
            Ok((
                view.missing_seqs(record.id, seqs.iter().copied())
                    .map_err(from_storage)?,
                total.saturating_sub(later),
            ))
        };
        replica.lookup(query).await
    }

    fn leads_group(&self, group: u32) -> bool {
        self.peers.is_none() || self.leading_replica(group).is_some()
    }
}
