//! Local queries for administration. None of them needs a quorum.

use std::sync::Arc;

use crate::Streams;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::machine::StreamState;
use crate::meta::StreamRecord;
use crate::types::{InfoOptions, StreamInfo};

/// Streams or subjects read per lock acquisition.
pub(crate) const SCAN_BATCH: usize = 2_048;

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

    pub(crate) fn leads_group(&self, group: u32) -> bool {
        self.peers.is_none() || self.cluster().leading_replica(group).is_some()
    }

    /// Describes the account's streams that have a local replica, from local state and sorted by name.
    pub fn local_streams(&self, account: &str) -> Vec<StreamInfo> {
        let record: Vec<Arc<StreamRecord>> = self
            .meta
            .with(|catalog| catalog.in_account(account).cloned().collect());
        let local = record.iter().filter(|record| self.replica_for(record).is_some());
        local
            .filter_map(|record| self.describe(record, &InfoOptions::default()).ok())
            .collect()
    }
}
