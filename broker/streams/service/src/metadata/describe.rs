//! Fetches the info of streams from their leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::Streams;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::StreamRecord;
use crate::peers::{PeerRequest, PeerResponse};
use crate::proposer::Leader;
use crate::replica_manager::replica::Replica;
use crate::types::{ClusterInfo, InfoOptions, StreamInfo, StreamSummary};

/// Maximum streams per describe request to a peer.
const DESCRIBE_BATCH_SIZE: usize = 1024;

impl Streams {
    /// Fetches a stream's info from its leader.
    #[crate::boxed]
    pub(crate) async fn describe_at_leader(&self, record: &Arc<StreamRecord>) -> Result<StreamInfo, Error> {
        let (Leader::Remote(node), Some(peers)) = (self.replicas.leader(record.group), &self.peers) else {
            return self.describe(record, &InfoOptions::default());
        };
        let response =
            peers.request::<Vec<(StreamId, StreamInfo)>>(node, &PeerRequest::Describe(vec![record.id]));
        match response.await {
            PeerResponse::Done(found) => {
                let found = found.into_iter().find(|(id, _)| *id == record.id);
                let (_, info) = found.ok_or(Error::StreamNotFound)?;
                let cluster = self.cluster().cluster_info(record.group);
                Ok(StreamInfo { cluster, ..info })
            }
            _ => Err(Error::NotAvailable),
        }
    }

    /// Fetches the info of many streams from their leaders, omitting those whose leader is unavailable.
    pub(crate) async fn describe_all(&self, all: &[Arc<StreamRecord>]) -> Vec<StreamInfo> {
        let mut found: BTreeMap<StreamId, StreamInfo> = BTreeMap::new();
        let mut elsewhere: BTreeMap<u64, Vec<StreamId>> = BTreeMap::new();
        for record in all {
            match (self.replicas.leader(record.group), &self.peers) {
                (Leader::Remote(node), Some(_)) => elsewhere.entry(node).or_default().push(record.id),
                _ => {
                    if let Ok(info) = self.describe(record, &InfoOptions::default()) {
                        found.insert(record.id, info);
                    }
                }
            }
        }
        for (node, ids) in elsewhere {
            let Some(peers) = &self.peers else { break };
            for ids in ids.chunks(DESCRIBE_BATCH_SIZE) {
                let request = PeerRequest::Describe(ids.to_vec());
                if let PeerResponse::Done(described) = peers.request::<Vec<_>>(node, &request).await {
                    found.extend(described);
                }
            }
        }
        let with_cluster_info = |record: &Arc<StreamRecord>| {
            let cluster = self.cluster().cluster_info(record.group);
            let info = found.remove(&record.id)?;
            Some(StreamInfo { cluster, ..info })
        };
        all.iter().filter_map(with_cluster_info).collect()
    }

    /// Like [`describe_all`](Self::describe_all), but falls back to metadata for streams whose leader is unavailable.
    pub(crate) async fn describe_all_with_fallback(&self, all: &[Arc<StreamRecord>]) -> Vec<StreamInfo> {
        let mut described = self.describe_all(all).await.into_iter().peekable();
        let describe_one = |record: &Arc<StreamRecord>| {
            let is_same = |info: &StreamInfo| info.config.name == record.config.name;
            let is_missing = || self.peers.is_some().then(|| self.describe_from_metadata(record));
            described.next_if(is_same).or_else(is_missing)
        };
        all.iter().filter_map(describe_one).collect()
    }

    /// Builds a stream's info from its metadata record alone, with an empty state and no leader.
    fn describe_from_metadata(&self, record: &StreamRecord) -> StreamInfo {
        let cluster = self.cluster().cluster_info(record.group);
        StreamInfo {
            config: StreamConfig::clone(&record.config),
            created_ns: record.created_ns,
            state: StreamSummary::default(),
            subjects: None,
            deleted: None,
            cluster: cluster.map(|cluster| ClusterInfo {
                leader: None,
                ..cluster
            }),
        }
    }

    /// Describes streams from this node's replicas.
    pub(crate) fn describe_local(&self, ids: &[StreamId]) -> Vec<(StreamId, StreamInfo)> {
        let replicas = self.replicas.all();
        let holds = |replica: &&Arc<Replica>, id| replica.machine.with(|view| view.stream(id).is_some());
        let describe_one = |id: &StreamId| {
            // The data can reach this node before the metadata record does.
            let known = self.meta.with(|catalog| catalog.get(*id));
            let replica = match known {
                Some(record) => self.replica_for(&record)?,
                None => Arc::clone(replicas.iter().find(|replica| holds(replica, *id))?),
            };
            let info = self.describe_in(&replica, *id, &InfoOptions::default()).ok()?;
            Some((*id, info))
        };
        ids.iter().filter_map(describe_one).collect()
    }
}
