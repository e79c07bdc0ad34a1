//! Rows of the REST proxy's consumer instances. They share the offsets stream, so that they move with the group coordinator.

use bytes::Bytes;
use mainstem_streams::command::Conditions;
use mainstem_streams::table::WriteCondition;
use mainstem_streams::{Leadership, WriteChain};
use wire_kafka::ErrorCode;

use super::offsets::{STREAM, TABLE, name_token};
use crate::error::coordinator_code;
use crate::service::Topics;

/// Separates the group from the instance's name in a row's subject. In the offsets stream, only instance rows have five tokens.
const INFIX: &str = "rest.consumer.instance";

/// An account's instance rows, valid for one term of this node as its coordinator.
pub struct InstanceTable {
    account: String,
    leadership: Leadership,
}

impl InstanceTable {
    pub fn open(store: &Topics, account: &str) -> Result<Self, ErrorCode> {
        Ok(Self {
            account: account.to_owned(),
            leadership: store.coordinated_stream(account)?.1,
        })
    }

    pub fn is_current(&self, store: &Topics) -> bool {
        store
            .coordinated_stream(&self.account)
            .is_ok_and(|(_, leadership)| leadership == self.leadership)
    }

    pub async fn load(&self, store: &Topics) -> Result<Vec<Bytes>, ErrorCode> {
        let rows = TABLE
            .table(&store.streams, &self.account)
            .scan(Some(&format!("*.{INFIX}.*")))
            .collect()
            .await;
        Ok(rows
            .map_err(|error| coordinator_code(&error))?
            .into_iter()
            .map(|row| row.payload)
            .collect())
    }

    pub async fn put(&self, store: &Topics, group: &str, name: &str, value: &[u8]) -> Result<(), ErrorCode> {
        let (stream, _) = store.coordinated_stream(&self.account)?;
        let key = instance_subject(group, name);
        let mut row = TABLE.row(&key, value, WriteCondition::Row(0));
        // The write chain of this leadership term fences earlier coordinators, so the row needs no condition.
        row.conditions = Conditions::default();
        let stored = store.streams.publishing().store_next(
            &WriteChain::for_leadership(self.leadership),
            &stream,
            &row,
        );
        stored.await.map(drop).map_err(|error| coordinator_code(&error))
    }

    pub async fn remove(&self, store: &Topics, group: &str, name: &str) -> Result<(), ErrorCode> {
        store.confirm_leadership(&self.account, self.leadership).await?;
        let purged = TABLE
            .table(&store.streams, &self.account)
            .purge(&instance_subject(group, name))
            .await;
        purged.map(drop).map_err(|error| coordinator_code(&error))
    }
}

impl Topics {
    /// Invalidates the cached coordinator after `node` failed to respond as such.
    pub fn forget_coordinator(&self, account: &str, node: u64) {
        self.streams.cluster().forget_leader(account, STREAM, node);
    }
}

fn instance_subject(group: &str, name: &str) -> String {
    format!("{}.{INFIX}.{}", name_token(group), name_token(name))
}
